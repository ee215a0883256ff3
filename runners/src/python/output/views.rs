//! Parses a view: a selection of a batch's rows and columns, plus the columns that functions have added.
//! `_task/views.py` writes it.
//!
//! ```text
//! view:    (rows, number of columns, source, numbers of its rows) | (name, column)* | perhaps a list with a key for each row
//! source:  the number of a batch that is held, a stream of Arrow, or None
//! column:  its number in the source, a list of cells, a marshalled list of objects, texts with NULs between them,
//!          or (kind, bytes, levels, missing rows) for `Batch::of_numbers`
//! ```
//!
//! Each part is in marshal's format. Row numbers and list lengths are packed into `bytes`, with 32 bits for each.

use gristmill_engine::error::Message;
use gristmill_engine::row::{Batch, Cells, Level, Value};

use crate::python::codec::marshal::{Reader, mark};
use crate::python::codec::{objects, tags};

const INVALID: &str = "its view of a batch is invalid";
const UNREADABLE: &str = "its function failed on a Parquet row whose other columns cannot be read";

pub(crate) struct View<'v> {
    /// The view's rows, with only the columns that come from the source.
    kept: Batch,
    columns: Vec<(&'v str, Column<'v>)>,
    /// The key of each row in marshal's format, if the interpreter has chosen them.
    pub(super) keys: Option<Vec<&'v [u8]>>,
}

enum Column<'v> {
    /// The index of a column in `kept`.
    Kept(usize),
    /// A batch of one column.
    New(Batch),
    /// Cells without a common type.
    Mixed(Vec<Value<'v>>),
}

fn count(value: &Value<'_>) -> Option<usize> {
    if let Value::Int(n) = value { usize::try_from(*n).ok() } else { None }
}

fn numbers(value: &Value<'_>) -> Option<Vec<u32>> {
    let Value::Bytes(bytes) = value else { return None };
    let (words, _) = bytes.as_chunks();
    Some(words.iter().map(|word| u32::from_ne_bytes(*word)).collect())
}

fn of_numbers(rows: usize, parts: &[Value<'_>]) -> Option<Batch> {
    let [Value::Text(kind), Value::Bytes(bytes), Value::List(levels), missing] = parts else { return None };
    let level = |value| count(value).map(Level::Fixed).or_else(|| numbers(value).map(Level::Lengths));
    let levels = levels.iter().map(level).collect::<Option<Vec<_>>>()?;
    let kind = str::from_utf8(kind).ok()?;
    let missing_rows = numbers(missing)?;
    Batch::of_numbers(rows, kind, bytes, &levels, &missing_rows).ok()
}

fn of_texts(rows: usize, joined: &[u8]) -> Option<Batch> {
    let mut texts = Vec::with_capacity(rows.min(joined.len() + 1));
    let mut start = 0;
    for end in memchr::memchr_iter(0, joined) {
        texts.push(Some(&joined[start..end]));
        start = end + 1;
    }
    texts.push(Some(&joined[start..]));
    Batch::of_cells(&[b""], &[Cells::Texts(texts)], rows)
}

impl<'v> View<'v> {
    /// Parses a view. `held` looks up a held batch by its number.
    pub(crate) fn read<'h>(bytes: &'v [u8], held: impl Fn(u64) -> Option<&'h Batch>) -> Result<Self, &'static str> {
        let mut reason = INVALID;
        Self::parse(Reader(bytes), held, &mut reason).ok_or(reason)
    }

    fn parse<'h>(
        mut reader: Reader<'v>,
        held: impl Fn(u64) -> Option<&'h Batch>,
        reason: &mut &'static str,
    ) -> Option<Self> {
        let Value::Tuple(head) = tags::read_value(&mut reader)? else { return None };
        let [rows, width, source, chosen] = &head[..] else { return None };
        let source = match source {
            Value::Null => None,
            Value::Bytes(stream) => Some(Batch::read_arrow(stream).ok()?),
            number => {
                let number = count(number)? as u64;
                Some(held(number)?.clone())
            }
        };
        let (source, chosen) = match source {
            // Some columns of this batch were not decoded. The interpreter fetches such a batch only to show the
            // failing row in an error, so decode just that row.
            Some(batch) if batch.has_unread_columns() => {
                let row = match numbers(chosen) {
                    Some(chosen) => *chosen.first()?,
                    None => 0,
                };
                *reason = UNREADABLE;
                (Some(batch.whole_row(row as usize)?), None)
            }
            source => (source, numbers(chosen)),
        };

        *reason = INVALID;
        let rows = count(rows)?;
        let mut described = Vec::new();
        for _ in 0..count(width)? {
            if reader.byte()? != mark::STR {
                return None;
            }
            let name = str::from_utf8(reader.sized()?).ok()?;
            let column = tags::read(&mut reader, 0, reason)?;
            described.push((name, column));
        }

        *reason = INVALID;
        // Select the columns before the rows, so that unused columns are not filtered.
        let mut kept_columns = Vec::new();
        if let Some(source) = &source {
            for (name, column) in &described {
                if let Some(index) = count(column) {
                    kept_columns.push((*name, source, index));
                }
            }
        }

        let source_rows = source.as_ref().map_or(rows, Batch::len);
        let mut kept = Batch::of_columns(source_rows, &kept_columns).ok()?;
        if let Some(chosen) = chosen {
            kept = kept.only(&chosen).ok()?;
        }

        let mut positions = 0..kept.names().len();
        let column = |(name, column)| {
            let column = match column {
                Value::List(cells) if cells.len() == rows => Column::of_cells(cells),
                Value::Bytes(list) => Column::New(objects::column_of(&list).filter(|batch| batch.len() == rows)?),
                Value::Text(texts) => Column::New(of_texts(rows, &texts)?),
                Value::Tuple(parts) => Column::New(of_numbers(rows, &parts)?),
                index if count(&index).is_some() => Column::Kept(positions.next()?),
                _ => return None,
            };
            Some((name, column))
        };

        let columns = described.into_iter().map(column).collect::<Option<_>>()?;
        let keys = match reader.byte() {
            None => None,
            Some(mark::LIST) if reader.len()? == rows => {
                Some((0..rows).map(|_| reader.value()).collect::<Option<_>>()?)
            }
            Some(_) => return None,
        };
        if kept.len() != rows {
            return None;
        }
        Some(Self { kept, columns, keys })
    }

    /// The view as a batch; `None` if a column has mixed types.
    pub(crate) fn batch(&self) -> Option<Batch> {
        let columns = self.columns.iter().map(|(name, column)| match column {
            Column::Kept(n) => Some((*name, &self.kept, *n)),
            Column::New(batch) => Some((*name, batch, 0)),
            Column::Mixed(_) => None,
        });
        Batch::of_columns(self.kept.len(), &columns.collect::<Option<Vec<_>>>()?).ok()
    }

    pub(super) fn rows(&self) -> Result<Vec<Value<'_>>, Message> {
        let mut rows = vec![Vec::new(); self.kept.len()];
        for (name, column) in &self.columns {
            let cells = match column {
                Column::Kept(n) => self.kept.cells(*n)?,
                Column::New(batch) => batch.cells(0)?,
                Column::Mixed(cells) => cells.clone(),
            };
            for (row, cell) in rows.iter_mut().zip(cells) {
                row.push((name.as_bytes().into(), cell));
            }
        }
        Ok(rows.into_iter().map(Value::Struct).collect())
    }
}

