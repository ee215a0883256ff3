//! Keeps open pages up to date, or tells them that they are not.
//!
//! The sections of a page are rendered repeatedly, and changed sections are sent as server-sent events (HTML Living
//! Standard, section 9.2). Errors are events too, because scripts cannot read the status of an event stream.
//! `assets/live.js` handles them all, and treats silence as an error.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::pin::{Pin, pin};
use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use bytes::{Bytes, BytesMut};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::outage::{Outage, is_temporary};
use super::session::Visit;
use crate::net::grpc_status::message_and_next_step;
use crate::ui::{Sections, advice};

/// Interval of [`Event::Alive`]. The page's script reports a silence of 10 seconds.
const ALIVE_INTERVAL: Duration = Duration::from_secs(3);
/// A page is out of date if its next snapshot takes longer than this. The snapshot is still awaited.
const OVERDUE_AFTER: Duration = Duration::from_secs(6);
/// Maximum number of events that wait for a slow browser.
const MAX_QUEUED_EVENTS: usize = 4;

/// A snapshot of a page's content.
pub(super) struct Snapshot {
    pub(super) sections: Sections,
    /// New and changed attempts, for the page's timeline.
    pub(super) tasks: Option<String>,
    /// Whether the content will never change again.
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

    /// The sections that can be rendered without a majority of the masters.
    fn during_outage(&self, _: &Outage) -> Sections {
        Vec::new()
    }
}

/// The subject of a page whose content does not change. Its stream only follows the login.
pub(super) struct Unchanging;

impl Subject for Unchanging {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async { Ok(Snapshot::of(Vec::new())) })
    }
}

/// What a stream tells a page.
#[derive(Debug, PartialEq)]
enum Event {
    /// The fingerprint of the stream's user. A page that was rendered for another one is loaded again.
    Visitor(String),
    /// The HTML of changed sections, by id.
    Sections(BTreeMap<&'static str, String>),
    /// The JSON of [`Snapshot::tasks`].
    Tasks(String),
    /// The page is up to date.
    Current,
    /// The page is out of date, for this reason.
    Trouble(String),
    /// The connection works.
    Alive,
    /// The page must open a new stream, which authenticates its user again and may renew the tokens.
    Reconnect,
    /// The user must log in.
    Login,
    /// No more events will follow, and the page stays up to date.
    End,
}

impl Event {
    fn trouble(status: &Status) -> Self {
        let (message, _next_step) = message_and_next_step(status);
        Self::Trouble(advice::worded(&message))
    }

