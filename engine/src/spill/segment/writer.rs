//! Writes a segment: omits the prefix that each key shares with the previous key, groups records into blocks,
//! compresses the blocks and chains their checksums.

use std::io::{self, Write};

use lz4_flex::block::{CompressTable, compress_into, compress_into_with_table, get_maximum_output_size};

use super::{
    BLOCK_TARGET, FIELDS_LEN, HEADER_LEN, Header, MAX_BLOCK, MAX_LENGTHS, Summary, Totals, append_range, block_crc,
    fit, trim, u32_at,
};

/// Writes one segment to `W`, from its current position on.
///
/// Each block takes two writes. The writer holds one raw and one compressed block (about 64 KiB each unless a record is
/// larger) and one key.
#[derive(Debug)]
pub struct Writer<W: Write> {
    sink: W,
    /// The open block: records coded so far.
    raw: Vec<u8>,
    /// Number of records in `raw`.
    records: u32,
    /// The compressed block.
    packed: Vec<u8>,
    /// Created for the first block that is worth compressing.
    table: Option<Table>,
    effort: Effort,
    /// Number of blocks to store uncompressed before compression is tried again.
    blocks_to_skip: u32,
    last_key: Vec<u8>,
    totals: Totals,
}

/// Minimum saving for a block to be stored compressed.
#[derive(Clone, Copy, Debug)]
enum Effort {
    /// Compression must save a sixteenth of the block. For segments that cross a network.
    Always,
    /// Compression must save half of the block. For segments that stay on this machine, whose disk is about as fast as
    /// LZ4.
    Local,
    /// No block is compressed.
    Never,
}

/// After a block has compressed poorly, compression is not even attempted for this many blocks.
const SKIPPED_BLOCKS: u32 = 15;
/// Minimum size of a block that is compressed, in bytes. LZ4 finds few matches in smaller blocks, and must clear an 8
/// KiB table for each block.
pub(super) const MIN_COMPRESSED: usize = 4 << 10;

impl<W: Write> Writer<W> {
    /// Starts a segment; nothing is written before the first block is full.
    pub fn new(sink: W) -> Self {
        Self::with(sink, Effort::Always)
    }

    /// Starts a segment that this machine will read back. Blocks are compressed only if that saves half of their bytes.
    pub fn local(sink: W) -> Self {
        Self::with(sink, Effort::Local)
    }

    /// Starts a segment whose blocks are not compressed.
    pub(crate) fn plain(sink: W) -> Self {
        Self::with(sink, Effort::Never)
    }

    fn with(sink: W, effort: Effort) -> Self {
        Self {
            sink,
            raw: Vec::new(),
            records: 0,
            packed: Vec::new(),
            table: None,
            effort,
            blocks_to_skip: 0,
            last_key: Vec::new(),
            totals: Totals::default(),
        }
    }

