//! Serves the page of one job that runs in this process, to browsers on this machine only.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::{RawPathParams, Request};
use axum::response::Response;
use axum::routing::get;
use gristmill_proto::v1 as api;
use tonic::Status;
use tonic::service::Routes;

use super::live::{Snapshot, Subject, event_stream};
use super::{asset, document, http, refused, with_security_headers};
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
pub async fn listen(port: u16) -> Result<(Listener, SocketAddr), Error> {
    let listener = Listener::bind(&format!("127.0.0.1:{port}"), Wire::LOOPBACK).await?;
    let address = listener.address();
    Ok((listener, address))
}

/// Serves the page until this future is dropped.
pub async fn serve<J: Job>(job: Arc<J>, listener: Listener) {
    let page = {
        let job = job.clone();
        move |request: Request| {
            let page = || {
                let sections = Local::new(&job).current().sections;
                let page = Page { title: "Job".into(), tab: Page::NO_TAB, live: Some("/live".into()), sections };
                document(&page, &Visitor::default())
            };
            std::future::ready(answer_if_local(&request, page))
        }
    };

    let live = move |request: Request| {
        let follow = || event_stream(Box::new(Local::new(&job)));
        std::future::ready(answer_if_local(&request, follow))
    };

    let assets = |path: RawPathParams| {
        let last_param = path.iter().last();
        let name = last_param.map(|(_, name)| name.to_string()).unwrap_or_default();
        async move { with_security_headers(asset(&name)) }
    };

    // Also serve the page at "/ui/", which the program's name in the page header links to.
    let router = Router::new().route("/", get(page.clone())).route("/ui/", get(page)).route("/live", get(live));
    let router = router.route("/ui/assets/{version}/{name}", get(assets));
    listener.serve(Routes::from(router), std::future::pending()).await;
}

/// Answers only requests to `localhost` or an IP address, so that no other site can read this page by DNS rebinding.
fn answer_if_local(request: &Request, answer: impl FnOnce() -> Response) -> Response {
    if !http::has_trusted_host(request) {
        let page_name = "";
        let refusal = refused(&http::untrusted_host(), page_name, &Visitor::default());
        return with_security_headers(refusal);
    }
    with_security_headers(answer())
}
