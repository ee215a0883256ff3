//! The output of reducers ([`Output`]), and the selection of the records with the highest scores. `part` assembles the
//! reducers' output into parts, and [`commit`] publishes them together with the [`side_files`] of user code. A
//! [`table`] is an output that later jobs can append to.

#![warn(missing_docs)]

pub mod accident;
pub mod commit;
pub(crate) mod in_order;
pub(crate) mod part;
pub(crate) mod pieces;
pub(crate) mod rows;
pub mod side_files;
pub mod table;
pub(crate) mod write_behind;

use std::ptr::copy_nonoverlapping;

use crate::error::Error;
use crate::mem::prefixed;
use crate::row::Value;
use crate::scratch::Scratch;
use crate::stats::Tally;
use crate::stats::heavy::Heaviest;

/// Flush threshold of a reducer's output, in bytes. Small enough that the bytes are still in the cache when they are
/// written.
const FLUSH: usize = 512 << 10;

/// A callback that consumes the bytes of a full buffer and leaves it empty.
type Flush<'f> = dyn FnMut(&mut Vec<u8>) + 'f;

/// Whether a buffer of whole records is due to be flushed.
#[inline(always)]
pub(crate) fn is_full(buf: &[u8]) -> bool {
    buf.len() >= FLUSH / 2
}

/// The destination that [`crate::app::App::reduce`] writes its records to. [`Output::put`] appends to the current
/// record and [`Output::end`] ends it; [`Output::pair`], [`Output::line`] and [`Output::record`] do both.
pub struct Output<'o> {
    pub(crate) buf: Vec<u8>,
    pub(crate) records: u64,
    names: &'o [String],
    /// Separator that ends a record of the input, if the format has one.
    separator: Option<u8>,
    /// Called with a full buffer while a group is still being reduced.
    flush: Option<&'o mut Flush<'o>>,
    top: Option<Top>,
    /// The keys with the most values among the keys reduced into this output.
    pub(crate) heaviest: Heaviest,
    pub(crate) tally: Tally,
    /// An error that fails the job once the reducer has returned.
    pub(crate) failed: Option<Error>,
    /// Buffers that the reducers of chains reuse from key to key.
    pub(crate) buffers: Vec<Vec<u8>>,
    /// Spill space for the values of a key that do not fit into `buffers`.
    pub(crate) scratch: &'o dyn Scratch,
    /// Set if the app must write typed rows instead of lines, for `--output-format`.
    pub(crate) columns: Option<Box<rows::Columns>>,
}

impl<'o> Output<'o> {
    pub(crate) fn new(
        names: &'o [String],
        separator: Option<u8>,
        top: Option<usize>,
        scratch: &'o dyn Scratch,
    ) -> Self {
        Self {
            buf: Vec::new(),
            records: 0,
            names,
            separator,
            flush: None,
            top: top.map(Top::new),
            heaviest: Heaviest::default(),
            tally: Tally::default(),
            failed: None,
            buffers: Vec::new(),
            scratch,
            columns: None,
        }
    }

    /// Passes full buffers to `flush` instead of growing them. Has no effect if the app keeps only its top records,
    /// because those stay in memory until the end.
    pub(crate) fn flushing(mut self, flush: &'o mut Flush<'o>) -> Self {
        self.flush = if self.top.is_none() { Some(flush) } else { None };
        self.buf.reserve(FLUSH);
        self
    }

    /// Appends to the current record.
    #[inline(always)]
    pub fn put(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        // SAFETY: the buffer has room for `bytes`, and `bytes` cannot overlap its unused end.
        unsafe {
            let start = self.buf.len();
            copy(bytes.as_ptr(), self.buf.as_mut_ptr().add(start), bytes.len());
            self.buf.set_len(start + bytes.len());
        }
    }

