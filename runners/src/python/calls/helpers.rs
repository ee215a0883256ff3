//! The pieces that a task has offered to helpers. `task/helper.rs` is the helper's side.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use gristmill_engine::job::sharing::{Next, Offers};

use super::journal::{self, Entries};
use super::replies::Reply;
use crate::python::frame::{self, Address, Answer, Down, Site, Up};
use crate::python::interpreter::reports::Reported;

/// A threshold of waiting pieces that is never reached, so that the task takes no piece back to run it itself.
pub(super) const NEVER_TAKE_BACK: usize = usize::MAX;
/// Bytes before the outcomes in an `Outcomes` frame: the ticket, and whether the frame is the piece's last.
const OUTCOMES_HEAD: usize = 8 + 1;

pub(super) struct AtHelpers<'h> {
    offers: &'h Offers,
    head: Vec<u8>,
    entries: Option<Arc<Entries>>,
    stages: BTreeMap<u32, Offered>,
}

/// The pieces of one stage.
#[derive(Default)]
struct Offered {
    /// The tickets of the pieces that have no result yet, in input order. `numbers` has their piece numbers.
    tickets: VecDeque<u64>,
    numbers: VecDeque<u32>,
    finished: VecDeque<(u32, Reply)>,
}

impl Offered {
    /// Moves the piece at `index` of `numbers` to `finished`.
    fn finish(&mut self, index: usize, reply: Option<Reply>) {
        let Some(number) = self.numbers.remove(index) else { return };
        if let Some(reply) = reply {
            self.finished.push_back((number, reply));
        }
    }
}

impl<'h> AtHelpers<'h> {
    pub(super) fn new(offers: &'h Offers, head: Vec<u8>, entries: Option<Arc<Entries>>) -> Self {
        Self { offers, head, entries, stages: BTreeMap::new() }
    }

    pub(super) fn offer(&mut self, address: Address, content: &[u8]) {
        let mut piece = [&[Site::Helpers as u8], &self.head[..]].concat();
        let stage = self.stages.entry(address.function).or_default();
        let stage_number = u64::from(address.function).to_le_bytes();
        frame::append(Down::Piece, &[&stage_number, content], &mut piece);
        self.offers.offer(piece.into(), &mut stage.tickets);
        stage.numbers.push_back(address.piece);
    }

    /// If the task has a journal, collects and saves the results of all finished pieces right away, so that their calls
    /// are not lost if the job is stopped.
    pub(super) fn save_finished(&mut self, reported: &mut Reported) -> Result<(), String> {
        if self.entries.is_none() {
            return Ok(());
        }

        for stage in self.stages.values_mut() {
            for index in (0..stage.tickets.len()).rev() {
                let ticket = stage.tickets[index];
                let (next, ..) = self.offers.next(&mut [ticket].into(), NEVER_TAKE_BACK);
                let Next::Result(result) = next else { continue };

                let reply = unpack_result(&result, self.entries.as_deref(), reported)?.pop();
                stage.tickets.remove(index);
                stage.finish(index, reply);
            }
        }
        Ok(())
    }

    /// Builds an [`Answer`]: the number of helpers, the number of waiting pieces, the piece's number, and its reply.
    pub(super) fn answer(
        &mut self,
        stage: u32,
        min_waiting: u32,
        reported: &mut Reported,
    ) -> Result<([u32; 3], Reply), String> {
        let stage = self.stages.entry(stage).or_default();
        let min_waiting = if stage.finished.is_empty() { min_waiting as usize } else { NEVER_TAKE_BACK };
        let (next, helpers, waiting) = self.offers.next(&mut stage.tickets, min_waiting);
        match next {
            Next::Nothing => {}
            Next::Own(index) => stage.finish(index, Some(Reply::empty(Answer::TakeBack))),
            Next::Result(result) => {
                let reply = unpack_result(&result, self.entries.as_deref(), reported)?.pop();
                stage.finish(0, reply);
            }
        }

        let (number, reply) = stage.finished.pop_front().unwrap_or((0, Reply::empty(Answer::Nothing)));
        Ok(([helpers as u32, waiting as u32, number], reply))
    }
}

/// Saves the calls in a helper's result to the journal, and returns the replies. An empty result means that the helper crashed.
pub(super) fn unpack_result(
    result: &[u8],
    entries: Option<&Entries>,
    reported: &mut Reported,
) -> Result<Vec<Reply>, String> {
    let report_len = memchr::memchr(b'\n', result).map_or(0, |end| end + 1);
    let (report, mut frames) = result.split_at(report_len);
    reported.add(serde_json::from_slice(report).unwrap_or_default());

    let mut replies = Vec::new();
    while let Some(frame) = frame::first(frames)? {
        match (frame.kind, frame.payload.split_first_chunk::<OUTCOMES_HEAD>()) {
            (Up::Save, _) => journal::save(entries, frame.payload)?,
            (Up::Outcomes, Some(([.., is_last], outcomes))) => {
                replies.push(Reply { kind: Answer::Outcomes, payload: outcomes.into() });
                if *is_last != 0 {
                    return Ok(replies);
                }
            }
            _ => return Err(frame.unexpected()),
        }
        frames = &frames[frame.whole.len()..];
    }
    Ok(vec![Reply::crash(&"it ran on a helper, and crashed or returned too much data".into())])
}

impl Drop for AtHelpers<'_> {
    fn drop(&mut self) {
        for stage in self.stages.values() {
            self.offers.withdraw(&stage.tickets);
        }
    }
}
