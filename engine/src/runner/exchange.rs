//! The shuffle of a job on one machine whose mappers [only divide](super::RunnerJob::only_divides) their records.
//!
//! Nothing is sorted or merged. The output of each mapper stays where it was written, in memory or in a temporary file,
//! and each reducer reads its own records from there.

use std::ops::Range;
use std::sync::Mutex;

use super::code::Buffered;
use super::{keys, packed};
use crate::error::Error;
use crate::job::local::check_limit;
use crate::scratch::Spool;
use crate::sync::lock;

/// Maximum mappers if their output does not fit in memory. Each then keeps a file open, and the list of their records
/// stays small.
const MAX_SPILLING_MAPPERS: u32 = 256;

/// The output of one mapper.
struct Mapped {
    records: Spool,
    /// The part and the bytes of each record, sorted by part.
    index: Vec<(u32, Range<u64>)>,
}

/// The mappers that have finished.
struct Finished {
    outputs: Vec<Option<Mapped>>,
    /// The bytes that further outputs may keep in memory.
    room: u64,
}

pub(super) struct Exchange {
    parts: u32,
    finished: Mutex<Finished>,
}

impl Exchange {
    /// `None` if the job is too large, so that its records must be merged by the pipeline.
    pub(super) fn new(mappers: u32, parts: u32, input_bytes: u64, job_memory: u64) -> Option<Self> {
        let room = job_memory / 8;
        let may_spill = mappers <= MAX_SPILLING_MAPPERS && check_limit(mappers).is_ok();
        // Keys can make the output of mappers several times as large as their input.
        if input_bytes > room / 4 && !may_spill {
            return None;
        }

        let outputs = (0..mappers).map(|_| None).collect();
        Some(Self { parts, finished: Mutex::new(Finished { outputs, room }) })
    }

    pub(super) fn add(&self, mapper: usize, mut records: Spool) -> Result<(), Error> {
        let index = self.index(&records)?;
        let fits = lock(&self.finished).take_room(records.bytes_in_memory());
        if !fits {
            records.move_to_file()?;
        }

        lock(&self.finished).outputs[mapper] = Some(Mapped { records, index });
        Ok(())
    }

    fn index(&self, records: &Spool) -> Result<Vec<(u32, Range<u64>)>, Error> {
        let mut index = Vec::new();
        let mut head = vec![0; packed::HEAD + keys::width(self.parts)];
        let mut start = 0;
        while start < records.len() {
            records.read_at(&mut head, start)?;
            let part = head[packed::HEAD..].iter().fold(0, |part, byte| part << 8 | u32::from(*byte));
            let end = start + (packed::HEAD + packed::lengths(&head)) as u64;
            match index.last_mut() {
                Some((last_part, Range { end: last_end, .. })) if *last_part == part => *last_end = end,
                _ => index.push((part, start..end)),
            }
            start = end;
        }

        index.sort_by_key(|(part, _)| *part);
        Ok(index)
    }

    /// Takes the output of all mappers, once they have finished.
    pub(super) fn take(&self) -> Outputs {
        let outputs = std::mem::take(&mut lock(&self.finished).outputs);
        Outputs(outputs.into_iter().flatten().collect())
    }
}

impl Finished {
    /// Returns whether there was enough.
    fn take_room(&mut self, bytes: u64) -> bool {
        let Some(room) = self.room.checked_sub(bytes) else { return false };
        self.room = room;
        true
    }
}

/// The output of all mappers.
pub(super) struct Outputs(Vec<Mapped>);

impl Outputs {
    /// The records of a part, in the order of the mappers.
    pub(super) fn part(&self, part: u32) -> Part<'_> {
        let mut pieces = Vec::new();
        for Mapped { records, index } in &self.0 {
            let start = index.partition_point(|(other, _)| *other < part);
            let own = index[start..].iter().take_while(|(other, _)| *other == part);
            pieces.extend(own.map(|(_, bytes)| (records, bytes.clone())));
        }
        Part(pieces)
    }
}

pub(super) struct Part<'o>(Vec<(&'o Spool, Range<u64>)>);

impl Buffered for Part<'_> {
    fn len(&self) -> u64 {
        self.0.iter().map(|(_, bytes)| bytes.end - bytes.start).sum()
    }

    fn each_block(&self, take: &mut dyn FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
        let mut buffer = Vec::new();
        for (records, bytes) in &self.0 {
            records.blocks_of(bytes.clone(), &mut buffer, &mut *take)?;
        }
        Ok(())
    }
}
