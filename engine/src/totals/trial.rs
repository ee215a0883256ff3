//! Runs totals in memory, for tests, benches and fuzz targets.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::keys::equal_integer;
use super::{Aggregate, Finished, Function, Merge, Results, Totals};
use crate::app::{Bytes, Emit, Values};
use crate::row::Value;

/// Every function of the column `x`, for each `key`.
pub fn all_functions() -> Totals {
    use Function::*;
    of_functions(&[Count, CountDistinct, Sum, Mean, Std, Min, Max, First, Last, List])
}

/// These functions of the column `x`, for each `key`.
pub fn of_functions(functions: &[Function]) -> Totals {
    let aggregate = |function: &Function| {
        let name = format!("{function:?}");
        Aggregate { name, function: *function, column: Some("x".into()), is_lenient: false }
    };
    Totals { keys: vec!["key".into()], aggregates: functions.iter().map(aggregate).collect(), ..Totals::default() }
}

pub fn row<'v>(key: Value<'v>, x: Value<'v>) -> Value<'v> {
    Value::Struct(vec![(b"key".into(), key), (b"x".into(), x)])
}

/// An [`Order`](super::Order) that knows which values are equal, but sorts only small positive integers as expected.
pub fn order(cell: &Value<'_>, out: &mut Vec<u8>) -> Option<()> {
    match equal_integer(cell) {
        Some(n) => Value::Int(n.into()).encode(out),
        None => cell.encode(out),
    }
    Some(())
}

/// The partials of each key.
#[derive(Default)]
struct Sorted(BTreeMap<Vec<u8>, Vec<Vec<u8>>>);

impl Emit<Bytes> for Sorted {
    fn emit(&mut self, key: &[u8], partial: &[u8]) {
        self.0.entry(key.into()).or_default().push(partial.into());
    }

    fn count(&mut self, _: &'static str, _: u64) {}

    fn bad_record(&mut self, _: &[u8], _: impl Display) {}
}

struct Partials<'p>(&'p [Vec<u8>]);

impl Values<Bytes> for Partials<'_> {
    fn next(&mut self) -> Option<&[u8]> {
        self.0.split_off_first().map(Vec::as_slice)
    }
}

/// The records of one run of [`Merge`]. `None` if the partials are damaged.
fn merged(merge: &Merge, partials: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut sorted = Sorted::default();
    merge.emit(partials, &mut sorted)?;
    Some(sorted.0.iter().map(|(key, partials)| merge.record_of(key, &mut Partials(partials))).collect())
}

/// The rows of the totals with these partials.
///
/// # Errors
/// Fails if the partials are damaged, or if a total cannot be computed.
pub fn finished(totals: &Totals, partials: &[u8]) -> Result<Vec<Value<'static>>, String> {
    const DAMAGED: &str = "damaged";

    let mut counted = Vec::new();
    for record in merged(&Merge::new(totals, order, false), partials).ok_or(DAMAGED)? {
        crate::format::records::write(&record, &mut counted);
    }

    let mut results = Results::new(totals, None);
    for record in merged(&Merge::new(totals, order, true), &counted).ok_or(DAMAGED)? {
        results.push(&record)?;
    }
    match results.finished()? {
        Finished::Batch(batch) => batch.rows().map(|row| Ok(row?.to_static())).collect(),
        Finished::Rows(rows) => Ok(rows.iter().map(Value::to_static).collect()),
    }
}