    fn encode(self) -> Bytes {
        let (name, data) = match self {
            Self::Visitor(fingerprint) => ("visitor", json!(fingerprint).to_string()),
            Self::Sections(changed) => ("sections", json!(changed).to_string()),
            Self::Tasks(tasks) => ("tasks", tasks),
            Self::Current => ("current", "{}".into()),
            Self::Trouble(reason) => ("trouble", json!(reason).to_string()),
            Self::Alive => ("alive", "{}".into()),
            Self::Reconnect => ("reconnect", "{}".into()),
            Self::Login => ("login", "{}".into()),
            Self::End => ("end", "{}".into()),
        };
        format!("event: {name}\ndata: {data}\n\n").into()
    }
}

/// Follows a subject that has no user, until it is final or the browser hangs up.
pub(super) fn event_stream(subject: Box<dyn Subject>) -> Response {
    follow(subject, None)
}

/// Follows a subject and the login of its visitor, until the browser hangs up.
pub(super) fn visitor_stream(subject: Box<dyn Subject>, visit: Visit) -> Response {
    follow(subject, Some(visit))
}

/// The stream of a request that has failed.
pub(super) fn refused_stream(status: &Status) -> Response {
    let events = match status.code() {
        Code::Unauthenticated => vec![Event::Login],
        _ => vec![Event::trouble(status), Event::Reconnect],
    };

    let mut body = BytesMut::new();
    for event in events {
        body.extend_from_slice(&event.encode());
    }
    response(body.freeze().into())
}

fn response(events: Body) -> Response {
    ([(CONTENT_TYPE, "text/event-stream")], events).into_response()
}

fn follow(subject: Box<dyn Subject>, visit: Option<Visit>) -> Response {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_EVENTS);
    let mut follower = Follower { subject, visit, shown: Shown::default(), sender: sender.clone() };
    tokio::spawn(async move {
        let keep_alive = async {
            while sender.send(Event::Alive).await.is_ok() {
                sleep(ALIVE_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = follower.run() => {}
            () = keep_alive => {}
            () = sender.closed() => {}
        }
    });

    let events = ReceiverStream::new(receiver).map(|event| Ok::<_, Infallible>(event.encode()));
    response(Body::from_stream(events))
}

/// The browser has hung up.
type Closed = mpsc::error::SendError<Event>;

/// Sends the events of one open page.
struct Follower {
    subject: Box<dyn Subject>,
    /// `None` for the page of a local job.
    visit: Option<Visit>,
    shown: Shown,
    sender: mpsc::Sender<Event>,
}

impl Follower {
    async fn run(&mut self) -> Result<(), Closed> {
        if let Some(visit) = &self.visit {
            self.sender.send(Event::Visitor(visit.visitor.fingerprint())).await?;
        }

        loop {
            match self.await_snapshot().await? {
                Ok(Some(snapshot)) => {
                    let is_final = snapshot.is_final;
                    self.send_snapshot(snapshot).await?;
                    if is_final && self.visit.is_none() {
                        return self.sender.send(Event::End).await;
                    }
                    if is_final {
                        self.subject = Box::new(Unchanging);
                    }
                }
                Ok(None) => return self.sender.send(Event::Reconnect).await,
                Err(status) => self.send_trouble(&status).await?,
            }
            sleep(self.subject.pause()).await;
        }
    }

    /// Waits for [`next_snapshot`], and meanwhile tells the page if it is overdue.
    async fn await_snapshot(&mut self) -> Result<Result<Option<Snapshot>, Status>, Closed> {
        let mut snapshot = pin!(next_snapshot(self.subject.as_mut(), self.visit.as_ref()));
        if let Ok(result) = timeout(OVERDUE_AFTER, &mut snapshot).await {
            return Ok(result);
        }

        self.sender.send(Event::Trouble("the cluster is slow to answer".into())).await?;
        Ok(snapshot.await)
    }

    async fn send_snapshot(&mut self, snapshot: Snapshot) -> Result<(), Closed> {
        self.send_changes(snapshot.sections).await?;
        if let Some(tasks) = snapshot.tasks {
            self.sender.send(Event::Tasks(tasks)).await?;
        }
        self.sender.send(Event::Current).await
    }

    async fn send_trouble(&mut self, status: &Status) -> Result<(), Closed> {
        let outage = match &self.visit {
            Some(visit) if is_temporary(status) => visit.web.outage().await,
            _ => None,
        };
        let Some(outage) = outage else { return self.sender.send(Event::trouble(status)).await };

        self.sender.send(Event::trouble(&outage.status())).await?;
        let sections = self.subject.during_outage(&outage);
        self.send_changes(sections).await
    }

    async fn send_changes(&mut self, sections: Sections) -> Result<(), Closed> {
        match self.shown.update(sections) {
            Some(event) => self.sender.send(event).await,
            None => Ok(()),
        }
    }
}

/// The subject's current content. `None` if the visitor's token is no longer valid, or their rights have changed.
async fn next_snapshot(subject: &mut dyn Subject, visit: Option<&Visit>) -> Result<Option<Snapshot>, Status> {
    if let Some(visit) = visit
        && !visit.is_unchanged().await?
    {
        return Ok(None);
    }
    subject.snapshot().await.map(Some)
}

/// The HTML that a page has received, by the id of its section.
#[derive(Default)]
struct Shown(BTreeMap<&'static str, String>);

impl Shown {
    /// Records these sections, and returns the event for those that have changed.
    fn update(&mut self, sections: Sections) -> Option<Event> {
        let mut changed = BTreeMap::new();
        for (id, section) in sections {
            let html = section.into_string();
            if self.0.get(id) != Some(&html) {
                changed.insert(id, html.clone());
                self.0.insert(id, html);
            }
        }
        if changed.is_empty() { None } else { Some(Event::Sections(changed)) }
    }
}

#[cfg(test)]
mod tests {
    use maud::html;

    use super::*;

    #[test]
    fn only_changed_sections_are_sent() {
        let mut shown = Shown::default();
        let mut sent = |a: &str| shown.update(vec![("a", html! { (a) }), ("b", html! { "same" })]).map(Event::encode);
        assert_eq!(sent("<1>").unwrap(), "event: sections\ndata: {\"a\":\"&lt;1&gt;\",\"b\":\"same\"}\n\n");
        assert_eq!(sent("<1>"), None);
        assert_eq!(sent("2").unwrap(), "event: sections\ndata: {\"a\":\"2\"}\n\n");
    }

    #[test]
    fn a_line_break_in_an_error_starts_no_other_event() {
        let event = Event::trouble(&Status::unavailable("a\n\nevent: login"));
        assert_eq!(event.encode(), "event: trouble\ndata: \"a\\n\\nevent: login\"\n\n");
    }
}
