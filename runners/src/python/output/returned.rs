//! Parses a table that an interpreter sends. `_task/received.py` writes it.
//!
//! A column that is still one of a held batch travels as its number. The frame has the count of such columns, then four
//! numbers for each: its position, the held batch, the column in that batch, and its first row there. All have 32 bits.
//! A stream of Arrow follows, with a placeholder at these positions.

use gristmill_engine::row::Batch;

const INVALID: &str = "its table is invalid";

/// `held` looks up a held batch by its number.
pub(crate) fn read<'h>(frame: &[u8], held: impl Fn(u64) -> Option<&'h Batch>) -> Result<Batch, String> {
    let (count, mut rest) = frame.split_first_chunk().ok_or(INVALID)?;
    let mut entries = Vec::new();
    for _ in 0..u32::from_le_bytes(*count) {
        let mut entry = [0; 4];
        for number in &mut entry {
            let (bytes, later) = rest.split_first_chunk().ok_or(INVALID)?;
            *number = u32::from_le_bytes(*bytes) as usize;
            rest = later;
        }
        entries.push(entry);
    }

    let batch = Batch::read_arrow(rest)?;
    let mut columns = Vec::new();
    for [position, number, column, start] in entries {
        let source = held(number as u64).ok_or(INVALID)?;
        let alone = Batch::of_columns(source.len(), &[("", source, column)])?;
        columns.push((position, alone.slice(start, batch.len()), 0));
    }
    batch.with_columns_replaced(&columns)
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
    fn read_with(entry: [u32; 4]) -> Result<Batch, String> {
        let source = batch(b"old", &[1, 2, 3]);
        let mut frame: Vec<_> = [1].iter().chain(&entry).flat_map(|n| n.to_le_bytes()).collect();
        batch(b"new", &[0, 0]).write_arrow(&mut frame).unwrap();
        read(&frame, |number| (number == 7).then_some(&source))
    }

    #[test]
    fn a_held_column_gets_the_name_of_its_placeholder() {
        let result = read_with([0, 7, 0, 1]).unwrap();
        assert_eq!(result.names(), ["new"]);
        assert_eq!(result.cells(0).unwrap(), [Value::Int(2), Value::Int(3)]);
    }

    #[test]
    fn numbers_out_of_range_are_errors() {
        for entry in [[1, 7, 0, 0], [0, 8, 0, 0], [0, 7, 1, 0], [0, 7, 0, 2], [0, 7, 0, u32::MAX]] {
            assert!(read_with(entry).is_err(), "{entry:?}");
        }
    }
}