    /// Adds a record. Keys must be in non-decreasing byte order. Debug builds assert this; in release builds the reader
    /// rejects the segment.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::InvalidInput`] if key and value together are longer than `MAX_BLOCK` less `MAX_LENGTHS`.
    /// The record is skipped and the writer stays usable. Other errors come from the sink; the bytes written so far are
    /// then not a valid segment and must be discarded.
    #[inline]
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let common = common_prefix(&self.last_key, key);
        debug_assert!(self.totals.records == 0 || *self.last_key <= *key, "keys must be pushed in order");
        let shared = self.begin_record(key, value, common, self.last_key.len())?;
        self.raw.reserve(key.len() - shared + value.len());
        self.raw.extend_from_slice(&key[shared..]);
        self.raw.extend_from_slice(value);
        self.last_key.truncate(common);
        self.last_key.extend_from_slice(&key[common..]);
        Ok(())
    }

    /// Like [`Writer::push`] for each pair that [`Output::framed`](crate::app::Output) wrote to `bytes`. This is
    /// faster, because the pairs are contiguous, so keys can be compared and copied in fixed-size steps that overrun
    /// their end. After an error the writer is unusable.
    pub(crate) fn push_framed(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let torn = || io::Error::other("a key-value pair is incomplete; report this as a bug");
        let room_in_block = BLOCK_TARGET.saturating_sub(self.raw.len());
        self.raw.reserve(bytes.len().min(room_in_block));
        let last_key = std::mem::take(&mut self.last_key);

        // A slice that begins with the previous key and may extend past it, and that key's length.
        let mut previous = &last_key[..];
        let mut previous_len = last_key.len();
        while !bytes.is_empty() {
            let (head, from_key) = bytes.split_first_chunk::<8>().ok_or_else(torn)?;
            let key_len = u32_at(head, 0) as usize;
            let value_len = u32_at(head, 4) as usize;
            let (key, rest) = from_key.split_at_checked(key_len).ok_or_else(torn)?;
            let (value, rest) = rest.split_at_checked(value_len).ok_or_else(torn)?;
            debug_assert!(previous[..previous_len] <= *key, "keys must be pushed in order");

            let max_common = key.len().min(previous_len);
            // Compare one word more than needed, so that `common_prefix` does not end byte by byte.
            let compared_len = from_key.len().min(max_common + 8);
            let common = common_prefix(previous, &from_key[..compared_len]).min(max_common);
            let shared = self.begin_record(key, value, common, previous_len)?;
            append_range(from_key, shared..key.len() + value.len(), &mut self.raw);
            previous = from_key;
            previous_len = key.len();
            bytes = rest;
        }

        self.last_key = previous[..previous_len].to_vec();
        Ok(())
    }

    /// Adds a record to the totals, and writes its three lengths. Its key shares `common` leading bytes with the
    /// previous key. Returns the number of key bytes to omit, which is 0 at the start of a block.
    #[inline(always)]
    fn begin_record(&mut self, key: &[u8], value: &[u8], common: usize, previous_len: usize) -> io::Result<usize> {
        if !self.has_room(key.len() - common, value.len()) {
            check_size(key, value)?;
            self.close_block()?;
        }
        let shared = if self.records == 0 { 0 } else { common };
        put_lengths(&mut self.raw, [shared, key.len() - shared, value.len()]);
        self.records += 1;
        let is_new_key = common < key.len() || common < previous_len;
        self.totals.add_record(is_new_key, key.len() + value.len());
        Ok(shared)
    }

    /// Writes the last block and the footer, and returns the sink without flushing it.
    ///
    /// # Errors
    ///
    /// Returns the errors of the sink. The bytes written are then not a valid segment.
    pub fn finish(mut self) -> io::Result<(W, Summary)> {
        self.close_block()?;
        self.sink.write_all(&self.totals.to_footer())?;
        Ok((self.sink, self.totals.summary()))
    }

    /// Whether a record of these lengths fits into the open block. The sum saturates instead of wrapping for huge
    /// lengths.
    fn has_room(&self, suffix_len: usize, value_len: usize) -> bool {
        let record = suffix_len.saturating_add(value_len).saturating_add(MAX_LENGTHS);
        record <= BLOCK_TARGET.saturating_sub(self.raw.len())
    }

    /// Compresses the open block into `packed`. Returns the compressed length, or `None` if the block is better stored as
    /// it is.
    fn compress(&mut self) -> io::Result<Option<usize>> {
        let raw_len = self.raw.len();
        if raw_len < MIN_COMPRESSED {
            return Ok(None);
        }

        let min_saving = match self.effort {
            Effort::Always => raw_len.div_ceil(16),
            Effort::Local => raw_len.div_ceil(2),
            Effort::Never => return Ok(None),
        };
        if self.blocks_to_skip > 0 {
            self.blocks_to_skip -= 1;
            return Ok(None);
        }

        fit(&mut self.packed, get_maximum_output_size(raw_len))?;
        let table = self.table.get_or_insert_default();
        let packed_len = table.compress(&self.raw, &mut self.packed)?;
        if packed_len + min_saving <= raw_len {
            return Ok(Some(packed_len));
        }

        self.blocks_to_skip = SKIPPED_BLOCKS;
        Ok(None)
    }

    #[cold]
    fn close_block(&mut self) -> io::Result<()> {
        if self.records == 0 {
            return Ok(());
        }

        let raw_len = self.raw.len();
        let packed_len = self.compress()?;
        let compressed = packed_len.is_some();
        let stored_len = packed_len.unwrap_or(raw_len);
        let header = Header { raw_len, stored_len, compressed, records: self.records };

        let stored = if compressed { &self.packed[..stored_len] } else { &self.raw[..] };
        let mut head = [0; HEADER_LEN];
        head[..FIELDS_LEN].copy_from_slice(&header.encode());
        let crc = block_crc(self.totals.blocks_crc, &head[..FIELDS_LEN], stored);
        head[FIELDS_LEN..].copy_from_slice(&crc.to_le_bytes());

        self.sink.write_all(&head)?;
        self.sink.write_all(stored)?;
        self.totals.add_block(stored_len, crc);

        self.records = 0;
        trim(&mut self.raw);
        trim(&mut self.last_key);
        self.raw.clear();
        self.packed.truncate(get_maximum_output_size(BLOCK_TARGET));
        trim(&mut self.packed);
        Ok(())
    }
}

