//! The reduce phase, from tables and sort buffers to output: gathering keys, sorting them, reducing. Tables and buffers
//! are filled before the time is measured.

use std::hint::black_box;

use criterion::{Criterion, Throughput};
use gristmill_engine::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use gristmill_engine::apps::WordCount;
use gristmill_engine::bench::{Logged, Tables};
use gristmill_engine::exec::Exec;
use gristmill_engine::mem::isa::Isa;

use crate::input;
use crate::map::{CountLines, WordLines};

pub(crate) fn benches(criterion: &mut Criterion) {
    let text = input::text(input::size());
    let urls = input::urls(input::size());
    tables(criterion, "words", &WordCount::default(), &text);
    tables(criterion, "long keys", &CountLines, &urls);
    tables(criterion, "lists", &WordLines, &text);
    logs(criterion, "records", &SortRecords, Format::Fixed(input::RECORD), &input::records(input::size()));
    logs(criterion, "lines", &SortLines, Format::Lines, &urls);
}

/// Runs everything on the calling thread, to measure a single core.
struct SingleThread;

impl Exec for SingleThread {
    fn threads(&self) -> usize {
        1
    }
    fn run(&self, n: usize, slice: &(dyn Fn(usize) + Sync)) {
        for index in 0..n {
            slice(index);
        }
    }
}

const PARTS: usize = 4;

/// Measures how two tables are reduced. Each has half of the text, as after a map phase with two threads.
fn tables<A: App>(criterion: &mut Criterion, name: &str, app: &A, text: &[u8]) {
    let last_newline = text[..text.len() / 2].iter().rposition(|b| *b == b'\n');
    let half = last_newline.map_or(0, |newline| newline + 1);
    let (first, second) = text.split_at(half);
    let tables = Tables::map(app, &[first, second], Isa::best());
    assert!(tables.reduce(app, &SingleThread, PARTS) > 0, "{name}: the tables are empty");

    let mut group = criterion.benchmark_group("reduce");
    group.throughput(Throughput::Elements(tables.found()));
    group.bench_function(name, |b| b.iter(|| black_box(&tables).reduce(app, &SingleThread, PARTS)));
}

/// Sorts records of a fixed length by the key at their start.
pub(crate) struct SortRecords;

impl App for SortRecords {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Sort;

    #[inline]
    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for record in chunk.records() {
            out.emit(&record[..input::RECORD_KEY], record);
        }
    }
    fn reduce<V: Values<Bytes>>(&self, _: &[u8], values: &mut V, out: &mut Output<'_>) {
        while let Some(record) = values.next() {
            out.put(record);
            out.end();
        }
    }
}

/// Sorts whole lines.
struct SortLines;

impl App for SortLines {
    type Value = ();
    const SHUFFLE: Shuffle = Shuffle::Sort;

    #[inline]
    fn map<E: Emit<()>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        for line in chunk.records() {
            out.emit(line, ());
        }
    }
    fn reduce<V: Values<()>>(&self, line: &[u8], values: &mut V, out: &mut Output<'_>) {
        for () in values.iter() {
            out.line(line);
        }
    }
}

fn logs<A: App>(criterion: &mut Criterion, name: &str, app: &A, format: Format, bytes: &[u8]) {
    let logged = Logged::map(app, format, bytes);
    // Sorting neither adds nor loses a byte.
    assert_eq!(logged.reduce(app, &SingleThread), bytes.len() as u64, "{name}");

    let mut group = criterion.benchmark_group("sort");
    group.throughput(Throughput::Elements(logged.found()));
    group.bench_function(name, |b| b.iter(|| black_box(&logged).reduce(app, &SingleThread)));
}
