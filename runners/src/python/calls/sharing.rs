//! Turns a lane's calls into pieces for helpers, and their results into reports.
//!
//! A piece begins with a byte for its [`Site`]. For `Helpers`, the frames of a small task follow (`task/helper.rs`).
//! For `Actors` and `Remote`, the number of a function (32 bits) and items follow (`relay.rs`). A result is a line of JSON with the
//! counters and messages, followed by `Save` and `Reports` frames. It is empty if the helper has failed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use gristmill_dispatch::{Call, CallId, Helpers, LaneId, Report, Returned};
use gristmill_engine::job::sharing::Offers;
use gristmill_engine::sync::lock;

use super::actor;
use super::bytes::Bytes;
use super::error::Error;
use super::group::{Group, Inbox};
use super::wire::{self, Message, Site};
use crate::python::frame::{self, Down, NO_LANE, Topic, Up};
use crate::python::interpreter::reports::Reported;

/// Maximum bytes of a helper's result on a cluster: the size limit of a message between workers.
pub(super) const MAX_RESULT: usize = 4 << 20;
/// Once this many calls have failed on helpers, the function's calls go only to its own actors.
const MAX_REFUSALS: u32 = 3;
/// A call of a remote function fails its task once it has lost this many workers, because it may be what kills them.
const MAX_LOSSES: u32 = 4;

pub(super) struct Sharing<'s> {
    pub(super) helpers: Helpers<'s>,
    site: Site,
    function: u32,
    /// The task's first frame.
    head: Arc<[u8]>,
    /// The calls that helpers have returned without any result.
    pub(super) refusals: u32,
    /// Whether the task has been told that a remote function cannot go on.
    has_failed: bool,
}

impl<'s> Sharing<'s> {
    pub(super) fn new(offers: &'s Offers, lane: LaneId, site: Site, function: u32, head: Arc<[u8]>) -> Self {
        Self { helpers: Helpers::new(offers, lane), site, function, head, refusals: 0, has_failed: false }
    }

    /// Takes the helpers' results, and offers them more.
    pub(super) fn advance(&mut self, group: &Group, inbox: &Inbox, reported: &mut Reported) -> Result<(), Error> {
        for returned in self.helpers.take_returned() {
            self.accept(&returned, group, inbox, reported)?;
        }

        let losses = self.helpers.take_losses();
        if losses.is_some() && self.site != Site::Helpers {
            reported.notes.push("repeats the calls of a helper that stopped responding".into());
        }
        if self.site == Site::Remote && losses >= Some(MAX_LOSSES) {
            self.fail(Error::RemoteLost(MAX_LOSSES), inbox);
        }
        if self.has_failed {
            return Ok(());
        }

        let state = &mut *lock(&group.state);
        if self.site == Site::Actors {
            if self.refusals >= MAX_REFUSALS {
                group.spreads.store(false, Ordering::Relaxed);
            }

            self.helpers.take_back_next(&mut state.dispatcher, group.now());
            if !group.wants_helpers(state) {
                return Ok(());
            }
        }

        let encode = |call: &Call<Bytes>| encode_piece(self.site, self.function, &self.head, inbox, call);
        self.helpers.offer(&mut state.dispatcher, group.now(), encode)
    }

    fn fail(&mut self, error: Error, inbox: &Inbox) {
        inbox.post(Message::new(Topic::Broken, &actor::encode_failure(error.into())));
        self.has_failed = true;
    }

    fn accept(
        &mut self,
        Returned { call, result, refusal }: &Returned,
        group: &Group,
        inbox: &Inbox,
        reported: &mut Reported,
    ) -> Result<(), Error> {
        if self.site == Site::Remote && result.is_empty() {
            let reason = refusal.as_deref().unwrap_or("it has returned nothing");
            self.fail(Error::RemoteRefused(reason.into()), inbox);
            return Ok(());
        }

        let report_len = memchr::memchr(b'\n', result).map_or(0, |end| end + 1);
        let (report, mut frames) = result.split_at(report_len);
        reported.add(serde_json::from_slice(report).unwrap_or_default());

        let mut messages = Vec::new();
        while let Some(frame) = frame::first(frames).map_err(|_| Error::InvalidFrame)? {
            match (frame.kind, frame.payload.strip_prefix(&NO_LANE)) {
                (Up::Save, _) => inbox.save(&frame)?,
                (Up::Reports, Some(payload)) => messages.extend(wire::parse_messages(payload)?),
                _ => return Err(Error::InvalidFrame),
            }
            frames = &frames[frame.whole.len()..];
        }

        if self.site == Site::Remote {
            inbox.hurry();
        }

        self.has_failed |= messages.iter().any(|message| message.topic == Topic::Broken);
        if messages.is_empty() {
            inbox.post(Message::new(Topic::Lost, b"a helper exited, or returned too much data"));
        }
        if messages.iter().all(|message| matches!(message.topic, Topic::Remarks | Topic::Ended)) {
            self.refusals += 1;
        }
        report_all(*call, messages, group, inbox)
    }
}

fn encode_piece(site: Site, function: u32, head: &[u8], inbox: &Inbox, call: &Call<Bytes>) -> Result<Vec<u8>, Error> {
    let mut piece = vec![site as u8];
    if site != Site::Helpers {
        piece.extend_from_slice(&function.to_le_bytes());
        wire::append_items(call, inbox.has_journal(), &mut piece)?;
    } else {
        let mut attempts = Vec::new();
        wire::append_attempts(call, &mut attempts)?;
        piece.extend_from_slice(head);
        frame::append(Down::Calls, &[&function.to_le_bytes(), &attempts], &mut piece);
    }
    Ok(piece)
}

fn report_all(call: CallId, messages: Vec<Message<'_>>, group: &Group, inbox: &Inbox) -> Result<(), Error> {
    let dispatcher = &mut lock(&group.state).dispatcher;
    for message in messages {
        match message.topic {
            Topic::Remarks | Topic::Lost | Topic::Broken => inbox.post(message),
            _ => dispatcher.report(call, message.to_report()?, group.now()),
        }
    }

    dispatcher.report(call, Report::Ended { seconds: 0.0 }, group.now());
    Ok(())
}
