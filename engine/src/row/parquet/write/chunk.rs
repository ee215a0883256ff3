//! Writes one leaf of one row group as a column chunk: its pages, their indexes, and its statistics.
//!
//! The writer of the `parquet` crate takes three times as long to encode the common types, and would reorder the
//! categories of a dictionary column. It still writes page headers and footers, and columns of rarer types.

use std::io::Write;

use bytes::Bytes;
use parquet::basic::{BoundaryOrder, Compression as Codec, ConvertedType, Encoding, PageType, Type as Physical};
use parquet::column::page::{CompressedPage, Page};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::Result;
use parquet::file::metadata::{ColumnChunkMetaData, ColumnIndexBuilder, OffsetIndexBuilder, PageEncodingStats};
use parquet::file::reader::Length as _;
use parquet::file::writer::SerializedRowGroupWriter;
use parquet::schema::types::ColumnDescPtr;

use super::bounds::{Bounds, Summary};
use super::levels::Leaf;
use super::pages::{HEADER_BYTES, Pages};
use super::runs;
use super::values::{Tally, Values};

/// A page ends once it has this many rows, or this many bytes before compression, as in the `parquet` crate.
const PAGE_ROWS: usize = 20_000;
pub(super) const PAGE_BYTES: usize = 1 << 20;
/// A page also ends with this many entries. In memory, each takes more bytes than in the page.
const PAGE_ENTRIES: usize = 1 << 18;

pub(super) struct Chunk {
    column: ColumnDescPtr,
    codec: Codec,
    pages: Vec<DataPage>,
    /// The compressed bytes of `pages`.
    closed_bytes: usize,
    /// The open page.
    rows: usize,
    definitions: Vec<u8>,
    repetitions: Vec<u8>,
    values: Values,
}

struct DataPage {
    page: CompressedPage,
    rows: usize,
    null_count: usize,
    tally: Tally,
}

impl Chunk {
    pub(super) fn new(column: ColumnDescPtr, codec: Codec) -> Self {
        Self {
            values: Values::new(column.physical_type()),
            column,
            codec,
            pages: Vec::new(),
            closed_bytes: 0,
            rows: 0,
            definitions: Vec::new(),
            repetitions: Vec::new(),
        }
    }

    /// An estimate of its bytes in the file. The open page and the dictionary count uncompressed.
    pub(super) fn size(&self) -> usize {
        self.closed_bytes + self.values.dictionary_bytes() + self.values.page_bytes()
    }

    /// Adds the entries of so many whole rows.
    pub(super) fn add(&mut self, leaf: &Leaf, rows: usize) -> Result<()> {
        self.rows += rows;
        self.definitions.reserve(leaf.levels.len());
        leaf.levels.append_definitions(&mut self.definitions);
        self.repetitions.extend_from_slice(leaf.levels.repetitions());
        self.values.add(&leaf.values)?;

        if self.rows >= PAGE_ROWS || self.values.page_bytes() >= PAGE_BYTES || self.definitions.len() >= PAGE_ENTRIES {
            self.end_page()?;
        }
        Ok(())
    }

    fn end_page(&mut self) -> Result<()> {
        let entries = self.definitions.len();
        let null_count = entries - self.values.len();
        let mut data = Vec::with_capacity(self.values.page_bytes() + entries / 2 + HEADER_BYTES);
        write_levels(&self.repetitions, self.column.max_rep_level(), &mut data);
        write_levels(&self.definitions, self.column.max_def_level(), &mut data);
        let (encoding, tally) = self.values.end_page(&mut data);

        let page = Page::DataPage {
            buf: compress(&data, self.codec)?,
            num_values: entries.try_into()?,
            encoding,
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        };
        let page = CompressedPage::new(page, data.len());
        self.closed_bytes += page.compressed_size() + HEADER_BYTES;
        self.pages.push(DataPage { page, rows: self.rows, null_count, tally });

        self.rows = 0;
        self.definitions.clear();
        self.repetitions.clear();
        Ok(())
    }

