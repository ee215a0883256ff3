//! Tests the reported keys with the most values. They must match a simple count in every configuration, and also if the
//! job is divided into tasks.

use std::cmp::Reverse;

use gristmill_engine::app::Format;
use gristmill_engine::job::AppJob;
use gristmill_engine::stats::heavy::{HeavyKey, KEYS_PER_JOB, KEYS_PER_PART};

use crate::apps::*;
use crate::builtin::job;
use crate::naive::{grouped, part_of, records};
use crate::tasks;
use crate::world::{Run, Shape, World};

/// Lines of 200 keys in scrambled order. Four keys have `most` values, the others at most half as many.
fn lines(most: usize) -> Vec<u8> {
    let times = |key: usize| if [7, 30, 31, 33].contains(&key) { most } else { 1 + key * key % (most / 2) };
    let all: Vec<usize> = (0..200).flat_map(|key| std::iter::repeat_n(key, times(key))).collect();
    let line = |n: usize| format!("key {:03}:{n}\n", all[n * 7919 % all.len()]).into_bytes();
    (0..all.len()).flat_map(line).collect()
}

/// The expected keys: all keys with more than one value, heaviest first, at most [`KEYS_PER_PART`] per part.
fn wanted(inputs: &[Vec<u8>], parts: u32) -> Vec<HeavyKey> {
    let pairs = records(Format::Lines, inputs).into_iter().map(|record| (split(record.bytes).0.to_vec(), ()));
    let heavy = |(key, values): (Vec<u8>, Vec<()>)| {
        let part = part_of(&key, parts) as u32;
        HeavyKey { key, values: values.len() as u64, part }
    };
    let mut all: Vec<HeavyKey> = grouped(pairs).into_iter().map(heavy).filter(|heavy| heavy.values > 1).collect();
    // The keys are already in order, and the sort is stable.
    all.sort_by_key(|heavy| (Reverse(heavy.values), heavy.part));
    let mut of_part = vec![0; parts as usize];
    all.retain(|heavy| {
        of_part[heavy.part as usize] += 1;
        of_part[heavy.part as usize] <= KEYS_PER_PART
    });
    all
}

fn check<K: Kind>(keys: Keys, parts: u32, runs: &[Run]) {
    check_of::<K>(&[lines(100), lines(90)], keys, parts, runs, false);
}

fn check_of<K: Kind>(inputs: &[Vec<u8>], keys: Keys, parts: u32, runs: &[Run], spills: bool) {
    let world = World::of(inputs);
    let job = AppJob(Listing::<K>::new(keys));
    let all = wanted(inputs, parts);
    assert_eq!(all.len(), KEYS_PER_PART * parts as usize);
    for run in runs {
        let got = world.run_job(&job, Shape::parts(parts), *run).unwrap().report;
        assert_eq!(got.heaviest, all[..all.len().min(KEYS_PER_JOB)], "{run:?}");
        assert!(!spills || got.spilled_runs > 0, "{run:?}");
        let mut in_tasks = tasks::heaviest(&world, &job, Shape::parts(parts), *run, 3_000);
        in_tasks.sort_by_key(|heavy| (Reverse(heavy.values), heavy.part));
        assert_eq!(in_tasks, all, "in tasks, {run:?}");
    }
}

const RUNS: [Run; 2] = [Run::PLAIN, Run { threads: 4, chunk: 500, ..Run::PLAIN }];

#[test]
fn grouping_jobs_report_their_heaviest_keys() {
    check::<Places>(Keys::Within, 1, &RUNS);
    check::<Places>(Keys::Within, 5, &RUNS);
    check::<Strokes>(Keys::Made, 2, &RUNS);
    check::<Tails>(Keys::Made, 3, &RUNS);
}

#[test]
fn sorting_jobs_report_their_heaviest_keys() {
    check::<SortedPlaces>(Keys::Within, 1, &RUNS);
    check::<SortedTails>(Keys::Made, 1, &RUNS);
}

#[test]
fn a_sort_that_copies_its_records_reports_its_heaviest_keys() {
    // Large enough to be mapped, so that its records stay where they are.
    let world = World::of(&[["aa\n".repeat(30_000), "bb\n".repeat(70_000)].concat()]);
    let report = world.run_job(&*job("sort", &[]), Shape::parts(1), Run::PLAIN).unwrap().report;
    let heaviest: Vec<_> = report.heaviest.iter().map(|heavy| (&heavy.key[..], heavy.values)).collect();
    assert_eq!(heaviest, [(&b"bb"[..], 70_000), (b"aa", 30_000)]);
}

#[test]
fn spilling_jobs_report_their_heaviest_keys() {
    let tight = [Run { threads: 2, chunk: 200, ..Run::tight() }];
    check_of::<LongTails>(&[lines(6)], Keys::Within, 2, &tight, true);
    check_of::<SortedLong>(&[lines(6)], Keys::Within, 1, &tight, true);
}

/// The reducer of a folding job gets one value per key, or one from each map task in a cluster. Such a job has no heavy
/// keys.
#[test]
fn folding_jobs_report_no_heavy_keys() {
    let world = World::of(&[lines(100)]);
    let job = AppJob(Listing::<Sum>::new(Keys::Within));
    for run in RUNS {
        assert_eq!(world.run_job(&job, Shape::parts(2), run).unwrap().report.heaviest, []);
        let in_tasks = tasks::heaviest(&world, &job, Shape::parts(2), run, u64::MAX);
        assert_eq!(in_tasks, [], "one map task");
    }
}
