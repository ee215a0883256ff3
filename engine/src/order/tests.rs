//! Runs the mapper and the reducer of a sort, and compares their result with the standard library's stable sort.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;

use super::{Block, Items, KeyedWriter, Keying, Piece, Scatter, SortedPart, Ties};
use crate::error::Message;
use crate::format::records;
use crate::row::{Batch, Value};
use crate::runner::{Session, packed};
use crate::scratch::{Memory, Scratch};

/// A key, and the row's number in the input.
type Row = (Vec<u8>, u32);

/// A record is `r`, its number, the length of its padding, that padding, and its key.
#[derive(Clone)]
struct Plain;

impl Keying for Plain {
    fn split(&mut self, record: &[u8], sorted: &mut Vec<u8>, kept: &mut Vec<u8>) -> Result<(), Message> {
        let padding = u32::from_le_bytes(record[5..9].try_into().unwrap()) as usize;
        sorted.extend_from_slice(&record[9 + padding..]);
        kept.extend_from_slice(record);
        Ok(())
    }
}

/// Stores the rows in stretches of `stretch` rows: as records, and as batches of two kinds in turn.
fn stored(rows: &[Row], stretch: usize, padding: usize) -> Vec<u8> {
    let mut out = Vec::new();
    let mut writer = KeyedWriter::default();
    let padded = vec![0xf5; padding];
    for (n, rows) in rows.chunks(stretch).enumerate() {
        let name: &[u8] = if n % 3 == 1 { b"one" } else { b"two" };
        let value_of = |(_, number): &Row| {
            let number = (name.into(), Value::Int((*number).into()));
            Value::Struct(vec![number, (b"padding".into(), Value::Bytes(padded[..].into()))])
        };

        let values: Vec<_> = rows.iter().map(value_of).collect();
        let is_batch = n % 3 > 0;
        if is_batch && let Some(batch) = Batch::of_rows(&values) {
            let mut keys = Items::default();
            rows.iter().for_each(|(key, _)| keys.push(key));
            writer.push(&batch, keys, &mut out).unwrap();
            continue;
        }

        writer.flush(&mut out).unwrap();
        for (key, number) in rows {
            let record = [&b"r"[..], &number.to_le_bytes(), &(padding as u32).to_le_bytes(), &padded, key].concat();
            records::write(&record, &mut out);
        }
    }
    writer.flush(&mut out).unwrap();
    out
}

fn run(mut session: impl Session, input: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for block in input.chunks(50_000) {
        assert_eq!(session.exchange(block, &mut out).unwrap(), block.len());
    }
    while session.finish(&mut out).unwrap().is_none() {}
    out
}

/// Sorts the input into three parts, and returns their records one after the other.
fn sorted(input: &[u8], ties: Ties, memory: u64) -> Vec<u8> {
    let mut scatter = Scatter::new(Plain, 0, 3);
    scatter.set_first_keys(&[vec![1], vec![1; 10]]);
    let mut parts = [const { Vec::new() }; 3];
    packed::each(&run(scatter, input), |key, value| packed::pack(key, value, &mut parts[usize::from(key[0])]));

    let scratch: Arc<dyn Scratch> = Arc::new(Memory::default());
    let sort_part = |part: &Vec<u8>| {
        let mut sorter = SortedPart::new(ties);
        sorter.set_memory(memory);
        sorter.set_scratch(&scratch);
        run(sorter, part)
    };
    parts.iter().flat_map(sort_part).collect()
}

/// The number of each row of a result, and whether it is marked.
fn numbers_in(result: &[u8]) -> Vec<(u32, bool)> {
    let mut found = Vec::new();
    let read = records::read(result, |record| {
        let block = Block::read(record).unwrap();
        let mut numbers = Vec::new();
        for piece in block.pieces(0..block.row_count(), false).unwrap() {
            match piece {
                Piece::Record(record) => numbers.push(u32::from_le_bytes(record[1..5].try_into().unwrap())),
                Piece::Batch(batch) => numbers.extend(batch.cells(0).unwrap().iter().map(|cell| match cell {
                    Value::Int(number) => *number as u32,
                    other => panic!("{other:?} is no number"),
                })),
            }
        }
        found.extend(numbers.into_iter().enumerate().map(|(row, number)| (number, block.marks().contains(&row))));
        Some(())
    });
    read.unwrap();
    found
}