    pub(super) fn close(mut self, group: &mut SerializedRowGroupWriter<'_, impl Write + Send>) -> Result<()> {
        if self.rows > 0 {
            self.end_page()?;
        }

        let mut metadata = ColumnChunkMetaData::builder(self.column.clone()).set_compression(self.codec);
        let encodings = self.encodings();
        let used = encodings.iter().map(|pages| pages.encoding).chain([Encoding::RLE]);
        metadata = metadata.set_encodings(used.collect()).set_page_encoding_stats(encodings);

        // For DuckDB and Polars, NaN is the greatest float. Bounds without it would make them skip rows.
        let has_nan = self.pages.iter().any(|page| page.tally.has_nan);
        let mut column_index = None;
        if !has_nan {
            metadata = metadata.set_statistics(self.summary().statistics());
            column_index = self.column_index().map(ColumnIndexBuilder::build).transpose()?;
        }

        let has_texts = self.column.physical_type() == Physical::BYTE_ARRAY;
        let text_bytes: usize = self.pages.iter().map(|page| page.tally.text_bytes).sum();
        metadata = metadata.set_unencoded_byte_array_data_bytes(has_texts.then_some(text_bytes as i64));

        let mut pages = Pages::default();
        let mut uncompressed_bytes = 0;
        if let Some(dictionary) = self.dictionary_page()? {
            let written = pages.push(dictionary)?;
            uncompressed_bytes += written.uncompressed_size;
            metadata = metadata.set_dictionary_page_offset(Some(0)).set_data_page_offset(written.bytes_written as i64);
        }

        let mut offset_index = OffsetIndexBuilder::new();
        let mut entries = 0;
        let mut rows_written = 0;
        for DataPage { page, rows, tally, .. } in self.pages {
            let written = pages.push(page)?;
            uncompressed_bytes += written.uncompressed_size;
            entries += i64::from(written.num_values);
            rows_written += rows as u64;
            offset_index.append_row_count(rows as i64);
            offset_index.append_offset_and_size(written.offset as i64, written.compressed_size.try_into()?);
            offset_index.append_unencoded_byte_array_data_bytes(has_texts.then_some(tally.text_bytes as i64));
        }

        let bytes_written = pages.len();
        let metadata = metadata
            .set_num_values(entries)
            .set_total_compressed_size(bytes_written as i64)
            .set_total_uncompressed_size(uncompressed_bytes as i64)
            .build()?;
        let offset_index = Some(offset_index.build());
        let close =
            ColumnCloseResult { bytes_written, rows_written, metadata, bloom_filter: None, column_index, offset_index };
        group.append_column(&pages, close)
    }

    fn dictionary_page(&self) -> Result<Option<CompressedPage>> {
        let Some(dictionary) = self.values.dictionary() else { return Ok(None) };
        let page = Page::DictionaryPage {
            buf: compress(dictionary.plain(), self.codec)?,
            num_values: dictionary.len().try_into()?,
            encoding: Encoding::PLAIN,
            is_sorted: false,
        };
        Ok(Some(CompressedPage::new(page, dictionary.plain().len())))
    }

    /// The number of pages with each encoding. From this, a reader learns whether the dictionary has all values.
    fn encodings(&self) -> Vec<PageEncodingStats> {
        let mut counts = Vec::new();
        if self.values.dictionary().is_some() {
            let page_type = PageType::DICTIONARY_PAGE;
            counts.push(PageEncodingStats { page_type, encoding: Encoding::PLAIN, count: 1 });
        }

        for encoding in [Encoding::RLE_DICTIONARY, Encoding::PLAIN] {
            let count = self.pages.iter().filter(|data| data.page.encoding() == encoding).count() as i32;
            if count > 0 {
                counts.push(PageEncodingStats { page_type: PageType::DATA_PAGE, encoding, count });
            }
        }
        counts
    }

    fn is_text(&self) -> bool {
        matches!(self.column.converted_type(), ConvertedType::UTF8 | ConvertedType::JSON)
    }

    fn summary(&self) -> Summary {
        let mut bounds = None;
        for page in &self.pages {
            Bounds::include(&mut bounds, page.tally.bounds.clone());
        }

        Summary {
            physical: self.column.physical_type(),
            is_text: self.is_text(),
            is_signed: self.column.sort_order().is_signed(),
            bounds,
            null_count: self.pages.iter().map(|page| page.null_count as u64).sum(),
        }
    }

    /// The bounds of each page. `None` if those of one cannot be stored.
    fn column_index(&self) -> Option<ColumnIndexBuilder> {
        let physical = self.column.physical_type();
        let nan_count = matches!(physical, Physical::FLOAT | Physical::DOUBLE).then_some(0);
        let mut index = ColumnIndexBuilder::new(physical);
        let mut known = Vec::new();
        for DataPage { tally, null_count, .. } in &self.pages {
            let [min, max] = match &tally.bounds {
                Some(bounds) => known.push_mut(bounds).stored(physical, self.is_text())?,
                None => Default::default(),
            };
            index.append(tally.bounds.is_none(), min, max, *null_count as i64, nan_count);
        }

        // Shortening may change the order of texts.
        let ascends = known.is_sorted_by(|a, b| a.min <= b.min && a.max <= b.max);
        if ascends && physical != Physical::BYTE_ARRAY {
            index.set_boundary_order(BoundaryOrder::ASCENDING);
        }
        Some(index)
    }
}

/// Appends levels with their length, unless the column has only one level.
fn write_levels(levels: &[u8], max_level: i16, out: &mut Vec<u8>) {
    if max_level == 0 {
        return;
    }

    let len_offset = out.len();
    out.extend_from_slice(&0u32.to_le_bytes());
    let start = out.len();
    runs::write(levels, runs::bit_width(max_level as u32), out);
    let len = (out.len() - start) as u32;
    out[len_offset..start].copy_from_slice(&len.to_le_bytes());
}

fn compress(page: &[u8], codec: Codec) -> Result<Bytes> {
    let mut bytes = match codec {
        Codec::SNAPPY => snap::raw::Encoder::new().compress_vec(page)?,
        Codec::ZSTD(level) => zstd::bulk::compress(page, level.compression_level())?,
        _ => {
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            gzip.write_all(page)?;
            gzip.finish()?
        }
    };
    bytes.shrink_to_fit();
    Ok(Bytes::from(bytes))
}
