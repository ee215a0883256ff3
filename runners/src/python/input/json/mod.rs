//! Reads JSON Lines for a mapper. `parser` turns each line into either typed rows, or the `pickle` format, which an
//! interpreter loads faster than JSON (see `sinks`).

mod parser;
mod partition;
mod sinks;

use gristmill_engine::codec::charset::check_utf8;
use gristmill_engine::error::Message;
use gristmill_engine::operators::Chain;
use gristmill_engine::runner::BadRecord;

use super::partition::Partition;
use super::router::Router;
use super::{rows, views};
use crate::python::codec::pickle::Pickler;
use crate::python::frame::Down;
use crate::python::output::census::Census;
use crate::python::plan::Takes;
use parser::{Fields, Parser};
use sinks::Rows;

/// Turns the blocks of a task's lines into frames.
#[derive(Default)]
pub(crate) struct JsonRows {
    /// Number of bad lines that may be skipped. One more fails the job, so reading stops there.
    skip: u64,
    /// Total size in bytes of the blocks read so far.
    bytes_read: usize,
    pub(crate) bad: Vec<BadRecord>,
    content: Vec<u8>,
    pub(crate) partition: Partition,
    /// The fields to read from each object; all if empty.
    columns: Vec<String>,
}

impl JsonRows {
    pub(crate) fn new(skip: u64, columns: Vec<String>) -> Self {
        Self { skip, columns, ..Self::default() }
    }

    /// Parses a block of whole lines, and passes its rows to the router.
    pub(crate) fn push(&mut self, block: &[u8], router: &mut Router, out: &mut Vec<u8>) -> Result<(), Message> {
        let earlier_bad = self.bad.len();
        let columns = std::mem::take(&mut self.columns);

        let mut is_routed = false;
        if let Some(census) = router.census() {
            self.count(block, &columns, census);
            router.skip(block.len());
            is_routed = true;
        } else if router.takes_values() {
            let selected = router.operators.as_ref().and_then(Chain::selected_columns).map(Vec::from);
            let fields = match &selected {
                Some(names) if self.may_narrow(&columns) => Fields::Read(names),
                _ => Fields::of(&columns),
            };
            if let Some(rows) = self.rows(block, fields, u64::MAX).finish() {
                is_routed = router.rows(&rows, block.len(), out)?;
            }
        }
        if !is_routed {
            self.bad.truncate(earlier_bad);
            self.send_pickled(block, &columns, router);
        }

        self.bytes_read += block.len();
        self.columns = columns;
        Ok(())
    }

    /// Adds the records of a block to a census.
    fn count(&mut self, block: &[u8], columns: &[String], census: &mut Census) {
        let records = self.rows(block, Fields::of(columns), census.room()).into_records();
        census.rows(&records);
    }

    /// Whether a line alone gives all fields of its row.
    fn may_narrow(&self, columns: &[String]) -> bool {
        columns.is_empty() && self.partition.is_empty()
    }

    /// Pickles the rows of a block, and appends their frame for the interpreter.
    fn send_pickled(&mut self, block: &[u8], columns: &[String], router: &mut Router) {
        // `whole` completes a view from its lines alone, which lack the cells of folders.
        let (kind, fields) = match &router.reads {
            Some(reads) if router.takes == Takes::Views && self.may_narrow(columns) => {
                (Down::View, Fields::Read(reads))
            }
            _ => (Down::Rows, Fields::of(columns)),
        };
        let offsets = self.pickle(block, fields);

        rows::frame(kind, Some(block.len()), &offsets, router.frames_for_interpreter(), |out| {
            if kind == Down::View {
                views::begin_rows(offsets.len(), block.len(), out);
            }
            out.extend_from_slice(&self.content);
        });
        if kind == Down::View {
            router.held.push_lines(block);
        }
    }

    /// Parses a block again with all fields, for an interpreter that has received only some fields and asks for whole
    /// rows.
    pub(super) fn whole(block: &[u8]) -> Vec<u8> {
        let mut rows = Self::new(u64::MAX, Vec::new());
        let offsets = rows.pickle(block, Fields::All);

        let mut header = Vec::new();
        views::begin_rows(offsets.len(), block.len(), &mut header);
        [header, rows.content].concat()
    }

