//! Fuzzes the decoder of runs and segments with arbitrary bytes, arbitrary blocks with valid checksums, corrupted
//! writer output, and merges of several segments.
//!
//! Input: a byte that selects the case, then the input of that case.

use gristmill_engine::fuzz::{self, Block};
use gristmill_engine::spill::merge::Merge;
use gristmill_engine::spill::segment::{Error, Fault, Reader, Summary, Writer};

use crate::bytes::Bytes;
use crate::memory::largest_while;

/// Largest allocation of a reader for any input, in bytes: twice a block of ordinary size.
const BASE_ALLOCATION: usize = 256 << 10;
/// Memory allowed per stored byte. One LZ4 byte can expand to 255 bytes, and buffers grow to twice the needed size.
const EXPANSION: usize = 2 * 255;

/// Reads, writes and damages segments.
pub fn run(data: &[u8]) {
    let mut data = Bytes(data);
    match data.byte() % 4 {
        0 => foreign(data),
        1 => sealed(data),
        2 => damaged(data),
        _ => merged(data),
    }
}

type Record = (Vec<u8>, Vec<u8>);

/// The records up to the end or the first error. Memory must be bounded by the length of the segment.
fn read(src: &[u8], offset: u64, len: u64) -> (Vec<Record>, Result<Summary, Error>) {
    let scan = |visit: &mut dyn FnMut(&[u8], &[u8])| {
        let mut reader = Reader::open(src, offset, len, "fuzz")?;
        while reader.next()? {
            visit(reader.key(), reader.value());
        }
        Ok(reader.summary())
    };

    let mut count = 0;
    let mut count_record = |_: &[u8], _: &[u8]| count += 1;
    let largest = largest_while(|| drop(scan(&mut count_record)));
    assert!(
        largest <= BASE_ALLOCATION + EXPANSION * src.len(),
        "one allocation of {largest} bytes for {} bytes of input",
        src.len()
    );

    let mut records = Vec::new();
    let end = scan(&mut |key, value| records.push((key.to_vec(), value.to_vec())));
    assert_eq!(records.len(), count, "a second read returns different records");
    assert!(records.is_sorted_by(|(key, _), (next_key, _)| key <= next_key), "the keys are unsorted");
    if let Ok(summary) = &end {
        assert_eq!(*summary, summary_of(&records, summary.bytes), "the totals do not match the records");
    }
    (records, end)
}

fn summary_of(records: &[Record], bytes: u64) -> Summary {
    let [records, keys, raw_bytes] = totals(records);
    Summary { records, keys, raw_bytes, bytes }
}

/// Number of records, number of different keys, and bytes of keys and values.
fn totals(records: &[Record]) -> [u64; 3] {
    let keys = records.chunk_by(|(key, _), (next_key, _)| key == next_key).count();
    let bytes: usize = records.iter().map(|(key, value)| key.len() + value.len()).sum();
    [records.len() as u64, keys as u64, bytes as u64]
}

fn write(records: &[Record], file: Vec<u8>) -> (Vec<u8>, Summary) {
    let mut writer = Writer::new(file);
    for (key, value) in records {
        writer.push(key, value).expect("writing to a vector cannot fail");
    }
    writer.finish().expect("writing to a vector cannot fail")
}

/// Reads arbitrary bytes, as a whole and within some range, and as the records of a map in a merged segment.
fn foreign(mut data: Bytes<'_>) {
    let offset = data.number() as u64;
    let len = data.number() as u64;
    let _ = read(data.0, 0, data.0.len() as u64);
    let _ = read(data.0, offset, len);

    let record = (vec![0; 4], data.0.to_vec());
    let (mut merged, _) = write(&[record], Vec::new());
    merged.extend_from_slice(b"GRISTMRG");
    assert!(fuzz::merged_values(&merged).is_none_or(|len| len <= data.0.len()));
}

