//! TeraSort: sorts records of 100 bytes by their first 10. Each thread writes one of `OUT.0` and `OUT.1`.
//!
//! Only 16-byte entries of key and record number are sorted: one radix pass on 16 bits, then each bucket within the
//! cache. Records move once, from the mapped input to the write buffer, and are prefetched for that.

use std::fs::File;
use std::io::Write;

use crate::buckets::Buckets;
use crate::memory::{map_file, prefetch};
use crate::threads::{THREADS, parallel};
use crate::{exit_without_cleanup, or_exit};

pub const RECORD_BYTES: usize = 100;
pub const KEY_BYTES: usize = 10;
const BUCKETS: usize = 1 << 16;
const RECORDS_PER_WRITE: usize = (1 << 20) / RECORD_BYTES;
const PREFETCH_RECORDS: usize = 24;

type Record = [u8; RECORD_BYTES];
/// The key in the high 80 bits and the record's number in the low 32, so equal keys keep their order.
type Entry = u128;

pub fn run(input: &str, output: &str) -> ! {
    let (records, _) = map_file(input).as_chunks();
    assert!(u32::try_from(records.len()).is_ok(), "record numbers have 32 bits");
    let mut buckets = partition(records);
    parallel(buckets.split(THREADS).enumerate(), |(part, mut group)| {
        group.buckets().for_each(<[Entry]>::sort_unstable);
        write_part(records, group.items, &format!("{output}.{part}"));
    });
    exit_without_cleanup()
}

fn partition(records: &[Record]) -> Buckets<Entry> {
    let share = |thread| records.len() * thread / THREADS..records.len() * (thread + 1) / THREADS;
    let counts = parallel(0..THREADS, |thread| {
        let mut counts = vec![0; BUCKETS];
        for record in &records[share(thread)] {
            counts[bucket(record)] += 1;
        }
        counts
    });
    let entries_of = |thread| {
        records[share(thread)].iter().zip(share(thread)).map(|(record, number)| (bucket(record), entry(record, number)))
    };
    // SAFETY: Both passes put the same records into the same buckets. An entry is an integer.
    unsafe { Buckets::scatter([&counts[0], &counts[1]], entries_of) }
}

fn bucket(record: &Record) -> usize {
    u16::from_be_bytes([record[0], record[1]]).into()
}

fn entry(record: &Record, number: usize) -> Entry {
    let key = u128::from_be_bytes(*record.first_chunk().unwrap()) & !(u128::MAX >> (8 * KEY_BYTES));
    key | number as u128
}

fn write_part(records: &[Record], entries: &[Entry], path: &str) {
    let mut file = or_exit(File::create(path), path);
    let mut buffer = vec![[0; RECORD_BYTES]; RECORDS_PER_WRITE];
    // SAFETY: `partition` built the entries from these records, so each record number is in bounds.
    let record_of = |entry: Entry| unsafe { records.get_unchecked(entry as u32 as usize) };
    for (write, batch) in entries.chunks(RECORDS_PER_WRITE).enumerate() {
        for (offset, (&entry, target)) in batch.iter().zip(&mut buffer).enumerate() {
            if let Some(&ahead) = entries.get(write * RECORDS_PER_WRITE + offset + PREFETCH_RECORDS) {
                // A record spans up to three cache lines.
                for byte in [0, 64, RECORD_BYTES - 1] {
                    prefetch(&record_of(ahead)[byte]);
                }
            }
            *target = *record_of(entry);
        }
        or_exit(file.write_all(buffer[..batch.len()].as_flattened()), path);
    }
}
