//! Keys chosen to collide under the stable hash, which is public and never changes. Whole jobs must still give the
//! right output, with each key in its own part.

use gristmill_engine::app::Format;
use gristmill_engine::mem::hash::stable_hash;

use crate::apps::*;
use crate::naive::{hashed_parts, part_of, records};
use crate::world::{Run, Shape, World};

/// Number of keys of each kind: more than the longest probe that a table accepts.
const KEYS: u64 = 1500;
/// The hash XORs the first word of a key with this constant. If they are equal, the hash is zero for any second word.
const FIRST_WORD: u64 = 0x9E37_79B9_7F4A_7C15;

/// The digits of a number as eight bytes.
fn digits(n: u64) -> [u8; 8] {
    let text = format!("{n:08}");
    text.as_bytes().first_chunk().copied().unwrap_or_default()
}

/// Keys of 16 bytes, all with hash zero.
fn short() -> Vec<Vec<u8>> {
    (0..KEYS).map(|n| [FIRST_WORD.to_le_bytes(), digits(n)].concat()).collect()
}

/// Keys of 32 bytes with equal hashes: the first block always gives zero.
fn long() -> Vec<Vec<u8>> {
    let block = |n| [(FIRST_WORD ^ 32).to_le_bytes(), digits(n)].concat();
    (0..KEYS).map(|n| [block(n), b"the second block".to_vec()].concat()).collect()
}

/// Keys with different hashes that share their top bits, found by brute force.
fn near() -> Vec<Vec<u8>> {
    let keys = (0u64..).map(|n| n.to_string().into_bytes());
    keys.filter(|key| stable_hash(key) >> 54 == 0x155).take(KEYS as usize).collect()
}

/// Two files with lines of the given keys among lines of ordinary keys. Each key occurs several times.
fn text(keys: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let line = |(i, key): (usize, &Vec<u8>)| [key, format!(":{i}\nplain{}:{i}\n", i % 700).as_bytes()].concat();
    let one: Vec<u8> = keys.iter().enumerate().flat_map(line).collect();
    let other = keys.iter().rev().enumerate().flat_map(line).collect();
    // Files that began with these keys would be refused as binary.
    let head = b"plain0:0\n".repeat(100);
    [one, other].map(|lines| [head.clone(), lines].concat()).into()
}

fn check<K: Kind>(name: &str, keys: &[Vec<u8>]) {
    let inputs = text(keys);
    let world = World::of(&inputs);
    for made in [Keys::Within, Keys::Made] {
        let (want, _) = expected(&Listing::<K>::new(made), &records(Format::Lines, &inputs));
        for parts in [1, 7, 100] {
            let want = hashed_parts(parts, want.iter().cloned());
            for run in [Run::PLAIN, Run { threads: 2, ..Run::tight() }] {
                let got = world.run(Listing::<K>::new(made), Shape::parts(parts), run).unwrap();
                assert!(got.parts == want, "{name}, {made:?}, {parts} parts, {run:?}");
                // A table that switched to a secret seed is spilled, because writing a run divides its keys into parts
                // again.
                assert!(got.report.spilled_runs > 0, "{name}: the job did not spill, {run:?}");
            }
        }
    }
}

#[test]
fn hostile_keys_collide() {
    let same = |keys: Vec<Vec<u8>>, bits: u32| {
        keys.iter().all(|k| stable_hash(k) >> (64 - bits) == stable_hash(&keys[0]) >> (64 - bits))
    };
    assert!(same(short(), 64) && same(long(), 64) && same(near(), 10));
    assert!(near().iter().map(|key| part_of(key, 1000)).all(|part| part == 333));
}

#[test]
fn short_keys_with_equal_hashes_are_reduced() {
    check::<Sum>("fold", &short());
    check::<Places>("group", &short());
}

#[test]
fn long_keys_with_equal_hashes_are_reduced() {
    check::<Sum>("fold", &long());
    check::<Tails>("group", &long());
}

#[test]
fn keys_whose_hashes_share_their_top_bits_are_reduced() {
    check::<Joined>("fold", &near());
    check::<Inputs>("group", &near());
}

/// Sorting uses no hash, but all these keys share their first eight bytes.
#[test]
fn keys_that_differ_only_at_their_ends_are_sorted() {
    for keys in [short(), long()] {
        let inputs = text(&keys);
        let world = World::of(&inputs);
        let (want, _) = expected(&Listing::<SortedPlaces>::new(Keys::Within), &records(Format::Lines, &inputs));
        let want: Vec<u8> = want.into_iter().flat_map(|(_, bytes)| bytes).collect();
        for run in [Run::PLAIN, Run::tight()] {
            let got = world.run(Listing::<SortedPlaces>::new(Keys::Within), Shape::parts(40), run).unwrap();
            assert!(got.all() == want, "{run:?}");
        }
    }
}
