//! The payloads of frames about calls. `_calls/messages.py` is the other side. All numbers are little-endian.

use std::ops::Range;

use gristmill_dispatch::{Call, CallId, Demand, Failure, Item, Outcome, Part, Payload as _, Report, Step};
use serde::{Deserialize, Serialize};

use super::bytes::Bytes;
use super::error::Error;
use crate::python::frame::Topic;

/// Who makes the calls of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub(crate) enum Site {
    /// Idle interpreters, and the task itself.
    Helpers,
    Actors,
    /// With `in_process`: the one interpreter, for all tasks.
    Caller,
    /// The task's own interpreter. It makes only the calls of this lane.
    Task,
    /// The actors of other workers. The program chooses this in place of `Actors`.
    #[serde(skip)]
    Remote,
}

/// An `Ask` frame has the length of this JSON (32 bits), the JSON, and items. An item has its rows (32 bits), a byte
/// that says whether it is saved, and its argument after its length (32 bits).
#[derive(Deserialize)]
pub(super) struct Question {
    /// The task's number for the lane. The first question opens it, with the next three fields.
    pub(super) lane: u32,
    pub(super) site: Site,
    /// The function's number in the plan. For helpers, that of a window in the task.
    pub(super) function: u32,
    pub(super) share: Option<(u32, u32)>,
    /// The items for whose results the program waits briefly.
    pub(super) needed: usize,
    /// The rows whose saved calls were reused since the last question.
    pub(super) reused: u64,
    /// The seconds and the result bytes of a call, if the task has measured them.
    pub(super) measured: Option<(f64, f64)>,
}

/// The answer to a question has the length of this JSON (32 bits), the JSON, attempts for the task's own interpreter
/// after their length (32 bits), and messages.
#[derive(Serialize)]
pub(super) struct Answer {
    #[serde(flatten)]
    pub(super) demand: Demand,
    /// The items that end within the messages.
    pub(super) finished: usize,
    pub(super) helpers: usize,
    /// The calls that helpers have returned without any result, so far.
    pub(super) refusals: u32,
    /// The numbers of the items that the task has just taken back from helpers.
    pub(super) taken_back: Option<Range<u64>>,
    /// For the task's own interpreter: the seconds after which to ask again, if none of its calls ends.
    pub(super) wait: f64,
}

struct Reader<'r>(&'r [u8]);

impl<'r> Reader<'r> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (array, rest) = self.0.split_first_chunk().ok_or(Error::InvalidFrame)?;
        self.0 = rest;
        Ok(*array)
    }

    fn u32(&mut self) -> Result<u32, Error> {
        self.array().map(u32::from_le_bytes)
    }

    fn bytes(&mut self, len: u32) -> Result<&'r [u8], Error> {
        self.0.split_off(..len as usize).ok_or(Error::InvalidFrame)
    }

    fn prefixed(&mut self) -> Result<&'r [u8], Error> {
        let len = self.u32()?;
        self.bytes(len)
    }
}

fn append_len(len: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&(len as u32).to_le_bytes());
}

pub(super) fn parse_question(payload: &[u8]) -> Result<(Question, Vec<Item<Bytes>>), Error> {
    let mut reader = Reader(payload);
    let question = serde_json::from_slice(reader.prefixed()?).map_err(|_| Error::InvalidFrame)?;
    Ok((question, parse_items(reader.0)?))
}

pub(super) fn parse_items(bytes: &[u8]) -> Result<Vec<Item<Bytes>>, Error> {
    let mut reader = Reader(bytes);
    let mut items = Vec::new();
    while !reader.0.is_empty() {
        let rows = reader.u32()?;
        let [is_saved] = reader.array()?;
        items.push(Item { argument: reader.prefixed()?.into(), rows, is_saved: is_saved != 0 });
    }
    Ok(items)
}

/// Appends the items of a call whose attempts are all for whole items.
pub(super) fn append_items(call: &Call<Bytes>, is_saved: bool, out: &mut Vec<u8>) -> Result<(), Error> {
    for attempt in &call.attempts {
        append_len(attempt.rows.len(), out);
        out.push(is_saved.into());
        append_len(attempt.argument.size(), out);
        attempt.argument.append_to(out)?;
    }
    Ok(())
}

/// Appends each attempt: the call's id (64 bits); a byte each for the step, the last resort, `may_retry`, `is_timed`
/// and `is_ahead`; 32 bits each for `max_skips`, the retries, the first row, its index in the argument, the number of
/// rows, and the length of the rest. The rest is the argument, and for a join the results.
pub(super) fn append_attempts(call: &Call<Bytes>, out: &mut Vec<u8>) -> Result<(), Error> {
    for attempt in &call.attempts {
        let (step, results) = match &attempt.step {
            Step::Call => (0, &[][..]),
            Step::Price => (1, &[][..]),
            Step::Join(results) => (2, &results[..]),
        };
        out.extend_from_slice(&call.id.0.to_le_bytes());
        out.extend([
            step,
            attempt.last_resort as u8,
            attempt.may_retry.into(),
            call.is_timed.into(),
            call.is_ahead.into(),
        ]);

        let Range { start, end } = attempt.rows;
        for number in [call.max_skips, attempt.retries, start, start - attempt.first_row, end - start] {
            out.extend_from_slice(&number.to_le_bytes());
        }

        let payloads = || std::iter::once(&attempt.argument).chain(results);
        append_len(payloads().map(Bytes::size).sum(), out);
        for payload in payloads() {
            payload.append_to(out)?;
        }
    }
    Ok(())
}

