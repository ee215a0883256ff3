//! A client of the real API server that records its requests, and injects faults that a real server cannot produce on
//! demand.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use kube::Client;
use kube::client::Body;
use tokio::sync::watch;
use tower::BoxError;

/// How requests fail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fault {
    #[default]
    None,
    /// No request reaches the server.
    Outage,
    /// No request is answered.
    Silence,
    /// Every request gets this status.
    Status(u16),
    /// The next watch asks for a version that the server has forgotten. The server reports that inside of its response.
    Expired,
    /// The next watch gets the status 410.
    Gone,
}

/// The faults and the requests of one client. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Faults {
    /// The current fault. Each change also aborts the responses that are still being read, such as watches.
    fault: watch::Sender<Fault>,
    /// Each request as verb and path.
    calls: Arc<Mutex<Vec<(String, String)>>>,
}

impl Faults {
    /// A client that sends its requests through `real`.
    pub(crate) fn client(&self, real: Client) -> Client {
        let faults = self.clone();
        let service = tower::service_fn(move |request| {
            let (faults, real) = (faults.clone(), real.clone());
            async move {
                let mut changes = faults.fault.subscribe();
                let response = faults.send(real, request).await?;
                let broken = async move { changes.changed().await };
                let cut = |body| StreamBody::new(BodyStream::new(body).take_until(broken)).boxed_unsync();
                Ok::<_, BoxError>(response.map(cut))
            }
        });
        Client::new(service, "default")
    }

    async fn send(&self, real: Client, mut request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let (path, query) = (request.uri().path().to_string(), request.uri().query().unwrap_or_default().to_string());
        let verb = match *request.method() {
            Method::GET if query.contains("watch=true") => "watch".into(),
            ref method => method.as_str().to_lowercase(),
        };
        let mut fault = *self.fault.borrow();
        if matches!(fault, Fault::Expired | Fault::Gone) {
            match verb.as_str() {
                "watch" => drop(self.fault.send_if_modified(|next| std::mem::take(next) == Fault::None)),
                _ => fault = Fault::None,
            }
        }
        self.calls.lock().unwrap().push((verb, path.clone()));
        let refused = |code: u16| {
            let status =
                serde_json::json!({"kind": "Status", "status": "Failure", "code": code, "message": "injected"});
            let response = Response::builder().status(code).header("retry-after", "1");
            Ok(response.body(Bytes::from(status.to_string()).into())?)
        };
        match fault {
            Fault::None => {}
            Fault::Outage => return Err("connection refused".into()),
            Fault::Silence => std::future::pending().await,
            Fault::Status(code) => return refused(code),
            Fault::Gone => return refused(410),
            Fault::Expired => {
                let kept: Vec<_> = query.split('&').filter(|pair| !pair.starts_with("resourceVersion=")).collect();
                *request.uri_mut() = format!("{path}?{}&resourceVersion=1", kept.join("&")).parse()?;
            }
        }
        Ok(real.send(request).await?)
    }

    /// Breaks all watches, and makes later requests fail in this way.
    pub(crate) fn inject(&self, fault: Fault) {
        self.fault.send_replace(fault);
    }

    /// The number of requests whose verb starts with `verb` and whose path ends with `end`. The verbs are `watch` and
    /// the HTTP methods in lower case.
    pub(crate) fn calls(&self, verb: &str, end: &str) -> usize {
        self.calls.lock().unwrap().iter().filter(|call| call.0.starts_with(verb) && call.1.ends_with(end)).count()
    }

    pub(crate) fn forget_calls(&self) {
        self.calls.lock().unwrap().clear();
    }
}
