//! A buffer that moves from memory to an unnamed file once it exceeds a limit. Holds output that must wait until
//! earlier output is written, and the input and output of user code.

use std::io::Write;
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
    memory: Vec<u8>,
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

    /// Discards everything that was written.
    pub(crate) fn clear(&mut self) {
        self.memory.clear();
        self.file = None;
        self.len = 0;
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.len += bytes.len() as u64;
        if self.file.is_none() && self.memory.len() + bytes.len() <= self.memory_limit {
            self.memory.extend_from_slice(bytes);
            return Ok(());
        }

        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(self.scratch.temporary()?),
        };
        let buffered = std::mem::take(&mut self.memory);
        for bytes in [&buffered[..], bytes] {
            file.write_all(bytes).map_err(Error::at("buffer output in", self.scratch.place("")))?;
            self.spilled.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Reads the contents back, and passes them to `f` block by block.
    pub(crate) fn blocks<E: From<Error>>(&self, mut f: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let Some(file) = &self.file else { return self.memory.chunks(BLOCK).try_for_each(f) };

        let mut block = vec![0; BLOCK];
        let mut offset = 0;
        while offset < self.len {
            let n = (self.len - offset).min(BLOCK as u64) as usize;
            let read = file.read_exact_at(&mut block[..n], offset);
            read.map_err(Error::at("read buffered output from", self.scratch.place("")))?;
            f(&block[..n])?;
            offset += n as u64;
        }
        Ok(())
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
