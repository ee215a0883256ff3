//! Tests that totals are exact, and do not depend on how their rows are divided. `python/tests/test_totals.py` compares
//! them with DuckDB.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::trial::{all_functions, finished, of_functions, order, row};
use super::*;
use crate::row::Column;

/// The partials of rows that are combined `task_rows` at a time.
fn partials(totals: &Totals, rows: &[Value<'_>], task_rows: usize) -> Result<Vec<u8>, String> {
    let mut partials = Vec::new();
    let mut table = Table::new(totals.clone(), order);
    for task in rows.chunks(task_rows) {
        table.add_rows(task, &mut partials)?;
        table.flush(&mut partials);
    }
    Ok(partials)
}

/// One function of some cells, which must be the same however they are divided.
fn total(function: Function, cells: &[Value<'_>]) -> Result<Value<'static>, String> {
    let totals = of_functions(&[function]);
    let rows: Vec<_> = cells.iter().map(|cell| row(Value::Null, cell.clone())).collect();
    let result = |task_rows| finished(&totals, &partials(&totals, &rows, task_rows)?);

    let whole = result(rows.len())?;
    for task_rows in 1..rows.len() {
        assert_eq!(format!("{:?}", result(task_rows)?), format!("{whole:?}"), "in tasks of {task_rows} rows");
    }
    Ok(whole[0].fields()[1].1.clone())
}

fn floats(numbers: &[f64]) -> Vec<Value<'static>> {
    numbers.iter().copied().map(Value::Float).collect()
}

fn decimal(digits: &'static str) -> Value<'static> {
    Value::Decimal(digits.into())
}

#[test]
fn sums_neither_wrap_nor_round_twice() {
    use Value::{Float, Int};
    let cases = [
        (floats(&[1e100, 1.0, 1e-100, -1e100, -1.0]), Float(1e-100)),
        (floats(&[f64::MAX, f64::MAX, -f64::MAX]), Float(f64::MAX)),
        (floats(&[f64::MAX, f64::MAX]), Float(f64::INFINITY)),
        (floats(&[5e-324, 1.0, 1e30, 5e-324, -1e30, -1.0]), Float(1e-323)),
        // Only the last cell decides which way the tie is rounded.
        (floats(&[1.0, f64::EPSILON / 2.0, 1e-200]), Float(1.0 + f64::EPSILON)),
        (floats(&[1.0, f64::NEG_INFINITY]), Float(f64::NEG_INFINITY)),
        (vec![Int(i128::MAX), Int(i128::MAX), Int(-i128::MAX)], Int(i128::MAX)),
        (vec![Int(i128::MAX), Int(1)], decimal("170141183460469231731687303715884105728")),
        (vec![Int((1 << 53) + 1), Float(0.5), Int(-(1 << 53))], Float(1.5)),
        (vec![decimal("0.10"), Int(-1), decimal("0.895"), Value::Null], decimal("-0.005")),
        (vec![decimal("0.1"), Float(0.5), Value::Bool(true)], Float(1.6)),
        (vec![Value::Null, Value::Null], Value::Null),
    ];
    for (cells, expected) in cases {
        assert_eq!(total(Function::Sum, &cells), Ok(expected), "{cells:?}");
    }
}

#[test]
fn deviations_suffer_neither_cancellation_nor_overflow() {
    let huge = 2f64.powi(1000);
    let tiny = 2f64.powi(-1000);
    let cases = [([1e15 + 1.0, 1e15 + 2.0, 1e15 + 3.0], 1.0), ([-huge, 0.0, huge], huge), ([-tiny, 0.0, tiny], tiny)];
    for (numbers, expected) in cases {
        assert_eq!(total(Function::Std, &floats(&numbers)), Ok(Value::Float(expected)));
    }
    assert_eq!(total(Function::Std, &floats(&[0.1; 5])), Ok(Value::Float(0.0)));
}

#[test]
fn cells_that_cannot_be_added_are_an_error_wherever_they_meet() {
    let totals = of_functions(&[Function::Sum]);
    let rows = [Value::Duration(1), Value::Int(1)].map(|cell| row(Value::Null, cell));
    assert_eq!(partials(&totals, &rows, 2).unwrap_err(), "in the column 'x', 1 cannot be added");

    let apart = partials(&totals, &rows, 1).unwrap();
    assert!(finished(&totals, &apart).unwrap_err().contains("both durations and numbers"));
}

#[test]
fn a_bucket_drops_repeats_while_it_grows() {
    let mut values = Vec::new();
    for n in 0..3000u32 {
        crate::mem::prefixed::put(&n.to_le_bytes().repeat(50), &mut values);
    }

    let mut bucket = super::distinct::Bucket::default();
    for _ in 0..9 {
        bucket.add(&values).unwrap();
    }
    assert_eq!(bucket.count(), Ok(3000));
}

#[test]
fn decimals_compare_by_their_value() {
    let ascending = ["-10.5", "-9.75", "-0.01", "0", "0.009", "0.01", "2", "10.0"].map(decimal);
    for (m, a) in ascending.iter().enumerate() {
        for (n, b) in ascending.iter().enumerate() {
            assert_eq!(compare_scalars(a, b), Some(m.cmp(&n)), "{a:?} {b:?}");
        }
    }
    assert!(compare_scalars(&decimal("-0.00"), &decimal("0")).unwrap().is_eq());
}

#[test]
fn equal_keys_get_one_number_however_they_arrive() {
    let long_text = [b'a'; 200];
    let mut cells = vec![Value::Null, Value::Date(1), Value::Float(1.5), Value::Int(1 << 70)];
    cells.extend([0, 1, -1, 256, i64::MAX.into()].map(Value::Int));
    cells.extend([0, 1, 7, 8, 15, 16, 127, 128, 200].map(|len| Value::text(&long_text[..len])));

    let mut keys = Keys::new(order);
    let mut numbers_of = |cells: &[Value<'_>]| keys.add(&[&Column::Values(cells.into())], cells.len()).unwrap().0;
    let together = numbers_of(&cells);
    let apart: Vec<_> = cells.chunks(1).flat_map(&mut numbers_of).collect();
    assert_eq!(together, Vec::from_iter(0..cells.len() as u32));
    assert_eq!(apart, together);

    let ones = numbers_of(&[Value::Int(1), Value::Float(1.0), Value::Bool(true), decimal("1.00")]);
    assert_eq!(ones, [ones[0]; 4]);
}

fn rows() -> impl Strategy<Value = Vec<Value<'static>>> {
    let cell = prop_oneof![
        Just(Value::Null),
        (-3..3i128).prop_map(Value::Int),
        any::<i128>().prop_map(Value::Int),
        any::<f64>().prop_map(Value::Float),
        "-?[1-9]{1,3}\\.[0-9]{1,3}".prop_map(|digits| Value::Decimal(digits.into())),
    ];
    vec((0..3i128, cell).prop_map(|(key, cell)| row(Value::Int(key), cell)), 1..30)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn totals_do_not_depend_on_tasks(rows in rows(), task_rows in 1..8usize) {
        // `order` would rank numbers of one type otherwise than those of two.
        let mut totals = all_functions();
        totals.aggregates.retain(|aggregate| !matches!(aggregate.function, Function::Min | Function::Max));

        let result = |task_rows| finished(&totals, &partials(&totals, &rows, task_rows).unwrap()).unwrap();
        prop_assert_eq!(format!("{:?}", result(task_rows)), format!("{:?}", result(rows.len())));
    }

    #[test]
    fn a_sum_of_floats_is_the_nearest_to_the_true_sum(terms in vec((any::<i32>(), 0..90u32), 1..12)) {
        let integers = terms.iter().map(|(digits, shift)| i128::from(*digits) << shift);
        let cells: Vec<_> = integers.clone().map(|n| Value::Float(n as f64)).collect();
        prop_assert_eq!(total(Function::Sum, &cells), Ok(Value::Float(integers.sum::<i128>() as f64)));
    }

    #[test]
    fn damaged_partials_cause_no_panic(rows in rows(), position: prop::sample::Index, byte: u8) {
        let totals = all_functions();
        let mut partials = partials(&totals, &rows, 4).unwrap();
        *position.get_mut(&mut partials) = byte;
        if let Ok(result) = finished(&totals, &partials) {
            prop_assert!(result.len() <= rows.len());
        }
    }
}
