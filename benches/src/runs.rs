//! Sorted runs: writing and reading segments, merging many of them. Keys come from generated text and URLs, and values
//! are counters of 8 bytes.

use std::hint::black_box;

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput};
use gristmill_engine::spill::merge::Merge;
use gristmill_engine::spill::segment::{Reader, Writer};

use crate::input;

pub(crate) fn benches(criterion: &mut Criterion) {
    let text = input::text(input::size());
    let urls = input::urls(input::size());
    let words = sorted(input::words(&text));
    let long_keys = sorted(input::lines(&urls));
    write_and_read(criterion, "words", &words);
    write_and_read(criterion, "long keys", &long_keys);
    merge(criterion, &words);
}

fn sorted(mut keys: Vec<&[u8]>) -> Vec<&[u8]> {
    keys.sort_unstable();
    keys
}

/// A segment of the keys, each with a counter as its value.
fn write(buffer: Vec<u8>, keys: &[&[u8]]) -> Vec<u8> {
    let mut writer = Writer::new(buffer);
    for key in keys {
        writer.push(key, &1u64.to_le_bytes()).expect("writing to memory cannot fail");
    }
    let (segment, _) = writer.finish().expect("writing to memory cannot fail");
    segment
}

fn open(segment: &[u8]) -> Reader<&[u8]> {
    Reader::open(segment, 0, segment.len() as u64, "a bench").expect("the segment was just written")
}

/// Bytes of keys and values.
fn raw_bytes(keys: &[&[u8]]) -> u64 {
    keys.iter().map(|key| key.len() as u64 + 8).sum()
}

fn write_and_read(criterion: &mut Criterion, name: &str, keys: &[&[u8]]) {
    let segment = write(Vec::new(), keys);
    let mut writing = criterion.benchmark_group("run_write");
    writing.throughput(Throughput::Bytes(raw_bytes(keys)));
    writing.bench_function(name, |b| {
        let new_buffer = || Vec::with_capacity(segment.len());
        b.iter_batched(new_buffer, |buffer| write(buffer, black_box(keys)), BatchSize::LargeInput);
    });
    writing.finish();

    let mut reading = criterion.benchmark_group("run_read");
    reading.throughput(Throughput::Bytes(raw_bytes(keys)));
    reading.bench_function(name, |b| {
        b.iter(|| {
            let mut reader = open(black_box(&segment));
            let mut bytes = 0;
            while reader.next().expect("the segment was just written") {
                bytes += reader.key().len() + reader.value().len();
            }
            bytes
        });
    });
}

fn merge(criterion: &mut Criterion, keys: &[&[u8]]) {
    let mut group = criterion.benchmark_group("merge");
    group.throughput(Throughput::Elements(keys.len() as u64));
    for fan_in in [2, 16, 256] {
        // Keys are distributed at random, so each segment covers the whole range.
        let mut random = input::Random::new(fan_in);
        let mut segment_keys = vec![Vec::new(); fan_in as usize];
        for key in keys {
            let segment = random.below(fan_in) as usize;
            segment_keys[segment].push(*key);
        }

        let segments: Vec<Vec<u8>> = segment_keys.iter().map(|keys| write(Vec::new(), keys)).collect();
        group.bench_function(BenchmarkId::from_parameter(fan_in), |b| {
            b.iter(|| {
                let readers = black_box(&segments).iter().map(|segment| open(segment)).collect();
                let mut merge = Merge::new(readers).expect("the segments were just written");
                let mut bytes = 0;
                while merge.advance().expect("the segments were just written") {
                    bytes += merge.key().len() + merge.value().len();
                }
                bytes
            });
        });
    }
}
