//! Compresses the pages of one column chunk.
//!
//! Snappy is chosen for speed, and spends the most time on pages that it hardly shrinks, such as those of measured
//! floats. After such a page, the next few are stored in its format as they are.

use std::io::Write;

use bytes::Bytes;
use parquet::basic::Compression as Codec;
use parquet::errors::Result;

use crate::row::stored::write_number;

/// Snappy has failed on a page if it saves less than one in this many bytes.
const MIN_SAVING: usize = 8;
/// The pages that are stored as they are, before Snappy is tried again.
const SPARED_PAGES: usize = 3;
/// Begins a literal of Snappy whose length, less one, follows in two bytes.
const LITERAL: u8 = 61 << 2;
const LITERAL_BYTES: usize = 1 << 16;

pub(super) struct Compressor {
    codec: Codec,
    pages_to_spare: usize,
}

impl Compressor {
    pub(super) fn new(codec: Codec) -> Self {
        Self { codec, pages_to_spare: 0 }
    }

    pub(super) fn codec(&self) -> Codec {
        self.codec
    }

    pub(super) fn compress(&mut self, page: &[u8]) -> Result<Bytes> {
        let mut bytes = match self.codec {
            Codec::SNAPPY => self.snappy(page)?,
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

    fn snappy(&mut self, page: &[u8]) -> Result<Vec<u8>> {
        if self.pages_to_spare > 0 {
            self.pages_to_spare -= 1;
            return Ok(as_literals(page));
        }

        let bytes = snap::raw::Encoder::new().compress_vec(page)?;
        if bytes.len() > page.len() - page.len() / MIN_SAVING {
            self.pages_to_spare = SPARED_PAGES;
        }
        Ok(bytes)
    }
}

fn as_literals(page: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(page.len() + 3 * page.len().div_ceil(LITERAL_BYTES) + 5);
    write_number(page.len() as u128, &mut bytes);
    for literal in page.chunks(LITERAL_BYTES) {
        bytes.push(LITERAL);
        bytes.extend_from_slice(&((literal.len() - 1) as u16).to_le_bytes());
        bytes.extend_from_slice(literal);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snappy_is_tried_again_after_the_spared_pages() {
        let distinct: Vec<u8> = (0..=255).collect();
        let zeros = vec![0; 2 * LITERAL_BYTES + 1];
        let mut compressor = Compressor::new(Codec::SNAPPY);

        let mut has_shrunk = Vec::new();
        for page in [&zeros, &distinct, &zeros, &vec![], &zeros, &zeros] {
            let stored = compressor.compress(page).unwrap();
            assert_eq!(&snap::raw::Decoder::new().decompress_vec(&stored).unwrap(), page);
            has_shrunk.push(stored.len() < page.len());
        }
        assert_eq!(has_shrunk, [true, false, false, false, false, true]);
    }
}
