//! The app `distinct`: removes duplicate records. Each record is a key, so that equal records fold into one.

use crate::app::{App, Chunk, Emit, Fixed, Output, Shuffle, Values};
use crate::job::{AppJob, Job};
use crate::row::Value as Cell;

/// Keep one of each distinct record
///
/// Prints the records sorted by their bytes. Lines that end in CR LF equal those that end in LF, and are printed with
/// LF.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Distinct {
    /// Print how often each record occurs, after the record and a TAB
    #[arg(long, short)]
    pub count: bool,
}

impl Distinct {
    pub(super) fn job(self) -> Box<dyn Job> {
        if self.count { Box::new(AppJob(self)) } else { Box::new(AppJob(Uncounted)) }
    }
}

impl App for Distinct {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Fold;

    #[inline]
    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for record in chunk.records() {
            out.emit(record, 1);
        }
    }

    #[inline]
    fn combine(&self, total: &mut u64, n: u64) -> bool {
        *total += n;
        true
    }

    fn columns(&self) -> &'static [&'static str] {
        if self.count { &["record", "count"] } else { &["record"] }
    }

    fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        if !self.count {
            return out.record(key);
        }
        let count: u64 = values.iter().sum();
        if out.wants_rows() {
            return out.row([Cell::text(key), Cell::Int(count.into())]);
        }

        out.put(key);
        out.put(b"\t");
        out.number(count);

        // End the record with the input's separator: NUL-terminated records may contain line feeds.
        let terminator = out.separator().unwrap_or(b'\n');
        out.put(&[terminator]);
        out.end();
    }
}

/// [`Distinct`] without counts. Storing counts would take a quarter of the hash tables' memory.
struct Uncounted;

/// A zero-sized value that is encoded as a count of 1, because that is what the stored segments of `--phase map` hold.
#[derive(Clone, Copy)]
struct Seen;

impl Fixed for Seen {
    const SIZE: usize = u64::SIZE;

    fn write(self, out: &mut [u8]) {
        1u64.write(out);
    }

    fn read(_: &[u8]) -> Self {
        Self
    }
}

impl App for Uncounted {
    type Value = Seen;
    const SHUFFLE: Shuffle = Shuffle::Fold;

    #[inline]
    fn map<E: Emit<Seen>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for record in chunk.records() {
            out.emit(record, Seen);
        }
    }

    #[inline]
    fn combine(&self, _: &mut Seen, _: Seen) -> bool {
        true
    }

    fn columns(&self) -> &'static [&'static str] {
        &["record"]
    }

    #[inline]
    fn reduce<V: Values<Seen>>(&self, key: &[u8], _: &mut V, out: &mut Output<'_>) {
        out.record(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Value;

    #[test]
    fn tasks_with_and_without_counts_read_each_others_values() {
        let mut written = Vec::new();
        Seen::encode(Seen, &mut written);
        assert_eq!(u64::decode(&written), Some(1));
        assert!(Seen::decode(&7u64.to_le_bytes()).is_some());
    }
}