pub(super) fn encode_answer(answer: &Answer, attempts: &[u8]) -> Vec<u8> {
    let json = serde_json::to_vec(answer).unwrap_or_default();
    let mut out = Vec::new();
    for part in [&json, attempts] {
        append_len(part.len(), &mut out);
        out.extend_from_slice(part);
    }
    out
}

/// A message has its call (64 bits), a byte for its topic, its rows (32 bits), its number (a float of 64 bits), the
/// lengths of its two payloads (32 bits each), and these.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Message<'m> {
    pub(super) call: CallId,
    pub(super) topic: Topic,
    pub(super) rows: u32,
    pub(super) number: f64,
    pub(super) first: &'m [u8],
    pub(super) second: &'m [u8],
}

pub(super) fn parse_messages(bytes: &[u8]) -> Result<Vec<Message<'_>>, Error> {
    let mut reader = Reader(bytes);
    let mut messages = Vec::new();
    while !reader.0.is_empty() {
        let call = CallId(u64::from_le_bytes(reader.array()?));
        let [topic] = reader.array()?;
        let topic = Topic::of(topic).ok_or(Error::InvalidFrame)?;
        let rows = reader.u32()?;
        let number = f64::from_le_bytes(reader.array()?);

        let first_len = reader.u32()?;
        let second_len = reader.u32()?;
        let first = reader.bytes(first_len)?;
        let second = reader.bytes(second_len)?;
        messages.push(Message { call, topic, rows, number, first, second });
    }
    Ok(messages)
}

impl<'m> Message<'m> {
    pub(super) fn new(topic: Topic, first: &'m [u8]) -> Self {
        Self { call: CallId(0), topic, rows: 0, number: 0.0, first, second: &[] }
    }

    fn append_head(&self, first_len: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.call.0.to_le_bytes());
        out.push(self.topic as u8);
        out.extend_from_slice(&self.rows.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
        append_len(first_len, out);
        append_len(self.second.len(), out);
    }

    pub(super) fn append_to(&self, out: &mut Vec<u8>) {
        self.append_head(self.first.len(), out);
        out.extend_from_slice(self.first);
        out.extend_from_slice(self.second);
    }

    /// Fails unless its topic is that of a report.
    pub(super) fn to_report(self) -> Result<Report<Bytes>, Error> {
        let Self { rows, number, first, second, .. } = self;
        let failed = |then| Report::Failed { asked: number, then };
        Ok(match self.topic {
            Topic::Started => Report::Started,
            Topic::Returned => Report::Returned,
            Topic::Stuck => Report::Stuck,
            Topic::Priced => Report::Priced(number),
            Topic::More => Report::More(first.into()),
            Topic::Done => Report::Done { rows, result: first.into() },
            Topic::Retry => failed(Failure::Retry),
            Topic::Halves => failed(Failure::Halves(first.into(), second.into())),
            Topic::Skipped => {
                failed(Failure::Skipped { result: first.into(), reason: String::from_utf8_lossy(second).into() })
            }
            Topic::Failed => failed(Failure::Fatal(first.into())),
            Topic::Crashed => failed(Failure::Crashed(first.into())),
            Topic::Ended => Report::Ended { seconds: number },
            _ => return Err(Error::InvalidFrame),
        })
    }
}

pub(super) fn append_part(part: &Part<Bytes>, out: &mut Vec<u8>) -> Result<(), Error> {
    let (topic, payload, reason) = match &part.outcome {
        Outcome::More(result) => (Topic::More, result.clone(), ""),
        Outcome::Done(result) => (Topic::Done, result.clone(), ""),
        Outcome::Skipped { result, reason } => (Topic::Skipped, result.clone(), &reason[..]),
        Outcome::Failed(error) => (Topic::Failed, error.clone(), ""),
        Outcome::Crashed(error) => (Topic::Crashed, error.clone(), ""),
        Outcome::Stopped(stop) => (Topic::Stopped, serde_json::to_vec(stop).unwrap_or_default()[..].into(), ""),
        Outcome::Own => (Topic::Own, b""[..].into(), ""),
    };

    let rows = part.rows.end - part.rows.start;
    Message { rows, second: reason.as_bytes(), ..Message::new(topic, &[]) }.append_head(payload.size(), out);
    payload.append_to(out)?;
    out.extend_from_slice(reason.as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_message_comes_back_and_no_part_of_it_parses(
            call: u64,
            topic in 0..=Topic::Broken as u8,
            rows: u32,
            number in -1e9..1e9,
            first in vec(any::<u8>(), 0..9),
            second in vec(any::<u8>(), 0..9),
        ) {
            let topic = Topic::of(topic).unwrap();
            let message = Message { call: CallId(call), topic, rows, number, first: &first, second: &second };
            let mut bytes = Vec::new();
            message.append_to(&mut bytes);

            let twice = bytes.repeat(2);
            prop_assert_eq!(parse_messages(&twice).unwrap(), [message; 2]);
            for len in 1..bytes.len() {
                prop_assert!(parse_messages(&bytes[..len]).is_err());
            }
        }

        #[test]
        fn items_take_all_their_bytes_or_are_refused(bytes in vec(prop_oneof![4 => Just(0u8), 1 => 0..4u8], 0..40)) {
            if let Ok(items) = parse_items(&bytes) {
                let sizes = items.iter().map(|item| 9 + item.argument.size());
                prop_assert_eq!(sizes.sum::<usize>(), bytes.len());
            }
        }
    }
}
