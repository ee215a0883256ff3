//! Test app that computes totals by column, as a Dataset's `agg` does. Each chunk is combined on its own.

use std::collections::BTreeMap;

use gristmill_engine::app::{App, Bytes, Chunk, Emit, Output, Shuffle, Values};
use gristmill_engine::registry::Entry;
use gristmill_engine::row::Value;
use gristmill_engine::totals::{Aggregate, Finished, Function, Merge, Results, Table, Totals};

use super::lines;
use crate::harness::{Expected, Order, Test};

/// Compute totals of the lengths of the lines that begin with each word
#[derive(Clone, clap::Args)]
struct Lengths {}

fn totals() -> Totals {
    let aggregate = |function| Aggregate {
        name: format!("{function:?}"),
        function,
        column: Some("length".into()),
        is_lenient: false,
    };
    let aggregates = [Function::Sum, Function::Max, Function::First, Function::Last].map(aggregate);
    Totals { keys: vec!["word".into()], aggregates: aggregates.into(), ..Totals::default() }
}

fn order(cell: &Value<'_>, out: &mut Vec<u8>) -> Option<()> {
    let Value::Text(word) = cell else { return None };
    out.extend_from_slice(word);
    out.push(0);
    Some(())
}

fn merge() -> Merge {
    let is_last = true;
    Merge::new(&totals(), order, is_last)
}

fn row_of(line: &[u8]) -> Value<'_> {
    let word = line.split(|byte| *byte == b' ').next().unwrap_or_default();
    Value::Struct(vec![(b"word".into(), Value::text(word)), (b"length".into(), Value::Int(line.len() as i128))])
}

fn line_of(row: &Value<'_>) -> String {
    let texts = row.fields().iter().map(|(_, cell)| match cell {
        Value::Text(word) => String::from_utf8_lossy(word).into_owned(),
        Value::Int(n) => n.to_string(),
        other => panic!("no total is {other:?}"),
    });
    let texts: Vec<_> = texts.collect();
    format!("{}\t{}", texts[0], texts[1..].join(" "))
}

impl App for Lengths {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Sort;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        let rows: Vec<_> = chunk.records().filter(|line| !line.is_empty()).map(row_of).collect();
        let mut partials = Vec::new();
        let mut table = Table::new(totals(), order);
        table.add_rows(&rows, &mut partials).expect("lengths can be added");
        table.flush(&mut partials);
        merge().emit(&partials, out).expect("the partials are whole");
    }

    fn reduce<V: Values<Bytes>>(&self, key: &[u8], partials: &mut V, out: &mut Output<'_>) {
        let mut results = Results::new(&totals(), None);
        results.push(&merge().record_of(key, partials)).expect("the totals can be computed");
        let line = match results.finished().expect("the row is whole") {
            Finished::Batch(batch) => batch.rows().flatten().map(|row| line_of(&row)).collect(),
            Finished::Rows(rows) => line_of(&rows[0]),
        };
        out.line(line.as_bytes());
    }
}

pub(crate) fn test() -> Test {
    Test::new(Entry::new::<Lengths>("totals")).reference(|files| {
        let mut lengths = BTreeMap::<&str, Vec<usize>>::new();
        for line in lines(files).filter(|line| !line.is_empty()) {
            let word = line.split(' ').next().unwrap_or_default();
            lengths.entry(word).or_default().push(line.len());
        }

        let line_of = |(word, lengths): (&str, Vec<usize>)| {
            let sum: usize = lengths.iter().sum();
            let max = lengths.iter().max().expect("each word has a line");
            format!("{word}\t{sum} {max} {} {}", lengths[0], lengths[lengths.len() - 1])
        };
        Expected { order: Order::Whole, ..lengths.into_iter().map(line_of).collect() }
    })
}
