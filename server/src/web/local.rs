//! Serves the page of one job that runs in this process, to browsers on this machine only.
//!
//! Every account of the machine can reach the port, so each request needs a random token. The job prints it.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::{RawPathParams, Request};
use axum::http::StatusCode;
use axum::http::header::SET_COOKIE;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use cookie::Cookie;
use gristmill_proto::v1 as api;
use serde::Deserialize;
use subtle::ConstantTimeEq as _;
use tonic::Status;
use tonic::service::Routes;

use super::live::{Snapshot, Subject, event_stream};
use super::session::{cookie_values, set_cookie};
use super::{asset, document, http, query, refused, with_security_headers};
use crate::dates::now_ms;
use crate::net::listener::{Error, Listener};
use crate::net::wire::Wire;
use crate::trace::Trace;
use crate::ui::{Page, Visitor, job};

/// A job that runs in this process.
pub trait Job: Send + Sync + 'static {
    /// The job's status, and its events except for the first `seen`.
    fn now(&self, seen: usize) -> (api::JobStatus, Vec<api::JobEvent>);
    /// The command line that started the job.
    fn command(&self) -> &str;
}

struct Local<J> {
    job: Arc<J>,
    trace: Trace,
    seen: usize,
}

impl<J: Job> Local<J> {
    fn new(job: &Arc<J>) -> Self {
        Self { job: job.clone(), trace: Trace::default(), seen: 0 }
    }

    fn current(&mut self) -> Snapshot {
        let (status, events) = self.job.now(self.seen);
        let known_workers = if self.seen == 0 { 0 } else { self.trace.workers().len() };
        self.seen += events.len();
        let changed = self.trace.record_events(&events);
        let command = Some(self.job.command());
        let job = &status;
        let trace = &self.trace;
        let now_ms = now_ms();
        let view = job::View { job, trace, now_ms, visitor: None, preview: None, exception: None, command };
        let tasks = job::tasks(job, trace, known_workers, now_ms, changed.into_iter());
        let is_final = status.state() >= api::JobState::Completed;
        Snapshot { sections: job::sections(&view), tasks: Some(tasks), is_final }
    }
}

impl<J: Job> Subject for Local<J> {
    fn snapshot(&mut self) -> Pin<Box<dyn Future<Output = Result<Snapshot, Status>> + Send + '_>> {
        Box::pin(async { Ok(self.current()) })
    }

    fn pause(&self) -> std::time::Duration {
        std::time::Duration::from_millis(500)
    }
}

/// Listens on this machine only, at this port, or at any free port if it is 0.
///
/// # Errors
/// The port is in use.
pub async fn listen(port: u16) -> Result<Server, Error> {
    let listener = Listener::bind(&format!("127.0.0.1:{port}"), Wire::LOOPBACK).await?;
    let token = format!("{:032x}", rand::random::<u128>());
    let cookie_name = format!("gristmill-job-{}", listener.address().port());
    Ok(Server { listener, gate: Gate { token, cookie_name } })
}

/// The server of a page, which listens but does not answer yet.
pub struct Server {
    listener: Listener,
    gate: Gate,
}

impl Server {
    /// The address of the page, with its token.
    pub fn url(&self) -> String {
        format!("http://{}/?token={}", self.listener.address(), self.gate.token)
    }

    /// Serves the page until this future is dropped.
    pub async fn serve<J: Job>(self, job: Arc<J>) {
        let page = {
            let job = job.clone();
            move || {
                let sections = Local::new(&job).current().sections;
                let page = Page { title: "Job".into(), tab: Page::NO_TAB, live: Some("/live".into()), sections };
                std::future::ready(document(&page, &Visitor::default()))
            }
        };
        let live = move || std::future::ready(event_stream(Box::new(Local::new(&job))));

        let assets = |path: RawPathParams| {
            let last_param = path.iter().last();
            let name = last_param.map(|(_, name)| name.to_string()).unwrap_or_default();
            async move { asset(&name) }
        };

        let gate = Arc::new(self.gate);
        let guard = middleware::from_fn(move |request: Request, next: Next| {
            let gate = gate.clone();
            async move { with_security_headers(gate.answer(request, next).await) }
        });

        // Also serve the page at "/ui/", which the program's name in the page header links to.
        let router = Router::new().route("/", get(page.clone())).route("/ui/", get(page)).route("/live", get(live));
        let router = router.route("/ui/assets/{version}/{name}", get(assets)).layer(guard);
        self.listener.serve(Routes::from(router), std::future::pending()).await;
    }
}

/// Admits the requests that have the token, in their query or in the cookie that such a query has set.
struct Gate {
    token: String,
    /// Contains the port, because a browser has one set of cookies for all ports of a host.
    cookie_name: String,
}

#[derive(Deserialize)]
struct TokenQuery {
    token: String,
}

impl Gate {
    async fn answer(&self, request: Request, next: Next) -> Response {
        // Answer only requests to `localhost` or an IP address, against DNS rebinding.
        if !http::has_trusted_host(&request) {
            let page_name = "";
            return refused(&http::untrusted_host(), page_name, &Visitor::default());
        }

        let is_in_query = query(&request).is_ok_and(|TokenQuery { token }| self.is_token(&token));
        if !is_in_query && !self.is_in_cookie(&request) {
            let text = "This page needs a token. Open the whole address that the job printed when it began.\n";
            return (StatusCode::FORBIDDEN, text).into_response();
        }

        let mut response = next.run(request).await;
        let cookie = Cookie::build((self.cookie_name.as_str(), self.token.as_str())).path("/");
        if is_in_query && let Some(cookie) = set_cookie(cookie) {
            response.headers_mut().insert(SET_COOKIE, cookie);
        }
        response
    }

    fn is_in_cookie(&self, request: &Request) -> bool {
        cookie_values(request.headers(), &self.cookie_name).any(|value| self.is_token(value))
    }

    fn is_token(&self, text: &str) -> bool {
        self.token.as_bytes().ct_eq(text.as_bytes()).into()
    }
}