impl<'v> Column<'v> {
    fn of_cells(values: Vec<Value<'v>>) -> Self {
        let rows = values.len();
        let mut cells = Cells::Nulls(0);
        for value in values {
            cells.push(value);
        }

        let batch = Batch::of_cells(&[b""], std::slice::from_ref(&cells), rows);
        batch.map_or_else(|| Self::Mixed(cells.to_values()), Self::New)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A view of rows 0 and 2 of batch 7. It has the batch's own column, a column of new cells, a column of `f4`
    /// arrays, and keys.
    fn view() -> Vec<u8> {
        let bytes = |numbers: &[u32]| Value::Bytes(numbers.iter().flat_map(|n| n.to_ne_bytes()).collect());
        let head = Value::Tuple(vec![Value::Int(2), Value::Int(3), Value::Int(7), bytes(&[0, 2])]);
        let cells = Value::List(vec![Value::text(b"a"), Value::Null]);
        let levels = Value::List(vec![bytes(&[0, 1]), Value::Int(1)]);
        let arrays = Value::Tuple(vec![Value::text(b"f4"), bytes(&[0.5f32.to_bits()]), levels, bytes(&[0])]);
        let [kept, new, vector] = [b"k", b"n", b"v"].map(|name| Value::text(name));
        let mut out = Vec::new();
        for part in [&head, &kept, &Value::Int(0), &new, &cells, &vector, &arrays, &cells] {
            tags::write(part, mark::LIST, &mut out);
        }
        out
    }

    fn read(bytes: &[u8]) -> Result<String, String> {
        let source = Batch::of_rows(&[1, 2, 3].map(|n| Value::Struct(vec![(b"s".into(), Value::Int(n))]))).unwrap();
        let view = View::read(bytes, |number| (number == 7).then_some(&source))?;
        let cells = |row: &Value<'_>| format!("{:?}", Vec::from_iter(row.fields().iter().map(|(_, cell)| cell)));
        Ok(view.rows()?.iter().map(cells).collect())
    }

    #[test]
    fn a_view_has_the_chosen_rows_with_their_new_cells() {
        assert_eq!(read(&view()).unwrap(), "[Int(1), Text([97]), Null][Int(3), Null, List([List([Float(0.5)])])]");
    }

    #[test]
    fn damaged_views_cause_no_panic() {
        let whole = view();
        assert_eq!(
            (0..whole.len()).filter(|len| read(&whole[..*len]).is_ok()).count(),
            1,
            "only the keys may be absent"
        );
        for (at, byte) in (0..whole.len()).flat_map(|at| [0, 1, 3, 127, 255].map(|byte| (at, byte))) {
            let mut damaged = whole.clone();
            damaged[at] = byte;
            let _ = read(&damaged);
        }
    }
}
