//! The package's tests compare these operators with Python and DuckDB. These are the cases that it cannot reach.

use super::{Chain, Operator, Stop};
use crate::row::{Batch, Value};

fn batch_of(lists: &[Vec<i128>], padding: usize) -> Batch {
    let padding = vec![0; padding];
    let row = |items: &Vec<i128>| {
        let items = (b"items".into(), Value::List(items.iter().copied().map(Value::Int).collect()));
        Value::Struct(vec![items, (b"padding".into(), Value::Bytes(padding[..].into()))])
    };
    Batch::of_rows(&Vec::from_iter(lists.iter().map(row))).unwrap()
}

fn explode() -> Operator {
    Operator::Explode { names: vec!["items".into()], keeps_empty: false }
}

fn first_column(batch: &Batch) -> Vec<i128> {
    let number = |cell: Value<'_>| if let Value::Int(n) = cell { n } else { panic!("{cell:?} is no number") };
    batch.cells(0).unwrap().into_iter().map(number).collect()
}

#[test]
fn large_cells_are_repeated_in_pieces() {
    let batch = batch_of(&[(0..30).collect(), Vec::new(), (30..50).collect()], 1 << 20);
    let mut items = Vec::new();
    let mut take = |piece: &Batch| {
        assert!(piece.size() <= 17 << 20);
        items.extend(first_column(piece));
        Ok(())
    };

    Chain::new(vec![explode()], 0).apply(&batch, &mut take).unwrap();
    assert_eq!(items, Vec::from_iter(0..50));
}

#[test]
fn a_sample_has_the_rows_that_python_draws() {
    // r = random.Random("-7 3"); [n for n in range(40) if r.random() < 0.2]
    let sample = Operator::Sample { fraction: 0.2, seed: "-7".into() };
    let mut chain = Chain::new(vec![explode(), sample], 3);
    let mut items = Vec::new();
    for list in [0..25, 25..40] {
        let mut take = |piece: &Batch| {
            items.extend(first_column(piece));
            Ok(())
        };
        chain.apply(&batch_of(&[list.collect()], 0), &mut take).unwrap();
    }
    assert_eq!(items, [0, 1, 4, 10, 11, 16, 30]);
}

#[test]
fn a_declined_batch_is_not_counted() {
    let index = Operator::RowIndex { name: "n".into(), offset: 0, task_rows: vec![2] };
    let mut chain = Chain::new(vec![index, explode()], 0);
    let batch = batch_of(&[vec![1, 2, 3]], 0);
    chain.apply(&batch, &mut |_| Ok(())).unwrap();

    assert!(matches!(chain.apply(&batch, &mut |_| Err(Stop::Declined)), Err(Stop::Declined)));
    assert_eq!(chain.row_counts(), [1, 1]);
    assert!(!chain.is_complete());
}
