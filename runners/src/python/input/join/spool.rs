//! Buffers the rows of one key, which a join reads several times. The rows of a frequent key spill to a file.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

/// Size in bytes at which a block of rows is written to the file.
const BLOCK: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Spool {
    folder: PathBuf,
    /// Full blocks are written to this file. `ends` has the offset at which each ends.
    file: Option<File>,
    ends: Vec<u64>,
    /// The last block, which stays in memory. Rows are length-prefixed.
    last: Vec<u8>,
    /// The read cursor: the block's number, its bytes if it comes from the file, and the offset of its next row.
    block_number: usize,
    loaded: Vec<u8>,
    offset: usize,
}

impl Spool {
    pub(super) fn new(folder: PathBuf) -> Self {
        Self { folder, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.last.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.file = None;
        self.ends.clear();
        self.last.clear();
    }

    pub(super) fn push(&mut self, row: &[u8]) -> std::io::Result<()> {
        if self.last.len() >= BLOCK {
            let file = match self.file.take() {
                Some(file) => file,
                None => tempfile::tempfile_in(&self.folder)?,
            };
            let file = self.file.insert(file);
            file.write_all(&self.last)?;

            let start = self.ends.last().copied().unwrap_or(0);
            self.ends.push(start + self.last.len() as u64);
            self.last.clear();
        }
        self.last.extend_from_slice(&(row.len() as u32).to_le_bytes());
        self.last.extend_from_slice(row);
        Ok(())
    }

    pub(super) fn rewind(&mut self) {
        self.block_number = 0;
        self.offset = 0;
    }

    pub(super) fn next(&mut self) -> std::io::Result<Option<&[u8]>> {
        let is_in_file = self.block_number < self.ends.len();
        let is_at_end_of_loaded = self.offset > 0 && self.offset == self.loaded.len();
        if is_in_file && is_at_end_of_loaded {
            self.block_number += 1;
            self.offset = 0;
        }

        if self.offset == 0
            && let Some(file) = &self.file
            && let Some(end) = self.ends.get(self.block_number)
        {
            let start = if self.block_number == 0 { 0 } else { self.ends[self.block_number - 1] };
            self.loaded.resize((end - start) as usize, 0);
            file.read_exact_at(&mut self.loaded, start)?;
        }

        let block = if self.block_number < self.ends.len() { &self.loaded } else { &self.last };
        let Some((len, rest)) = block[self.offset..].split_first_chunk() else { return Ok(None) };
        let Some(row) = rest.get(..u32::from_le_bytes(*len) as usize) else { return Ok(None) };
        self.offset += 4 + row.len();
        Ok(Some(row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_come_back_in_order_from_several_blocks() {
        let mut spool = Spool::new(std::env::temp_dir());
        for count in [0, 7, 3, 1] {
            let rows = Vec::from_iter((0..count).map(|n| vec![n as u8; n % 3 * BLOCK / 2]));
            spool.clear();
            rows.iter().for_each(|row| spool.push(row).unwrap());
            for _ in 0..2 {
                spool.rewind();
                assert!(Vec::from_iter(std::iter::from_fn(|| spool.next().unwrap().map(<[u8]>::to_vec))) == rows);
            }
        }
    }
}
