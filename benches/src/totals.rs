//! The hot loop of totals by column: finding the group of each row, and adding its cells.

use std::hint::black_box;

use criterion::{Criterion, Throughput};
use gristmill_engine::row::{Batch, Value};
use gristmill_engine::totals::{Function, Table, trial};

use crate::input::{self, Random};

/// Rows of a batch, as a Dataset reads them.
const BATCH_ROWS: usize = 8192;

pub(crate) fn benches(criterion: &mut Criterion) {
    use Function::*;
    table(criterion, "few keys", 1000, &[Count, Mean, Max]);
    table(criterion, "many keys", 300_000, &[Count, Mean, Max]);
    table(criterion, "deviation", 1000, &[Std]);
}

/// Rows with a random key and a random price.
fn batches(row_count: usize, key_count: u64) -> Vec<Batch> {
    let mut random = Random::new(key_count);
    let mut row = || {
        let key = Value::Int(random.below(key_count).into());
        let price = Value::Float(random.below(10_000) as f64 / 100.0);
        trial::row(key, price)
    };
    let rows: Vec<_> = (0..row_count).map(|_| row()).collect();
    rows.chunks(BATCH_ROWS).map(|rows| Batch::of_rows(rows).expect("each column has one type")).collect()
}

fn table(criterion: &mut Criterion, name: &str, key_count: u64, functions: &[Function]) {
    let row_count = if input::is_tiny() { 100 } else { 1_000_000 };
    let batches = batches(row_count, key_count);
    let combine = || {
        let mut table = Table::new(trial::of_functions(functions), trial::order);
        let mut partials = Vec::new();
        for batch in black_box(&batches) {
            table.add_batch(batch, &mut partials).expect("prices can be added");
        }
        table.flush(&mut partials);
        partials.len()
    };
    assert!(combine() > 0, "{name}: there are no partials");

    let mut group = criterion.benchmark_group("totals");
    group.throughput(Throughput::Elements(row_count as u64));
    group.bench_function(name, |b| b.iter(combine));
}