/// Reads arbitrary blocks with valid checksums. If only the totals are wrong, the segment must be accepted once they
/// are corrected, and its records must survive a write and read round trip.
fn sealed(mut data: Bytes<'_>) {
    let mut blocks = Vec::new();
    while !data.is_empty() && blocks.len() < 8 {
        let flags = data.byte();
        let raw_len = data.number();
        let len = data.number();
        let compressed = flags & 1 != 0;
        let records = u32::from(flags >> 1);
        blocks.push(Block { raw_len, compressed, records, stored: data.take(len) });
    }

    let read_as = |totals| {
        let bytes = fuzz::segment_of(&blocks, totals);
        read(&bytes, 0, bytes.len() as u64)
    };
    let (records, end) = read_as([u64::MAX; 3]);
    if !matches!(end, Err(Error::Damaged { fault: Fault::Total { .. }, .. }) | Ok(_)) {
        return;
    }

    let (again, end) = read_as(totals(&records));
    end.expect("a segment with the right totals is valid");
    assert_eq!(again, records);

    let (bytes, summary) = write(&records, Vec::new());
    let (again, end) = read(&bytes, 0, bytes.len() as u64);
    assert_eq!((again, end.ok()), (records, Some(summary)));
}

/// Sorted records. The input has the lengths of each key and value, how often the value is repeated, and their bytes.
fn records(data: &mut Bytes<'_>) -> Vec<Record> {
    let mut records = Vec::new();
    while !data.is_empty() && records.len() < 200 {
        let key_len = usize::from(data.byte() % 40);
        let value_len = usize::from(data.byte() % 40);
        let times = data.byte();
        // Sometimes as long as a block, so that several blocks are written.
        let times = if times > 250 { 3000 } else { usize::from(times % 4) };

        let key = data.take(key_len).to_vec();
        let value = data.take(value_len).repeat(times);
        records.push((key, value));
    }

    records.sort_by(|(key, _), (other_key, _)| key.cmp(other_key));
    records
}

/// An intact segment must round-trip. A corrupted or truncated segment must be rejected, and the records read before
/// the error must match the written ones.
fn damaged(mut data: Bytes<'_>) {
    let change_count = data.byte() % 4;
    let changes: Vec<_> = (0..change_count).map(|_| (data.number(), data.byte())).collect();
    let cut = data.number();
    let records = records(&mut data);

    let (intact, summary) = write(&records, Vec::new());
    let (read_back, end) = read(&intact, 0, intact.len() as u64);
    assert_eq!((read_back, end.ok()), (records.clone(), Some(summary)));

    let mut bytes = intact.clone();
    for (offset, mask) in changes {
        let offset = offset % bytes.len();
        bytes[offset] ^= mask;
    }

    let cut_bytes = cut % intact.len().min(64);
    bytes.truncate(intact.len() - cut_bytes);
    let (read_back, end) = read(&bytes, 0, bytes.len() as u64);
    assert!(records.starts_with(&read_back), "records before the error differ from the written ones");
    assert_eq!(end.is_ok(), bytes == intact, "{end:?}");
}

/// Merges segments that lie side by side in one file, as in a run. The result must be a stable sort of all records.
fn merged(mut data: Bytes<'_>) {
    let padding_len = usize::from(data.byte());
    let mut file = vec![7; padding_len];
    let mut ranges = Vec::new();
    let mut expected = Vec::new();
    let segment_count = 1 + data.byte() % 5;
    for _ in 0..segment_count {
        let len = data.number();
        let records = records(&mut Bytes(data.take(len)));
        let offset = file.len() as u64;
        let (longer, summary) = write(&records, file);
        file = longer;
        ranges.push((offset, summary.bytes));
        expected.extend(records);
    }

    let open =
        |&(offset, len): &(u64, u64)| Reader::open(&file[..], offset, len, "fuzz").expect("the segment is intact");
    let mut merge = Merge::new(ranges.iter().map(open).collect()).expect("the segment is intact");
    expected.sort_by(|(key, _), (other_key, _)| key.cmp(other_key));
    for (key, value) in &expected {
        assert!(merge.advance().expect("the segment is intact"), "the merge lacks a record");
        assert_eq!((merge.key(), merge.value()), (&key[..], &value[..]));
    }
    assert!(!merge.advance().expect("the segment is intact"), "the merge returns more records than it was given");
}
