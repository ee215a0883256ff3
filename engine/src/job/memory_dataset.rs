//! A dataset that stays in memory on one machine. Files would be slower: for a small dataset, creating them takes
//! longer than the pass itself. For a large dataset, the OS would write them to disk even though they are soon deleted.
//!
//! Its parts have the names and bytes that they would have in a folder. A part that does not fit is written to that
//! folder as a file.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "parts are written here")]

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use crate::input::{Input, Source};
use crate::mem::huge_pages::prefer_huge_pages;
use crate::output::PartSummary;
use crate::output::commit::part_name;
use crate::output::part::Sink;
use crate::sync::lock;

/// The parts of a dataset while a pass writes them.
pub struct MemoryDataset {
    pub(crate) folder: PathBuf,
    /// Remaining memory budget in bytes.
    room: AtomicU64,
    /// Initial capacity of a part in bytes, so that it is seldom reallocated.
    expected: usize,
    closed: Mutex<Vec<Input>>,
}

impl MemoryDataset {
    pub(crate) fn new(folder: PathBuf, room: u64, expected: usize) -> Self {
        Self { folder, room: room.into(), expected, closed: Mutex::default() }
    }

    pub(crate) fn part(&self, number: usize) -> impl Sink {
        MemoryPart { dataset: self, path: self.folder.join(part_name(number, None)), bytes: Vec::new(), file: None }
    }

    /// Takes the complete parts, in no particular order.
    pub(crate) fn take(&self) -> Vec<Input> {
        std::mem::take(&mut *lock(&self.closed))
    }
}

struct MemoryPart<'h> {
    dataset: &'h MemoryDataset,
    path: PathBuf,
    /// Empty once the part has moved to `file`.
    bytes: Vec<u8>,
    file: Option<File>,
}

impl Write for MemoryPart<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(file) = &mut self.file {
            return file.write(bytes);
        }

        let reserved = self.dataset.room.try_update(Relaxed, Relaxed, |room| room.checked_sub(bytes.len() as u64));
        if reserved.is_ok() {
            if self.bytes.spare_capacity_mut().len() < bytes.len() {
                self.bytes.reserve(bytes.len().max(self.dataset.expected));
                prefer_huge_pages(&mut self.bytes);
            }
            return self.bytes.write(bytes);
        }

        fs::create_dir_all(&self.dataset.folder)?;
        let file = self.file.insert(File::create_new(&self.path)?);
        let buffered = std::mem::take(&mut self.bytes);
        file.write_all(&buffered)?;
        self.dataset.room.fetch_add(buffered.len() as u64, Relaxed);
        file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sink for MemoryPart<'_> {
    fn close(self: Box<Self>, summary: PartSummary) -> io::Result<PartSummary> {
        let source = if self.file.is_some() { Source::File } else { Source::Memory(Arc::new(self.bytes)) };
        lock(&self.dataset.closed).push(Input { path: self.path, len: summary.bytes, compression: None, source });
        Ok(summary)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;
    use crate::output::part::Part;

    #[test]
    fn a_part_that_does_not_fit_becomes_a_file_and_frees_its_room() {
        let folder = tempfile::tempdir().unwrap();
        let buffered = MemoryDataset::new(folder.path().join("dataset"), 5, 0);
        for (number, writes) in [["abc", "def", "g"], ["hi", "jk", "l"]].into_iter().enumerate() {
            let part = Part::to(buffered.part(number));
            writes.iter().for_each(|bytes| part.append(bytes.as_bytes()).unwrap());
            part.finish().unwrap();
        }
        let facts = |part: Input| {
            let mut text = String::new();
            part.reader().unwrap().read_to_string(&mut text).unwrap();
            (part.path.exists(), part.len, text)
        };
        let parts = Vec::from_iter(buffered.take().into_iter().map(facts));
        assert_eq!(parts, [(true, 7, "abcdefg".into()), (false, 5, "hijkl".into())]);
    }
}
