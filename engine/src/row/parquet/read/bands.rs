//! Reads a row group with many columns in bounded memory. A reader holds a page and a dictionary of each column, so
//! 5,000 columns can take gigabytes. Such a group is decoded into a temporary file, one *band* (a subset of the
//! columns) at a time. Each batch is then assembled from the corresponding batches of all bands.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::sync::Arc;

use arrow_array::{RecordBatch, RecordBatchReader};
use arrow_ipc::reader::StreamReader;
use arrow_ipc::writer::StreamWriter;
use arrow_schema::{ArrowError, Schema};
use parquet::errors::Result;
use parquet::file::metadata::ColumnChunkMetaData;

use super::bytes::Windows;
use crate::row::parquet::batch::{assembled, compacted};
use crate::scratch::{Scratch, Temporary};

/// Bytes that the reader of one band may hold.
const BAND_BYTES: u64 = 16 << 20;
/// Estimated memory for reading one large column chunk. Most writers limit a page and a dictionary to 1 MiB each.
const PAGES_BYTES: i64 = 3 << 20;
/// Buffer of the temporary file while it is written, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

pub(super) type Batches = Box<dyn Iterator<Item = Result<RecordBatch, ArrowError>>>;

/// Divides columns into bands. Returns no bands if a reader of all columns fits into `memory`. `chunks` pairs each
/// column chunk with the index of its top-level column.
pub(super) fn divide(chunks: &[(usize, &ColumnChunkMetaData)], memory: u64) -> Vec<Vec<usize>> {
    let memory_for = |chunks: &[(usize, &ColumnChunkMetaData)]| -> u64 {
        let sizes = chunks.iter().map(|(_, chunk)| chunk.uncompressed_size().saturating_add(chunk.compressed_size()));
        sizes.map(|bytes| bytes.clamp(0, PAGES_BYTES) as u64).sum()
    };
    let mut bands = Vec::<Vec<usize>>::new();
    let mut room = 0;
    if memory_for(chunks) <= memory {
        return bands;
    }

    for leaves in chunks.chunk_by(|(root, _), (next_root, _)| root == next_root) {
        let (root, _) = leaves[0];
        let needed = memory_for(leaves);
        match bands.last_mut() {
            Some(band) if needed <= room => band.push(root),
            _ => {
                bands.push(vec![root]);
                room = BAND_BYTES.min(memory);
            }
        }
        room = room.saturating_sub(needed);
    }
    bands
}

/// Writes the batches of each band to a temporary file, and returns batches joined from all bands. Errors of that file
/// are recorded in `input`, so that they are not reported as damage to the Parquet file.
pub(super) fn joined(
    bands: impl Iterator<Item = Result<impl RecordBatchReader>>,
    scratch: &dyn Scratch,
    input: &Windows,
) -> Result<Batches> {
    let file = scratch.temporary().map_err(|e| input.fail(io::Error::other(e)))?;
    let mut stored = Stored { file, range: 0..0, input: input.clone() };
    let mut ranges = Vec::new();

    for band in bands {
        let band = band?;
        let start = stored.range.end;
        let writer = BufWriter::with_capacity(BUFFER_BYTES, &mut stored);
        let mut stream = StreamWriter::try_new(writer, &band.schema())?;
        for batch in band {
            let (schema, arrays, rows) = batch?.into_parts();
            let arrays = arrays.iter().map(compacted).collect();
            let compact = assembled(schema, arrays, rows)?;
            stream.write(&compact)?;
        }

        stream.into_inner()?.flush()?;
        ranges.push(start..stored.range.end);
        input.release();
    }

    let file = Arc::<dyn Temporary>::from(stored.file);
    let open = |range| {
        let band = Stored { file: file.clone(), range, input: input.clone() };
        let projection = None;
        StreamReader::try_new(BufReader::new(band), projection)
    };
    let mut streams = ranges.into_iter().map(open).collect::<Result<Vec<_>, _>>()?;
    let fields: Vec<_> = streams.iter().flat_map(|stream| stream.schema().fields().to_vec()).collect();
    let schema = Arc::new(Schema::new(fields));
    let batches = std::iter::from_fn(move || next_joined(&mut streams, &schema));
    Ok(Box::new(batches))
}

/// Joins the columns of the next batch of each band. `None` once a band has ended.
fn next_joined(bands: &mut [impl RecordBatchReader], schema: &Arc<Schema>) -> Option<Result<RecordBatch, ArrowError>> {
    let mut arrays = Vec::new();
    for band in bands {
        match band.next()? {
            Ok(batch) => {
                let (_, columns, _) = batch.into_parts();
                arrays.extend(columns);
            }
            Err(e) => return Some(Err(e)),
        }
    }
    Some(RecordBatch::try_new(schema.clone(), arrays))
}

/// A range of the temporary file. Writing extends it, and reading consumes it.
struct Stored<F> {
    file: F,
    range: Range<u64>,
    input: Windows,
}

impl<F> Stored<F> {
    fn failed(&self, e: io::Error) -> io::Error {
        let cause = io::Error::other(format!("its columns cannot be buffered in the temporary folder: {e}"));
        self.input.fail(cause).into()
    }
}

impl Write for Stored<Box<dyn Temporary>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes).map_err(|e| self.failed(e))?;
        self.range.end += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush().map_err(|e| self.failed(e))
    }
}

impl Read for Stored<Arc<dyn Temporary>> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let remaining = self.range.end - self.range.start;
        let len = remaining.min(out.len() as u64) as usize;
        self.file.read_exact_at(&mut out[..len], self.range.start).map_err(|e| self.failed(e))?;
        self.range.start += len as u64;
        Ok(len)
    }
}
