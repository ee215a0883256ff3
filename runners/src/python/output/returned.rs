//! Parses a table that an interpreter sends. `_task/received.py` writes it.
//!
//! A column that is still one of held batches travels as numbers of 32 bits. The frame begins with the count of such
//! columns. Each has its position in the table, its index in these batches, and the count of its spans. A span is a
//! held batch, a first row, and a number of rows. A stream of Arrow follows, with placeholders for these columns.

use gristmill_engine::row::Batch;

const INVALID: &str = "its table is invalid";

fn next_number(rest: &mut &[u8]) -> Result<usize, &'static str> {
    let (bytes, later) = rest.split_first_chunk().ok_or(INVALID)?;
    *rest = later;
    Ok(u32::from_le_bytes(*bytes) as usize)
}

/// `held` looks up a held batch by its number.
pub(crate) fn read<'h>(mut rest: &[u8], held: impl Fn(u64) -> Option<&'h Batch>) -> Result<Batch, String> {
    let mut columns = Vec::new();
    for _ in 0..next_number(&mut rest)? {
        let position = next_number(&mut rest)?;
        let index = next_number(&mut rest)?;

        let mut spans = Vec::new();
        for _ in 0..next_number(&mut rest)? {
            let source = held(next_number(&mut rest)? as u64).ok_or(INVALID)?;
            let start = next_number(&mut rest)?;
            let len = next_number(&mut rest)?;
            let column = Batch::of_columns(source.len(), &[("", source, index)])?;
            spans.push(column.slice(start, len));
        }

        let column = match &spans[..] {
            [only] => only.clone(),
            _ => Batch::concatenated(&spans).ok_or(INVALID)?,
        };
        columns.push((position, column));
    }
    Batch::read_arrow(rest)?.with_columns_replaced(&columns)
}

#[cfg(test)]
mod tests {
    use gristmill_engine::row::Value;

    use super::*;

    fn batch(name: &'static [u8], cells: &[i128]) -> Batch {
        let rows = cells.iter().map(|n| Value::Struct(vec![(name.into(), Value::Int(*n))]));
        Batch::of_rows(&rows.collect::<Vec<_>>()).unwrap()
    }

    /// Reads a table of two rows whose only column is replaced as `entry` says. Batch 7 is held.
    fn read_with(entry: &[u32]) -> Result<Batch, String> {
        let source = batch(b"old", &[1, 2, 3]);
        let mut frame: Vec<_> = [1].iter().chain(entry).flat_map(|n| n.to_le_bytes()).collect();
        batch(b"new", &[0, 0]).write_arrow(&mut frame).unwrap();
        read(&frame, |number| (number == 7).then_some(&source))
    }

    #[test]
    fn a_held_column_joins_its_spans_under_the_name_of_its_placeholder() {
        let result = read_with(&[0, 0, 2, 7, 2, 1, 7, 0, 1]).unwrap();
        assert_eq!(result.names(), ["new"]);
        assert_eq!(result.cells(0).unwrap(), [Value::Int(3), Value::Int(1)]);
    }

    #[test]
    fn numbers_out_of_range_are_errors() {
        let valid = [0, 0, 1, 7, 1, 2];
        assert!(read_with(&valid).is_ok());
        for (index, number) in [(0, 1), (1, 1), (2, 0), (2, u32::MAX), (3, 8), (4, 2), (4, u32::MAX), (5, 1)] {
            let mut entry = valid;
            entry[index] = number;
            assert!(read_with(&entry).is_err(), "{entry:?}");
        }
    }
}
