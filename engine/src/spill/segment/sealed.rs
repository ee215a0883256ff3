//! Builds segments with arbitrary blocks and valid checksums, which only a bug in the writer or an attacker would
//! produce. Tests and fuzz targets use them to exercise the checks that run only after a checksum has matched.

use super::{Header, Totals, block_crc};

/// A segment of one uncompressed block.
#[cfg(test)]
pub(super) fn seal(raw: &[u8], records: u32, totals: Totals) -> Vec<u8> {
    let header = Header { raw_len: raw.len(), stored_len: raw.len(), compressed: false, records };
    seal_block(header, raw, totals)
}

/// A segment of one block with the counts of `totals`.
#[cfg(test)]
pub(super) fn seal_block(header: Header, stored: &[u8], totals: Totals) -> Vec<u8> {
    let mut sealed = Sealed::new(totals);
    sealed.push(header, stored);
    sealed.finish()
}

/// Builds a segment with arbitrary totals, block by block.
struct Sealed {
    bytes: Vec<u8>,
    totals: Totals,
}

impl Sealed {
    fn new(totals: Totals) -> Self {
        Self { bytes: Vec::new(), totals }
    }

    fn push(&mut self, header: Header, stored: &[u8]) {
        let fields = header.encode();
        let crc = block_crc(self.totals.blocks_crc, &fields, stored);
        self.totals.add_block(stored.len(), crc);
        self.bytes.extend([&fields[..], &crc.to_le_bytes(), stored].concat());
    }

    fn finish(mut self) -> Vec<u8> {
        self.bytes.extend(self.totals.to_footer());
        self.bytes
    }
}

/// A block as it is stored.
#[cfg(feature = "fuzz")]
#[derive(Clone, Copy, Debug)]
pub struct Block<'b> {
    /// Raw length given in the header. Ignored for uncompressed blocks, whose raw length is that of `stored`.
    pub raw_len: usize,
    /// Whether the header marks the block as compressed.
    pub compressed: bool,
    /// Number of records given in the header.
    pub records: u32,
    pub stored: &'b [u8],
}

/// Builds a segment of `blocks`. Its footer holds the given totals: number of records, number of keys, bytes of keys
/// and values.
#[cfg(feature = "fuzz")]
pub(crate) fn segment_of(blocks: &[Block<'_>], [records, keys, raw_bytes]: [u64; 3]) -> Vec<u8> {
    let mut sealed = Sealed::new(Totals { records, keys, raw_bytes, ..Totals::default() });
    for Block { raw_len, compressed, records, stored } in blocks.iter().copied() {
        let raw_len = if compressed { raw_len } else { stored.len() };
        sealed.push(Header { raw_len, stored_len: stored.len(), compressed, records }, stored);
    }
    sealed.finish()
}
