//! Bounds the bytes of a batch whose cells are uneven. The rows of a batch follow from the average row, but a dictionary
//! lets a few bytes of a page stand for thousands of large cells. Such a row group is decoded in small pieces, which
//! are then joined as far as their bytes permit.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::ArrowError;
use arrow_select::concat::concat_batches;
use parquet::basic::{Encoding, Type as Physical};
use parquet::column::page::{Page, PageReader as _};
use parquet::errors::Result;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::serialized_reader::SerializedPageReader;

use super::bands::Batches;
use super::bytes::Windows;
use crate::row::Batch;

/// A batch ends once it has this many bytes.
const MAX_BYTES: usize = 16 << 20;

/// The number of rows that can be decoded at once without exceeding [`MAX_BYTES`] in any column. `chunks` belong to a
/// row group of `rows` rows.
pub(super) fn safe_rows(file: &Windows, chunks: &[&ColumnChunkMetaData], rows: usize) -> Result<usize> {
    let mut longest_row = 1;
    for chunk in chunks.iter().filter(|chunk| may_expand(chunk)) {
        let values_per_row = usize::try_from(chunk.num_values()).unwrap_or(0).div_ceil(rows.max(1));
        let row_bytes = longest_entry(file, chunk, rows)?.saturating_mul(values_per_row);
        longest_row = longest_row.max(row_bytes);
    }
    Ok((MAX_BYTES / longest_row).max(1))
}

fn may_expand(chunk: &ColumnChunkMetaData) -> bool {
    let is_dictionary = |encoding| matches!(encoding, Encoding::PLAIN_DICTIONARY | Encoding::RLE_DICTIONARY);

    // Besides the bytes of its values, a chunk has at most a length or an index for each. Without these, its pages hold
    // each plain value and each entry of the dictionary once.
    let overhead = chunk.num_values().saturating_mul(size_of::<u32>() as i64);
    let stored = chunk.uncompressed_size().saturating_sub(overhead).max(0);
    let repeated = chunk.unencoded_byte_array_data_bytes().map(|bytes| bytes.saturating_sub(stored));
    let is_small = repeated.is_some_and(|bytes| bytes <= MAX_BYTES as i64);
    chunk.column_type() == Physical::BYTE_ARRAY && chunk.encodings().any(is_dictionary) && !is_small
}

/// The length of the longest value in a chunk's dictionary.
fn longest_entry(file: &Windows, chunk: &ColumnChunkMetaData, rows: usize) -> Result<usize> {
    let page_locations = None;
    let mut pages = SerializedPageReader::new(Arc::new(file.clone()), chunk, rows, page_locations)?;
    let Some(Page::DictionaryPage { buf, .. }) = pages.get_next_page()? else { return Ok(0) };

    // Each value follows its length. If the page is damaged, the decoder reports that.
    let mut longest = 0;
    let mut rest = &buf[..];
    while let Some((len, after_len)) = rest.split_first_chunk()
        && let Some((value, after_value)) = after_len.split_at_checked(u32::from_le_bytes(*len) as usize)
    {
        longest = longest.max(value.len());
        rest = after_value;
    }
    Ok(longest)
}

/// Joins pieces into batches of `rows` rows, or fewer if they reach [`MAX_BYTES`].
pub(super) fn joined(pieces: Batches, rows: usize) -> Batches {
    let mut joiner = Joiner { pieces, rows, rest: None };
    Box::new(std::iter::from_fn(move || joiner.next_batch().transpose()))
}

struct Joiner {
    pieces: Batches,
    rows: usize,
    /// The rows of the last piece that did not fit into its batch.
    rest: Option<RecordBatch>,
}

impl Joiner {
    fn next_batch(&mut self) -> Result<Option<RecordBatch>, ArrowError> {
        let mut taken = Vec::new();
        let mut room = self.rows;
        let mut bytes = 0;
        while room > 0
            && bytes < MAX_BYTES
            && let Some(mut piece) = self.next_piece()?
        {
            if piece.num_rows() > room {
                self.rest = Some(piece.slice(room, piece.num_rows() - room));
                piece = piece.slice(0, room);
            }
            room -= piece.num_rows();
            bytes += Batch::new(piece.clone()).size();
            taken.push(piece);
        }

        let Some(first) = taken.first() else { return Ok(None) };
        concat_batches(first.schema_ref(), &taken).map(Some)
    }

    fn next_piece(&mut self) -> Result<Option<RecordBatch>, ArrowError> {
        match self.rest.take() {
            Some(rest) => Ok(Some(rest)),
            None => self.pieces.next().transpose(),
        }
    }
}