/// The LZ4 hash table for blocks of ordinary size, kept from block to block.
struct Table(CompressTable);

impl Default for Table {
    fn default() -> Self {
        Self(CompressTable::small())
    }
}

impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Table")
    }
}

impl Table {
    fn compress(&mut self, raw: &[u8], out: &mut [u8]) -> io::Result<usize> {
        // A larger input would permanently enlarge the reused table. Such blocks get a new table, which costs little
        // compared with their size.
        let packed = if raw.len() <= BLOCK_TARGET {
            compress_into_with_table(raw, out, &mut self.0)
        } else {
            compress_into(raw, out)
        };
        packed.map_err(io::Error::other)
    }
}

/// Rejects a record that no block can hold. Called only if a record does not fit into the open block.
#[cold]
fn check_size(key: &[u8], value: &[u8]) -> io::Result<()> {
    let len = key.len().saturating_add(value.len());
    if len <= MAX_BLOCK - MAX_LENGTHS {
        return Ok(());
    }
    let max_len = MAX_BLOCK - MAX_LENGTHS;
    let text = format!("record of {len} bytes is larger than {max_len}; emit smaller values");
    Err(io::Error::new(io::ErrorKind::InvalidInput, text))
}

/// Number of leading bytes `a` and `b` have in common. Compares eight bytes at a time, because prefix coding pays off
/// for keys with long common prefixes, such as URLs.
#[inline]
fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let mut equal_len = 0;
    while let (Some(x), Some(y)) = (a[equal_len..].first_chunk::<8>(), b[equal_len..].first_chunk::<8>()) {
        let differing_bits = u64::from_le_bytes(*x) ^ u64::from_le_bytes(*y);
        if differing_bits != 0 {
            return equal_len + (differing_bits.trailing_zeros() / 8) as usize;
        }
        equal_len += 8;
    }

    let tail = a[equal_len..].iter().zip(&b[equal_len..]);
    equal_len + tail.take_while(|(x, y)| x == y).count()
}

/// Appends three lengths, each at most `MAX_BLOCK`, as varints.
#[inline]
fn put_lengths(out: &mut Vec<u8>, lengths: [usize; 3]) {
    if lengths.iter().all(|&len| len < 0x80) {
        out.extend_from_slice(&lengths.map(|len| len as u8));
        return;
    }

    for mut len in lengths {
        while len >= 0x80 {
            out.push(len as u8 | 0x80);
            len >>= 7;
        }
        out.push(len as u8);
    }
}
