//! The mapper of a sort: divides its rows among the parts, by the ranges of their keys.

use super::block::Block;
use super::divider::Divider;
use super::ranges::Ranges;
use super::{Keying, failed};
use crate::error::Message;
use crate::format::records::{self, DAMAGED};
use crate::row::Batch;
use crate::runner::{Counters, Failed, Session};

/// A block of one part is passed on as it is, if it has this many bytes. Smaller ones are joined.
const MIN_WHOLE_BYTES: usize = 32 << 10;

/// The session of a map task of a sort.
pub struct Scatter<K> {
    keying: K,
    reader: records::Reader,
    divider: Divider<Ranges>,
}

impl<K: Keying> Scatter<K> {
    /// The mapper with the number `task`, for a sort into so many parts.
    pub fn new(keying: K, task: u32, parts: u32) -> Self {
        Self { keying, reader: records::Reader::default(), divider: Divider::new(Ranges::default(), task, parts) }
    }

    fn add(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<(), Message> {
        if Batch::is_stored(record) {
            self.divider.write(0, record, out);
            return Ok(());
        }
        if self.divider.partition.parts() != self.divider.parts() {
            return Err("the ranges of its keys do not match its parts".into());
        }
        if !Block::is_stored(record) {
            return self.divider.push_record(|sorted, kept| self.keying.split(record, sorted, kept), out);
        }

        let keys = Block::read_keys(record).ok_or(DAMAGED)?;
        match self.divider.partition.only_part_of(&keys) {
            Some(part) if record.len() >= MIN_WHOLE_BYTES => self.divider.forward(part, record, out)?,
            _ => self.divider.push_block(Block::read(record)?, out)?,
        }
        Ok(())
    }
}

impl<K: Keying> Session for Scatter<K> {
    fn set_first_keys(&mut self, first_keys: &[Vec<u8>]) {
        self.divider.partition = Ranges::new(first_keys);
    }

    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        let mut reader = std::mem::take(&mut self.reader);
        let mut failure = None;
        let read = reader.push(input, |record| {
            let added = self.add(record, out);
            added.map_err(|reason| failure = Some(reason)).ok()
        });

        self.reader = reader;
        match read {
            Some(()) => Ok(input.len()),
            None => Err(failed(failure.unwrap_or_else(|| Message::from(DAMAGED)))),
        }
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        if !self.reader.is_complete() {
            return Err(failed(DAMAGED));
        }

        self.divider.finish(out).map_err(failed)?;
        Ok(Some(Counters::new()))
    }
}