    /// Makes room for `n` more bytes.
    #[inline(always)]
    pub(crate) fn reserve(&mut self, n: usize) {
        if self.buf.capacity() - self.buf.len() < n {
            self.flush_or_grow(n);
        }
    }

    #[cold]
    #[inline(never)]
    fn flush_or_grow(&mut self, n: usize) {
        match &mut self.flush {
            Some(flush) if is_full(&self.buf) => {
                flush(&mut self.buf);
                self.buf.reserve(n.max(FLUSH));
            }
            _ => self.buf.reserve(n),
        }
    }

    /// Appends a number in decimal.
    #[inline]
    pub fn number(&mut self, n: u64) {
        if n >= 100_000_000 {
            return self.long_number(n);
        }

        // Compute all eight digits at once, with the first in the low byte: split the number into two groups of four
        // digits, then four groups of two, then single digits.
        // `x * 10_486 >> 20` divides each group by 100, and `x * 103 >> 10` by 10. The masks separate the groups.
        let fours = (n / 10_000) | ((n % 10_000) << 32);
        let hundreds = ((fours * 10_486) >> 20) & 0x7f_0000_007f;
        let below_hundred = fours - hundreds * 100;
        let twos = hundreds | (below_hundred << 16);
        let tens = ((twos * 103) >> 10) & 0x000f_000f_000f_000f;
        let ones = twos - tens * 10;
        let digits = tens | (ones << 8);

        // The last digit is written even if it is zero.
        let last_digit_bit = 1 << 56;
        let leading_zeros = (digits | last_digit_bit).trailing_zeros() / 8;
        let ascii = digits | u64::from_le_bytes([b'0'; 8]);
        let significant = ascii >> (8 * leading_zeros);
        self.put(&significant.to_le_bytes());
        self.buf.truncate(self.buf.len() - leading_zeros as usize);
    }

    #[cold]
    fn long_number(&mut self, n: u64) {
        self.put(n.to_string().as_bytes());
    }

    /// Ends the current record without adding a separator.
    #[inline(always)]
    pub fn end(&mut self) {
        self.records += 1;
        if let Some(top) = &mut self.top {
            top.offer(&mut self.buf);
        }
    }

    /// Writes a record of `key`, TAB, `n` in decimal and LF.
    #[inline]
    pub fn pair(&mut self, key: &[u8], n: u64) {
        if self.wants_rows() {
            return self.row([Value::text(key), Value::Int(n.into())]);
        }
        self.put(key);
        self.put(b"\t");
        self.number(n);
        self.put(b"\n");
        self.end();
    }

    /// Writes a record of `bytes` and LF.
    #[inline]
    pub fn line(&mut self, bytes: &[u8]) {
        self.put(bytes);
        self.put(b"\n");
        self.end();
    }

    /// Writes a record in the input's format: `bytes` and the separator, if the format has one.
    #[inline]
    pub fn record(&mut self, bytes: &[u8]) {
        if self.wants_rows() {
            return self.record_as_row(bytes);
        }
        self.put(bytes);
        if let Some(separator) = self.separator {
            self.put(&[separator]);
        }
        self.end();
    }

    /// Writes a record of a dataset.
    #[doc(hidden)]
    #[inline]
    pub fn stored(&mut self, record: &[u8]) {
        self.whole_record(|buf| crate::format::records::write(record, buf));
    }

    /// Writes a key-value record for [`crate::task`]: both lengths as 32-bit little-endian integers, then the key and
    /// the value.
    #[inline(always)]
    pub(crate) fn framed(&mut self, key: &[u8], value: impl FnOnce(&mut Vec<u8>)) {
        self.whole_record(|buf| {
            let head = buf.len();
            // The upper half is for the value's length, which is filled in below.
            let lengths = u64::from(key.len() as u32);
            buf.extend_from_slice(&lengths.to_le_bytes());
            prefixed::append(key, buf);

            let value_start = buf.len();
            value(buf);
            let len = (buf.len() - value_start) as u32;
            buf[head + 4..head + 8].copy_from_slice(&len.to_le_bytes());
        });
    }

