//! A buffer that moves from memory to an unnamed file once it exceeds a limit. Holds output that must wait until
//! earlier output is written, and the input and output of user code.

use std::io::Write;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{Error, Scratch, Temporary};

/// Size of the blocks that are read back, in bytes.
const BLOCK: usize = 256 << 10;

/// A buffer that is written once and can be read many times.
pub(crate) struct Spool {
    scratch: Arc<dyn Scratch>,
    /// Maximum bytes to hold in memory.
    memory_limit: usize,
    /// All blocks but the last are full. The allocator reuses them for the next spool, whereas one large buffer would
    /// need fresh pages each time.
    memory: Vec<Vec<u8>>,
    file: Option<Box<dyn Temporary>>,
    len: u64,
    /// Bytes written to scratch, summed over all spools that share the counter.
    spilled: Arc<AtomicU64>,
}

impl Spool {
    pub(crate) fn new(scratch: Arc<dyn Scratch>, memory_limit: usize, spilled: Arc<AtomicU64>) -> Self {
        Self { scratch, memory_limit, memory: Vec::new(), file: None, len: 0, spilled }
    }

    /// Bytes that were written.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn bytes_in_memory(&self) -> u64 {
        if self.file.is_some() { 0 } else { self.len }
    }

    /// Discards everything that was written.
    pub(crate) fn clear(&mut self) {
        self.memory.clear();
        self.file = None;
        self.len = 0;
    }

    pub(crate) fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        self.len += bytes.len() as u64;
        if self.file.is_some() || self.len > self.memory_limit as u64 {
            self.move_to_file()?;
            return self.write_to_file(bytes);
        }

        while !bytes.is_empty() {
            let block = match self.memory.last_mut() {
                Some(last) if last.len() < BLOCK => last,
                Some(_) => self.memory.push_mut(Vec::with_capacity(BLOCK)),
                None => self.memory.push_mut(Vec::new()),
            };
            let (fitting, rest) = bytes.split_at(bytes.len().min(BLOCK - block.len()));
            block.extend_from_slice(fitting);
            bytes = rest;
        }
        Ok(())
    }

    /// Frees its memory.
    pub(crate) fn move_to_file(&mut self) -> Result<(), Error> {
        for block in std::mem::take(&mut self.memory) {
            self.write_to_file(&block)?;
        }
        Ok(())
    }

    fn write_to_file(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(self.scratch.temporary()?),
        };
        file.write_all(bytes).map_err(Error::at("buffer output in", self.scratch.place("")))?;
        self.spilled.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Reads the contents back, and passes them to `f` block by block.
    pub(crate) fn blocks<E: From<Error>>(&self, f: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        self.blocks_of(0..self.len, &mut Vec::new(), f)
    }

    /// Like [`Spool::blocks`], for the part of a range that was written. `buffer` is overwritten.
    pub(crate) fn blocks_of<E: From<Error>>(
        &self,
        range: Range<u64>,
        buffer: &mut Vec<u8>,
        mut f: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let end = range.end.min(self.len);
        let mut offset = range.start;
        while offset < end {
            let max_len = (end - offset).min(BLOCK as u64) as usize;
            let block = match &self.file {
                Some(file) => {
                    buffer.resize(buffer.len().max(max_len), 0);
                    let read = file.read_exact_at(&mut buffer[..max_len], offset);
                    read.map_err(Error::at("read buffered output from", self.scratch.place("")))?;
                    &buffer[..max_len]
                }
                None => {
                    let rest = &self.memory[offset as usize / BLOCK][offset as usize % BLOCK..];
                    &rest[..rest.len().min(max_len)]
                }
            };
            f(block)?;
            offset += block.len() as u64;
        }
        Ok(())
    }

    /// Fills `bytes` from an offset on, as far as they were written.
    pub(crate) fn read_at(&self, mut bytes: &mut [u8], offset: u64) -> Result<(), Error> {
        self.blocks_of(offset..offset + bytes.len() as u64, &mut Vec::new(), |block| {
            bytes.write_all(block).map_err(Error::at("read buffered output from", self.scratch.place("")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scratch::Memory;

    #[test]
    fn content_is_read_back_from_memory_and_from_scratch() {
        let scratch: Arc<dyn Scratch> = Arc::new(Memory::default());
        let text: Vec<u8> = (0..200_000).flat_map(|i| format!("line {i}\n").into_bytes()).collect();
        for memory_limit in [0, 1000, usize::MAX] {
            let spilled: Arc<AtomicU64> = Arc::default();
            let mut spool = Spool::new(scratch.clone(), memory_limit, spilled.clone());
            spool.write(b"of an attempt that failed").unwrap();
            spool.clear();
            text.chunks(777).for_each(|block| spool.write(block).unwrap());
            assert_eq!(spool.len(), text.len() as u64);
            // The failed attempt's 25 bytes were spilled too if they did not fit in memory.
            let expected =
                if memory_limit == usize::MAX { 0 } else { text.len() + if memory_limit == 0 { 25 } else { 0 } };
            assert_eq!(spilled.load(Ordering::Relaxed), expected as u64);
            for _ in 0..2 {
                let mut all = Vec::new();
                let read = spool.blocks(|block| {
                    all.extend_from_slice(block);
                    Ok::<_, Error>(())
                });
                read.unwrap();
                assert!(all == text, "{memory_limit} bytes of memory");
            }
        }
    }
}