    /// Calls `parse` with each line and its offset, and records the lines that fail in `self.bad`.
    fn each_line<'b>(&mut self, block: &'b [u8], mut parse: impl FnMut(&'b [u8], usize) -> Result<(), String>) {
        let is_utf8 = check_utf8(block).is_ok();
        let mut start = 0;
        for end in memchr::memchr2_iter(b'\n', b'\r', block).chain([block.len()]) {
            if self.bad.len() as u64 > self.skip {
                break;
            }
            let line = &block[start..end];
            let parsed =
                if !is_utf8 && let Err(error) = check_utf8(line) { Err(error.to_string()) } else { parse(line, start) };
            if let Err(reason) = parsed {
                self.bad.push(BadRecord { at: self.bytes_read + start, reason, record: line.into() });
            }
            start = end + 1;
        }
    }

    /// Parses lines until it has `max_rows` rows. Later lines may be invalid.
    fn rows<'b>(&mut self, block: &'b [u8], fields: Fields<'b>, max_rows: u64) -> Rows<'b> {
        let mut rows = Rows::default();
        let partition = self.partition.clone();
        self.each_line(block, |text, _| {
            let mark = rows.mark();
            if mark as u64 >= max_rows {
                return Ok(());
            }

            let parsed = Parser::new(text).line_in(&partition, fields, &mut rows);
            if parsed.is_err() {
                rows.return_to(mark);
            }
            parsed.map(drop)
        });
        rows
    }

    /// Pickles the rows of a block into `self.content`. Returns the offset of each row's line in the block.
    fn pickle(&mut self, block: &[u8], fields: Fields<'_>) -> Vec<u32> {
        let mut content = std::mem::take(&mut self.content);
        let mut offsets = Vec::new();
        content.clear();
        let mut pickler = Pickler::new(&mut content);
        let partition = self.partition.clone();
        self.each_line(block, |text, start| {
            pickler.next_row();
            let mark = pickler.mark();
            let parsed = Parser::new(text).line_in(&partition, fields, &mut pickler);
            let count = parsed.inspect_err(|_| pickler.return_to(mark))?;
            offsets.extend(std::iter::repeat_n(start as u32, count));
            Ok(())
        });

        pickler.finish();
        self.content = content;
        offsets
    }
}

#[cfg(test)]
mod tests {
    use super::parser::MAX_DEPTH;
    use super::*;

    /// The default of `sys.get_int_max_str_digits`.
    const MAX_DIGITS: usize = 4300;

    fn reasons(lines: &str, skip: u64) -> Vec<(usize, String)> {
        let mut rows = JsonRows::new(skip, Vec::new());
        let mut sink = Router::new(Default::default(), Default::default());
        lines.split_inclusive('\n').for_each(|line| rows.push(line.as_bytes(), &mut sink, &mut Vec::new()).unwrap());
        rows.bad.into_iter().map(|bad| (bad.at, bad.reason.replace("invalid JSON: ", ""))).collect()
    }

    #[test]
    fn bad_lines_have_their_place_and_end_the_input_beyond_the_limit() {
        let lines = "1\r\n{\"\u{e9}\" 1}\n\n[1,]\n\"a\n";
        let want = [(3, "expected `:` at column 6".into()), (13, "trailing comma at column 4".into())];
        assert_eq!(reasons(lines, 1), want);
        assert_eq!(reasons(lines, 9)[2], (18, "end of line while parsing a string at column 3".into()));
    }

    #[test]
    fn levels_and_digits_are_bounded() {
        let nested = |n: usize| "[".repeat(n) + &"]".repeat(n);
        assert_eq!(reasons(&format!("{}\n{}", nested(MAX_DEPTH), "9".repeat(MAX_DIGITS)), 0), []);
        assert_eq!(reasons(&format!("{}\n{}", nested(MAX_DEPTH + 1), "9".repeat(MAX_DIGITS + 1)), 9).len(), 2);
    }

    #[test]
    fn a_line_is_bad_whether_or_not_its_bad_field_is_read() {
        let nested = |n: usize| "{\"a\":".repeat(n) + "1" + &"}".repeat(n);
        let good = [nested(MAX_DEPTH - 1), "9".repeat(MAX_DIGITS), "-Infinity".into(), r#""\ud83d\ude00""#.into()];
        let bad = [nested(MAX_DEPTH), "9".repeat(MAX_DIGITS + 1), "01".into(), r#""\ud83d""#.into()];
        let names = ["other".into()];
        for value in good.iter().chain(&bad) {
            let line = format!("{{\"field\": {value}}}");
            for fields in [Fields::All, Fields::Columns(&names), Fields::Read(&names)] {
                let parsed = Parser::new(line.as_bytes()).line(fields, &mut ());
                assert_eq!(parsed.is_ok(), good.contains(value), "{value}: {parsed:?}");
            }
        }
    }
}