    /// Writes one record, whose bytes `write` appends to the buffer. Flushes only between records, so a flushed buffer
    /// never ends with a partial record.
    #[inline(always)]
    pub(crate) fn whole_record(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if let Some(flush) = &mut self.flush
            && is_full(&self.buf)
        {
            flush(&mut self.buf);
        }
        write(&mut self.buf);
        self.records += 1;
    }

    /// Passes `buf` to the flush callback. `buf` is a buffer that was taken out of this output, and holds only whole
    /// records.
    pub(crate) fn flush(&mut self, buf: &mut Vec<u8>) {
        if let Some(flush) = &mut self.flush {
            flush(buf);
        }
    }

    /// Adds to a counter of the job, as [`Emit::count`](crate::app::Emit::count) does in a map.
    pub fn count(&mut self, counter: &'static str, n: u64) {
        self.tally.count(counter, n);
    }

    /// Sets the score of the current record, by which [`crate::app::App::top`] ranks it.
    pub fn rank(&mut self, score: u64) {
        if let Some(top) = &mut self.top {
            top.score = score;
        }
    }

    /// The name of input number `input`, as the user gave it.
    pub fn input_name(&self, input: u32) -> &'o str {
        self.names.get(input as usize).map_or("", String::as_str)
    }

    /// The records with the highest scores, in the order in which they were written.
    pub(crate) fn into_ranked(self) -> Vec<Ranked> {
        self.top.map_or(Vec::new(), Top::into_arrival_order)
    }

    /// Separator that ends a record of the input, if the format has one.
    pub fn separator(&self) -> Option<u8> {
        self.separator
    }
}

/// Copies bytes. For 16 to 128 bytes it avoids a call of `memcpy`: it copies a block of fixed size from each end, and
/// the two blocks may overlap.
///
/// # Safety
/// As for [`std::ptr::copy_nonoverlapping`].
#[inline(always)]
pub(crate) unsafe fn copy(from: *const u8, to: *mut u8, n: usize) {
    // SAFETY: both ends lie within the `n` bytes.
    unsafe {
        match n {
            65..=128 => copy_ends::<64>(from, to, n),
            33..=64 => copy_ends::<32>(from, to, n),
            16..=32 => copy_ends::<16>(from, to, n),
            _ => copy_nonoverlapping(from, to, n),
        }
    }
}

/// # Safety
/// As above, and `n` must be at least `N`.
#[inline(always)]
unsafe fn copy_ends<const N: usize>(from: *const u8, to: *mut u8, n: usize) {
    // SAFETY: passed on to the caller.
    unsafe {
        copy_nonoverlapping(from, to, N);
        copy_nonoverlapping(from.add(n - N), to.add(n - N), N);
    }
}

/// A record with its score.
pub(crate) struct Ranked {
    pub(crate) score: u64,
    pub(crate) record: Vec<u8>,
}

/// The records with the highest scores. On ties, earlier records win.
pub(crate) struct Top {
    limit: usize,
    score: u64,
    /// The candidates, in order of arrival: the records that the last `prune` kept, and all records added since.
    best: Vec<Ranked>,
    /// The lowest score that the last `prune` kept. A later record needs a higher score to become a candidate.
    threshold: Option<u64>,
}