fn expected(rows: &[Row], ties: Ties) -> Vec<(u32, bool)> {
    let mut rows = rows.to_vec();
    rows.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut numbers = Vec::new();
    for group in rows.chunk_by(|(a, _), (b, _)| a == b) {
        let kept = if ties == Ties::First { &group[..1] } else { group };
        numbers.extend(kept.iter().enumerate().map(|(n, (_, number))| (*number, ties == Ties::Mark && n == 0)));
    }
    numbers
}

const ALL_TIES: [Ties; 3] = [Ties::Keep, Ties::Mark, Ties::First];

#[test]
fn merges_of_several_rounds_give_the_blocks_of_a_sort_in_memory() {
    // All keys are in the last part. It takes five runs, and a merge can hold only two of their blocks.
    let rows: Vec<Row> = (0..32).map(|n| (vec![2, (n * 7 % 20) as u8], n)).collect();
    let input = stored(&rows, 3, 600_000);
    for ties in [Ties::Mark, Ties::First] {
        let result = sorted(&input, ties, 0);
        assert_eq!(numbers_in(&result), expected(&rows, ties));
        assert!(result == sorted(&input, ties, u64::MAX), "{ties:?}");
    }
}

/// Stores 5,000 rows of 4 KB, which the writer sorts in two runs. Each batch has `batch_rows` rows.
#[cfg(feature = "parquet")]
fn stored_as_batches(batch_rows: usize) -> (Vec<Row>, Vec<u8>) {
    let rows: Vec<Row> = (0..5000).map(|n| (vec![(n % 3) as u8, (n * 7 % 11) as u8], n)).collect();
    let padding = [0; 4000];
    let value_of = |(_, number): &Row| {
        let number = (b"number".into(), Value::Int((*number).into()));
        Value::Struct(vec![number, (b"padding".into(), Value::Bytes(padding[..].into()))])
    };

    let mut out = Vec::new();
    let mut writer = KeyedWriter::default();
    for rows in rows.chunks(batch_rows) {
        let values: Vec<_> = rows.iter().map(value_of).collect();
        let mut keys = Items::default();
        rows.iter().for_each(|(key, _)| keys.push(key));
        writer.push(&Batch::of_rows(&values).unwrap(), keys, &mut out).unwrap();
    }
    writer.flush(&mut out).unwrap();
    (rows, out)
}

#[test]
#[cfg(feature = "parquet")]
fn blocks_that_are_passed_on_whole_keep_the_order_of_equal_keys() {
    let (rows, input) = stored_as_batches(5000);
    assert!(input == stored_as_batches(7).1, "the blocks depend on the batches");
    assert_eq!(numbers_in(&sorted(&input, Ties::Mark, u64::MAX)), expected(&rows, Ties::Mark));
}

#[test]
#[cfg(feature = "parquet")]
fn the_sample_of_a_sorted_block_has_keys_of_all_ranges() {
    let (_, input) = stored_as_batches(5000);
    let mut first_bytes = std::collections::BTreeSet::new();
    records::read(records::first(&input), |record| {
        assert!(Block::read_keys(record)?.iter().all(|key| key[0] == 0));
        first_bytes.extend(Block::read_sample(record)?.iter().map(|key| key[0]));
        Some(())
    });
    assert_eq!(first_bytes, [0, 1, 2].into());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn rows_and_records_are_sorted_stably(
        keys in vec((0..12usize, vec(0..3u8, 0..3)), 0..400),
        stretch in 1..150usize,
        ties in prop::sample::select(&ALL_TIES[..]),
    ) {
        let key_of = |(ones, end): (usize, Vec<u8>)| [vec![1; ones], end].concat();
        let rows: Vec<Row> = keys.into_iter().map(key_of).zip(0..).collect();
        let result = sorted(&stored(&rows, stretch, 2), ties, 0);
        prop_assert_eq!(numbers_in(&result), expected(&rows, ties));
    }

    #[test]
    fn a_damaged_block_is_refused_or_has_all_its_rows(position in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let rows: Vec<Row> = (0..9).map(|n| (vec![n as u8 % 2 + 2], n)).collect();
        let mut record = Vec::new();
        records::read(&sorted(&stored(&rows, 2, 0), Ties::Mark, 0), |block| {
            record = block.to_vec();
            Some(())
        });

        // Only the start has the block's own structure.
        record[position.index(100)] = byte;
        if let Ok(block) = Block::read(&record) {
            let rows_in = |piece: &Piece<'_>| if let Piece::Batch(batch) = piece { batch.len() } else { 1 };
            let pieces = block.pieces(0..block.row_count(), true).unwrap();
            prop_assert_eq!(pieces.iter().map(rows_in).sum::<usize>(), block.row_count());
        }
    }
}

