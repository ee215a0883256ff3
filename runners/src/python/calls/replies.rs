//! Buffers the replies of helpers and actors for a piece until the task asks for them.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use gristmill_engine::error::Message;
use gristmill_engine::sizes::Size;

use crate::python::frame::Answer;

/// Bytes of replies that are buffered in memory per piece. Further replies spill to a file.
const IN_MEMORY: usize = 8 << 20;

#[derive(Clone)]
pub(super) struct Reply {
    pub(super) kind: Answer,
    pub(super) payload: Vec<u8>,
}

impl Reply {
    /// Says that the interpreter of a piece has died. `Crash` in python/gristmill/_calls/actors.py reads it.
    pub(super) fn crash(what: &Message) -> Self {
        let crash = serde_json::json!({"what": what.as_str(), "advice": what.advice()});
        Self { kind: Answer::Crash, payload: crash.to_string().into() }
    }

    pub(super) fn empty(kind: Answer) -> Self {
        Self { kind, payload: Vec::new() }
    }
}

/// A queue of replies that spills to a file. An actor must never block on a task, because the task may be waiting for that actor.
#[derive(Default)]
pub(super) struct Replies {
    /// The replies. If a payload was spilled, the tuple has its offset and length in the file.
    queue: VecDeque<(Reply, Option<(u64, usize)>)>,
    in_memory: usize,
    file: Option<File>,
    end: u64,
    /// Whether the last reply has arrived.
    is_complete: bool,
}

impl Replies {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.is_complete && self.is_empty()
    }

    /// Adds the last reply.
    pub(super) fn end_with(&mut self, reply: Reply) {
        self.in_memory += reply.payload.len();
        self.queue.push_back((reply, None));
        self.is_complete = true;
    }

    /// Adds a reply that is not the last. The spill file is created in `folder`, and may grow to `max_bytes` bytes.
    pub(super) fn push(&mut self, payload: &[u8], folder: &Path, max_bytes: u64) -> io::Result<()> {
        if self.is_empty() {
            self.file = None;
            self.end = 0;
        }

        if self.is_empty() || self.in_memory + payload.len() <= IN_MEMORY {
            self.in_memory += payload.len();
            self.queue.push_back((Reply { kind: Answer::Outcomes, payload: payload.into() }, None));
            return Ok(());
        }

        if self.end + payload.len() as u64 > max_bytes {
            return Err(io::Error::other(format!(
                "they exceed {}, the limit of a task (--task-scratch)",
                Size(max_bytes)
            )));
        }

        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tempfile::tempfile_in(folder)?),
        };
        file.write_all_at(payload, self.end)?;
        let spilled_at = (self.end, payload.len());
        self.queue.push_back((Reply::empty(Answer::Outcomes), Some(spilled_at)));
        self.end += payload.len() as u64;
        Ok(())
    }

    pub(super) fn pop(&mut self) -> io::Result<Option<Reply>> {
        let Some((mut reply, spilled_at)) = self.queue.pop_front() else { return Ok(None) };
        self.in_memory -= reply.payload.len();
        if let Some(file) = &self.file
            && let Some((offset, len)) = spilled_at
        {
            reply.payload.resize(len, 0);
            file.read_exact_at(&mut reply.payload, offset)?;
        }
        Ok(Some(reply))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_keep_their_order_in_memory_and_in_the_file() {
        let (folder, mut replies) = (tempfile::tempdir().unwrap(), Replies::default());
        let payloads = [vec![1; IN_MEMORY], vec![2; 9], vec![3; IN_MEMORY], vec![4]];
        payloads[..3].iter().for_each(|payload| replies.push(payload, folder.path(), 9 << 20).unwrap());
        assert!(replies.push(&payloads[0], folder.path(), 9 << 20).is_err());
        replies.end_with(Reply { kind: Answer::Outcomes, payload: vec![4] });
        assert_eq!(replies.in_memory, IN_MEMORY + 1);
        let found = Vec::from_iter(std::iter::from_fn(|| Some(replies.pop().unwrap()?.payload)));
        assert!(found == payloads && replies.is_exhausted());
    }
}