impl Top {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, score: 0, best: Vec::new(), threshold: None }
    }

    fn offer(&mut self, buf: &mut Vec<u8>) {
        let score = std::mem::take(&mut self.score);
        if self.admits(score) {
            let record = std::mem::take(buf);
            self.add(Ranked { score, record });
        }
        buf.clear();
    }

    /// Adds the next record in output order.
    pub(crate) fn add(&mut self, ranked: Ranked) {
        if self.admits(ranked.score) {
            self.best.push(ranked);
            // Prune the candidates only occasionally, so that each record is compared only a few times.
            let max_candidates = self.limit.saturating_mul(2).max(64);
            if self.best.len() >= max_candidates {
                self.prune();
            }
        }
    }

    fn admits(&self, score: u64) -> bool {
        self.limit > 0 && self.threshold.is_none_or(|threshold| score > threshold)
    }

    /// Drops all candidates except the `limit` with the highest scores.
    fn prune(&mut self) {
        if self.best.len() <= self.limit {
            return;
        }

        let mut scores: Vec<u64> = self.best.iter().map(|ranked| ranked.score).collect();
        let (better, threshold, _) = scores.select_nth_unstable_by(self.limit - 1, |a, b| b.cmp(a));
        let threshold = *threshold;

        let above_threshold = better.iter().filter(|score| **score > threshold).count();
        let mut ties_to_keep = self.limit - above_threshold;
        self.best.retain(|ranked| {
            if ranked.score == threshold && ties_to_keep > 0 {
                ties_to_keep -= 1;
                return true;
            }
            ranked.score > threshold
        });
        self.threshold = Some(threshold);
    }

    /// The records with the highest scores, highest first.
    pub(crate) fn into_best(mut self) -> Vec<Ranked> {
        self.prune();
        self.best.sort_by_key(|ranked| std::cmp::Reverse(ranked.score));
        self.best
    }

    /// The records with the highest scores, in the order in which they were written.
    fn into_arrival_order(mut self) -> Vec<Ranked> {
        self.prune();
        self.best
    }
}

/// Size and checksum of a complete part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PartSummary {
    /// Number of records.
    pub records: u64,
    /// Number of bytes, before compression.
    pub bytes: u64,
    /// CRC32C (RFC 3720) of the uncompressed bytes.
    pub crc32c: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scratch::Memory;

    #[test]
    fn top_keeps_the_highest_scores_and_on_ties_the_first() {
        let scores: Vec<u64> = (0..3000u64).map(|i| i.wrapping_mul(0x9e37_79b9) % 1009).collect();
        for limit in [0, 1, 2, 31, 700, 3000, 5000] {
            let mut top = Top::new(limit);
            scores.iter().enumerate().for_each(|(i, s)| top.add(Ranked { score: *s, record: i.to_string().into() }));
            let mut want: Vec<(u64, usize)> = scores.iter().copied().zip(0..).collect();
            want.sort_by_key(|(score, i)| (std::cmp::Reverse(*score), *i));
            want.truncate(limit);
            let want: Vec<(u64, Vec<u8>)> = want.into_iter().map(|(s, i)| (s, i.to_string().into())).collect();
            let got: Vec<(u64, Vec<u8>)> = top.into_best().into_iter().map(|r| (r.score, r.record)).collect();
            assert!(got == want, "the {limit} highest ranks");
        }
    }

    #[test]
    fn numbers_are_written_in_decimal() {
        let borders = (0..20).flat_map(|power| [10u64.pow(power) - 1, 10u64.pow(power)]);
        let halves = (0..10_000).flat_map(|n| [n, n * 10_000 + 9999 - n]);
        let scratch = Memory::default();
        for n in borders.chain(halves).chain([u64::MAX]) {
            let mut out = Output::new(&[], None, None, &scratch);
            out.pair(b"n", n);
            assert_eq!(out.buf, format!("n\t{n}\n").as_bytes());
        }
    }

    #[test]
    fn short_and_long_copies_are_exact() {
        let bytes: Vec<u8> = (0..=255).cycle().take(300).collect();
        let scratch = Memory::default();
        for n in 0..bytes.len() {
            let mut out = Output::new(&[], None, None, &scratch);
            out.put(&bytes[..n]);
            out.put(&bytes[1..][..n / 2]);
            assert_eq!(out.buf, [&bytes[..n], &bytes[1..][..n / 2]].concat());
        }
    }
}