/// Stores the numbers from 0 on, in stretches of so many rows with so much padding: as batches and as records in turn.
#[cfg(feature = "parquet")]
fn numbered(stretches: &[(usize, usize)]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut numbers = 0..;
    for (n, (rows, padding)) in stretches.iter().enumerate() {
        let padding = vec![0xf5; *padding];
        if n % 2 == 1 {
            for number in numbers.by_ref().take(*rows) {
                records::write(&[&b"r"[..], &u32::to_le_bytes(number), &padding].concat(), &mut out);
            }
            continue;
        }

        let row = |number: u32| {
            let padding = (b"padding".into(), Value::Bytes(padding[..].into()));
            Value::Struct(vec![(b"n".into(), Value::Int(number.into())), padding])
        };
        let values: Vec<_> = std::iter::once(0).chain(numbers.by_ref().take(*rows)).map(row).collect();
        let batch = Batch::of_rows(&values).unwrap().slice(1, *rows);
        super::even::write_blocks(&batch, &mut Vec::new(), &mut out).unwrap();
    }
    out
}

/// The numbers in each of so many even parts, and how many batches without rows all have.
#[cfg(feature = "parquet")]
fn even_parts(dataset: &[u8], parts: u32) -> (Vec<Vec<u32>>, usize) {
    let shares = crate::runner::shares::Shares { total: dataset.len() as u64, tasks: parts.into() };
    let mut empty_batches = 0;
    let numbers_of = |task: u32| {
        let bytes = shares.read_by(task.into());
        let read = records::FORMAT.cut(dataset, bytes.start as usize, bytes.end as usize);
        let mut part = super::even::Part::new(task, parts);
        part.set_position(read.start as u64, shares.total);

        let mut numbers = Vec::new();
        records::read(&run(part, &dataset[read]), |record| {
            if Batch::is_stored(record) {
                empty_batches += 1;
            } else if Block::is_stored(record) {
                for cell in Block::read(record).ok()?.whole_batch()?.cells(0).ok()? {
                    let Value::Int(number) = cell else { return None };
                    numbers.push(number as u32);
                }
            } else {
                numbers.push(u32::from_le_bytes(*record[1..].first_chunk()?));
            }
            Some(())
        })
        .unwrap();
        numbers
    };

    let numbers = (0..parts).map(numbers_of).collect();
    (numbers, empty_batches)
}

#[cfg(feature = "parquet")]
proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn even_parts_have_each_row_once_and_in_order(
        stretches in vec(prop_oneof![(0..4usize, 0..9usize), (0..3000usize, 0..600usize), (0..3usize, 0..1_500_000usize)], 0..7),
        parts in 2..12u32,
    ) {
        let dataset = numbered(&stretches);
        let (numbers, empty_batches) = even_parts(&dataset, parts);
        let rows: usize = stretches.iter().map(|(rows, _)| rows).sum();
        prop_assert_eq!(numbers.concat(), Vec::from_iter(0..rows as u32));
        prop_assert_eq!(empty_batches, stretches.iter().step_by(2).filter(|(rows, _)| *rows == 0).count());

        if dataset.len() < 2 << 20 {
            let even = rows / parts as usize;
            prop_assert!(numbers.iter().all(|part| part.len().abs_diff(even) <= 1));
        }
    }
}
