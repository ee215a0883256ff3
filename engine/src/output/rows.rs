//! The rows that built-in apps write in place of lines, for `--output-format`.

use super::{Output, is_full};
use crate::error::{Error, excerpt};
use crate::format::Format;
use crate::row::Value;

/// The columns of an app's rows.
pub(crate) struct Columns {
    names: &'static [&'static str],
    /// Format of the input's records.
    format: Format,
    buffer: Vec<u8>,
}

impl Columns {
    pub(crate) fn new(names: &'static [&'static str], format: Format) -> Box<Self> {
        Box::new(Self { names, format, buffer: Vec::new() })
    }
}

impl Output<'_> {
    /// Whether the app must write typed rows instead of lines.
    #[inline(always)]
    pub(crate) fn wants_rows(&self) -> bool {
        self.columns.is_some()
    }

    /// Writes a row with a cell for each of the app's [columns](crate::app::App::columns).
    #[cold]
    pub(crate) fn row<const N: usize>(&mut self, cells: [Value<'_>; N]) {
        let names = self.columns.as_ref().map(|columns| columns.names).unwrap_or_default();
        let names = names.iter().map(|name| name.as_bytes().into());
        let fields = names.zip(cells).collect();
        self.store(&Value::Struct(fields));
    }

    /// Writes a record of the input as a row. JSON and CSV records supply their own columns. The app must already have
    /// encoded a CSV record as a row.
    #[cold]
    pub(super) fn record_as_row(&mut self, record: &[u8]) {
        let row = match self.columns.as_ref().map(|columns| columns.format) {
            Some(Format::Json) if record.trim_ascii().is_empty() => return,
            Some(Format::Json) => Value::of_json(record)
                .map_err(|e| format!("--output-format needs JSON, but '{}' is not valid JSON: {e}", excerpt(record))),
            Some(Format::Csv(_)) => match Value::decode(record) {
                Some(row) if !row.fields().is_empty() => Ok(row),
                _ => Err("--output-format takes rows of CSV only from sort --header and from Python functions".into()),
            },
            Some(Format::Fixed(_)) => return self.row([Value::Bytes(record.into())]),
            _ => return self.row([Value::text(record)]),
        };

        match row {
            Ok(row) => self.store(&row),
            Err(e) => {
                self.failed.get_or_insert(Error::Usage(e));
            }
        }
    }

    fn store(&mut self, row: &Value<'_>) {
        if is_full(&self.buf) {
            self.flush_or_grow(0);
        }
        if let Some(columns) = &mut self.columns {
            row.store(&mut columns.buffer, &mut self.buf);
        }
        self.end();
    }
}
