//! Keeps open pages up to date.
//!
//! The sections of a page are rendered repeatedly, and changed sections are sent as server-sent events (HTML Living
//! Standard, section 9.2).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::ui::Sections;

/// Maximum time without an event. After that a keepalive is sent, which reveals whether the browser is still connected.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// A snapshot of a page's content.
pub(super) struct Snapshot {
    pub(super) sections: Sections,
    /// New and changed attempts, for the page's timeline.
    pub(super) tasks: Option<String>,
    /// Whether the page will never change again.
    pub(super) is_final: bool,
}

impl Snapshot {
    pub(super) fn of(sections: Sections) -> Self {
        Self { sections, tasks: None, is_final: false }
    }
}

pub(super) type SnapshotFuture<'l> = Pin<Box<dyn Future<Output = Result<Snapshot, Status>> + Send + 'l>>;

/// The source of a live page's content, such as a job. It renders its current state on demand.
pub(super) trait Subject: Send {
    /// The current content of the page.
    fn snapshot(&mut self) -> SnapshotFuture<'_>;

    /// Delay between two snapshots.
    fn pause(&self) -> Duration {
        Duration::from_secs(2)
    }
}

fn event(name: &str, data: &str) -> Bytes {
    format!("event: {name}\ndata: {data}\n\n").into()
}

/// Sends the changes of a page until the browser hangs up.
pub(super) fn event_stream(mut subject: Box<dyn Subject>) -> Response {
    let (send, receive) = mpsc::channel::<Bytes>(4);
    tokio::spawn(async move {
        let mut shown = BTreeMap::new();
        let mut sent_at = Instant::now();
        loop {
            let mut events = match subject.snapshot().await {
                Ok(snapshot) => change_events(&mut shown, snapshot),
                // End the stream. The browser reconnects, and then either gets a renewed token or learns that the user
                // must log in.
                Err(status) if status.code() == Code::Unauthenticated => return,
                // Other errors are usually temporary, such as a missing leader. Send nothing, and try again.
                Err(_) => Vec::new(),
            };

            let is_final = events.last().is_some_and(|last| last.starts_with(b"event: end"));
            if events.is_empty() && sent_at.elapsed() >= KEEPALIVE_INTERVAL {
                events.push(Bytes::from_static(b":\n\n"));
            }

            for event in events {
                sent_at = Instant::now();
                if send.send(event).await.is_err() {
                    return;
                }
            }

            if is_final || send.is_closed() {
                return;
            }
            sleep(subject.pause()).await;
        }
    });

    let body = Body::from_stream(ReceiverStream::new(receive).map(Ok::<_, Infallible>));
    ([(CONTENT_TYPE, "text/event-stream")], body).into_response()
}

/// Returns events for all sections and attempts that have changed since the last rendering.
fn change_events(shown: &mut BTreeMap<&'static str, String>, snapshot: Snapshot) -> Vec<Bytes> {
    let mut changed = BTreeMap::new();
    for (id, section) in snapshot.sections {
        let html = section.into_string();
        if shown.get(id) != Some(&html) {
            changed.insert(id, html.clone());
            shown.insert(id, html);
        }
    }

    let mut events = Vec::new();
    if !changed.is_empty() {
        events.push(event("sections", &json!(changed).to_string()));
    }
    if let Some(tasks) = snapshot.tasks {
        events.push(event("tasks", &tasks));
    }
    if snapshot.is_final {
        events.push(event("end", "{}"));
    }
    events
}

#[cfg(test)]
mod tests {
    use maud::html;

    use super::*;

    #[test]
    fn only_changed_sections_are_sent() {
        let mut shown = BTreeMap::new();
        let mut seen = |a: &str, is_final| {
            let sections = vec![("a", html! { (a) }), ("b", html! { "same" })];
            let events = change_events(&mut shown, Snapshot { is_final, ..Snapshot::of(sections) });
            events.iter().map(|event| String::from_utf8_lossy(event).into_owned()).collect::<String>()
        };
        assert_eq!(seen("<1>", false), "event: sections\ndata: {\"a\":\"&lt;1&gt;\",\"b\":\"same\"}\n\n");
        assert_eq!(seen("<1>", false), "");
        assert_eq!(seen("2", true), "event: sections\ndata: {\"a\":\"2\"}\n\nevent: end\ndata: {}\n\n");
    }
}
