//! The bytes of a column chunk, as a list of its pages. Joining them would copy a whole row group to fresh memory.

use std::collections::VecDeque;
use std::io::{self, Read, Write};

use bytes::{Buf as _, Bytes};
use parquet::column::page::{CompressedPage, PageWriteSpec, PageWriter as _};
use parquet::errors::{ParquetError, Result};
use parquet::file::reader::{ChunkReader, Length};
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};

/// A generous size of a page's header, in bytes.
pub(super) const HEADER_BYTES: usize = 64;

/// Headers and contents, in turn.
#[derive(Clone, Default)]
pub(super) struct Pages {
    pieces: VecDeque<Bytes>,
    len: u64,
}

/// Keeps the first [`HEADER_BYTES`] of what is written. The `parquet` crate writes a header only with its page.
#[derive(Default)]
struct Head(Vec<u8>);

impl Pages {
    pub(super) fn push(&mut self, page: CompressedPage) -> Result<PageWriteSpec> {
        let content = page.compressed_page().buffer().clone();
        let mut head = TrackedWrite::new(Head::default());
        let mut written = SerializedPageWriter::new(&mut head).write_page(page)?;

        let Head(mut header) = head.into_inner()?;
        header.truncate(written.compressed_size - content.len());
        self.pieces.extend([header.into(), content]);

        written.offset = self.len;
        self.len += written.bytes_written;
        Ok(written)
    }
}

impl Write for Head {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let kept = bytes.len().min(HEADER_BYTES - self.0.len());
        self.0.extend_from_slice(&bytes[..kept]);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Pages {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.pieces.pop_front_if(|piece| piece.is_empty()).is_some() {}
        match self.pieces.front_mut() {
            Some(piece) => piece.reader().read(out),
            None => Ok(0),
        }
    }
}

impl Length for Pages {
    fn len(&self) -> u64 {
        self.len
    }
}

/// A row group reads a chunk only as a whole.
impl ChunkReader for Pages {
    type T = Self;

    fn get_read(&self, start: u64) -> Result<Self> {
        if start == 0 { Ok(self.clone()) } else { Err(partial_read()) }
    }

    fn get_bytes(&self, _: u64, _: usize) -> Result<Bytes> {
        Err(partial_read())
    }
}

fn partial_read() -> ParquetError {
    ParquetError::NYI("reading a part of a new column chunk".into())
}
