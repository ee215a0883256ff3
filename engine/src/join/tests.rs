//! Compares the shuffle and the merge with two nested loops.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;

use super::{How, LEFT, Merge, NO_KEY, Pairs, RIGHT, Shuffle, TableBuilder};
use crate::order::{Content, HeldRow, Items, Window};
use crate::row::{Batch, Value};
use crate::runner::packed;
use crate::scratch::{Memory, Scratch};

const ALL: [How; 6] = [How::Inner, How::Left, How::Right, How::Full, How::Semi, How::Anti];
const PARTS: usize = 3;

/// The key of each row of a side. A row is known by its position.
type Side = Vec<Option<u8>>;
type Pair = [Option<usize>; 2];

fn key_of(key: Option<u8>) -> Vec<u8> {
    key.map_or(NO_KEY.into(), |key| vec![1, key])
}

/// The rows with these numbers as a batch, unless the build has none.
fn batch_of(numbers: std::ops::Range<usize>, padding: usize) -> Option<Batch> {
    let padding = vec![0; padding];
    let row = |number: usize| {
        let number = (b"number".into(), Value::Int(number as i128));
        Value::Struct(vec![number, (b"padding".into(), Value::Bytes(padding[..].into()))])
    };
    Batch::of_rows(&Vec::from_iter(numbers.map(row)))
}

fn number_of(HeldRow { lane, block, row }: HeldRow<'_>) -> usize {
    if let Content::Record(record) = block.content(row) {
        return usize::from_le_bytes(*record.first_chunk().unwrap());
    }

    let mut window = Window::default();
    window.push(lane, block, row).unwrap();
    let batch = window.batch().unwrap();
    let Value::Int(number) = batch.cells(0).unwrap()[0] else { panic!("it is no number") };
    number as usize
}

/// Pauses after every few pairs.
#[derive(Default)]
struct Found {
    pairs: Vec<Pair>,
    paused_at: usize,
    schemas: usize,
}

impl Pairs for Found {
    fn add_schema(&mut self, side: usize, schema: &[u8]) -> Result<(), String> {
        assert_eq!(schema, [side as u8]);
        self.schemas += 1;
        Ok(())
    }

    fn note_key(&mut self, _: usize, key: &[u8]) {
        assert_eq!(key[0], 1);
    }

    fn note_match(&mut self) {}

    fn show_key(&self, key: &[u8]) -> Vec<u8> {
        key.into()
    }

    fn add(&mut self, rows: [Option<HeldRow<'_>>; 2]) -> Result<(), String> {
        self.pairs.push(rows.map(|row| row.map(number_of)));
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.pairs.len() >= self.paused_at + 3
    }
}

/// Shuffles a side as records and as batches in turn, five rows at a time.
fn shuffle(how: How, side: usize, keys: &Side, padding: usize, out: &mut Vec<u8>) {
    let mut shuffle = Shuffle::new(how, side, side as u32, PARTS as u32);
    shuffle.push_schema(&[side as u8], out);
    for (start, keys) in (0..).step_by(5).zip(keys.chunks(5)) {
        let numbers = start..start + keys.len();
        if let Some(batch) = batch_of(numbers.clone(), padding).filter(|_| start % 2 == 0) {
            let mut items = Items::default();
            for key in keys {
                items.push(&key_of(*key));
            }
            shuffle.push_batch(&batch, &items, out).unwrap();
            continue;
        }

        for (number, key) in numbers.zip(keys) {
            let record = [&number.to_le_bytes()[..], &vec![0; padding]].concat();
            shuffle.push_record(&key_of(*key), &record, out).unwrap();
        }
    }
    shuffle.finish(out).unwrap();
}

fn joined(how: How, sides: &[Side; 2], right_padding: usize, memory: u64) -> Vec<Pair> {
    let mut mapped = Vec::new();
    shuffle(how, LEFT, &sides[LEFT], 0, &mut mapped);
    shuffle(how, RIGHT, &sides[RIGHT], right_padding, &mut mapped);
    let mut parts = [const { Vec::new() }; PARTS];
    packed::each(&mapped, |key, value| packed::pack(key, value, &mut parts[usize::from(key[0])]));

    let scratch: Arc<dyn Scratch> = Arc::new(Memory::default());
    let mut found = Found::default();
    for part in parts {
        let mut merge = Merge::new(how);
        merge.set_memory(memory);
        merge.set_scratch(&scratch);
        for bytes in part.chunks(50_000) {
            merge.push(bytes, &mut found).unwrap();
        }
        while !merge.resume(&mut found).unwrap() {
            found.paused_at = found.pairs.len();
        }
    }

    assert_eq!(found.schemas, 2 * PARTS);
    found.pairs
}

fn expected(how: How, [lefts, rights]: &[Side; 2]) -> Vec<Pair> {
    let mut pairs = Vec::new();
    for (left, key) in lefts.iter().enumerate() {
        let matches: Vec<_> = (0..rights.len()).filter(|right| key.is_some() && rights[*right] == *key).collect();
        match (how, matches.is_empty()) {
            (How::Left | How::Full | How::Anti, true) | (How::Semi, false) => pairs.push([Some(left), None]),
            (How::Anti, false) => {}
            _ => pairs.extend(matches.into_iter().map(|right| [Some(left), Some(right)])),
        }
    }

    for (right, key) in rights.iter().enumerate() {
        let is_unmatched = key.is_none() || !lefts.contains(key);
        if is_unmatched && matches!(how, How::Right | How::Full) {
            pairs.push([None, Some(right)]);
        }
    }
    sorted(pairs)
}

fn sorted(mut pairs: Vec<Pair>) -> Vec<Pair> {
    pairs.sort_unstable();
    pairs
}

#[test]
fn frequent_keys_spill_and_give_the_pairs_of_a_join_in_memory() {
    // The right rows of the keys 1 and 2 take 6 MB each. Only the key 1 has left rows.
    let sides = [vec![Some(1), Some(3), None, Some(1)], (0..40).map(|n| Some(1 + n % 2)).collect()];
    let pairs = joined(How::Full, &sides, 300_000, 0);
    assert_eq!(pairs, joined(How::Full, &sides, 300_000, u64::MAX));
    assert_eq!(sorted(pairs), expected(How::Full, &sides));
}

fn sides() -> impl Strategy<Value = Side> {
    vec(prop::option::weighted(0.9, 0..12u8), 0..30)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn a_merge_gives_the_pairs_of_nested_loops(left in sides(), right in sides(), how in prop::sample::select(&ALL[..])) {
        let sides = [left, right];
        prop_assert_eq!(sorted(joined(how, &sides, 0, 0)), expected(how, &sides));
    }

    #[test]
    fn a_table_gives_the_rows_of_a_key_in_order(keys in sides(), wanted in prop::option::of(0..12u8)) {
        let mut builder = TableBuilder::default();
        for (number, key) in keys.iter().enumerate() {
            let mut items = Items::default();
            items.push(&key_of(*key));
            match batch_of(number..number + 1, 0) {
                Some(batch) if number % 3 == 0 => builder.push_batch(&batch, &items).unwrap(),
                _ => builder.push_record(&key_of(*key), &number.to_le_bytes()).unwrap(),
            }
        }

        let table = builder.finish().unwrap();
        let matching = (0..keys.len()).filter(|number| wanted.is_some() && keys[*number] == wanted);
        prop_assert!(table.rows_of(&key_of(wanted)).map(number_of).eq(matching));
    }
}
