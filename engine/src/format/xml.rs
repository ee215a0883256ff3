//! Records between two marks, or the elements of an XML file. Text between records is skipped.
//!
//! A record extends from a begin mark through the next end mark. Marks do not overlap, so the last mark before a chunk
//! shows whether the chunk begins inside a record. That is not enough for XML, whose records `elements` finds.

use std::fmt;
use std::io;
use std::ops::Range;

use memchr::memmem;

use super::delimiter::Delimiter;
use super::elements::{self, Document, Fault, Unended};

/// The search for the last mark before a chunk gives up only after looking back at least this many bytes. Longer
/// records may be cut wrongly.
const MAX_LOOKBACK: usize = 1 << 30;
/// Number of bytes before a chunk that the first search covers. Each further search covers four times as many.
const FIRST_LOOKBACK: usize = 64 << 10;

/// The marks at the beginning and the end of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    begin: Delimiter,
    end: Delimiter,
    /// Whether the marks are XML tags. The begin mark is then the start of a tag, which may have attributes.
    are_tags: bool,
}

impl Marks {
    /// Records from `begin` through `end`.
    ///
    /// # Errors
    /// Fails if a mark is empty or too long, or if the marks can overlap.
    pub fn new(begin: &[u8], end: &[u8]) -> Result<Self, String> {
        let marks = Self { begin: Delimiter::new(begin)?, end: Delimiter::new(end)?, are_tags: false };
        if overlaps(begin, end) || overlaps(end, begin) {
            return Err("the begin and end marks of records must not overlap or contain each other".into());
        }
        Ok(marks)
    }

    /// The elements with this name.
    ///
    /// # Errors
    /// Fails if this is not a valid name, or if it is too long.
    pub fn element(name: &str) -> Result<Self, String> {
        let is_forbidden = |c: char| c.is_whitespace() || c.is_control() || "<>/=&'\"!?".contains(c);
        if !name.bytes().next().is_some_and(elements::begins_name) || name.contains(is_forbidden) {
            return Err(format!("write the name of an element as in xml:page, not '{name}'"));
        }
        let begin = Delimiter::new(format!("<{name}").as_bytes())?;
        let end = Delimiter::new(format!("</{name}>").as_bytes())?;
        Ok(Self { begin, end, are_tags: true })
    }

    /// The name of the elements, if the marks are XML tags.
    fn name(&self) -> Option<&[u8]> {
        if self.are_tags { self.begin.as_bytes().strip_prefix(b"<") } else { None }
    }

    /// Whether records can be found only by reading an input from its start.
    pub(crate) fn is_sequential(&self) -> bool {
        self.are_tags
    }

    /// The first record that begins at `from` or later. `from` must be outside of records.
    fn find(&self, text: &[u8], from: usize) -> Result<Option<Range<usize>>, Unended> {
        if let Some(name) = self.name() {
            return elements::find(name, text, from);
        }

        let begin = self.begin.as_bytes();
        let Some(distance) = memmem::find(&text[from..], begin) else { return Ok(None) };
        let start = from + distance;
        let end = self.end_from(text, start + begin.len()).ok_or(Unended(start))?;
        Ok(Some(start..end))
    }

    /// Offset after the first end mark from `offset` on.
    fn end_from(&self, text: &[u8], offset: usize) -> Option<usize> {
        let end = self.end.as_bytes();
        Some(offset + memmem::find(&text[offset..], end)? + end.len())
    }

    /// The last mark that begins before `offset`: the offset after it, and whether it is an end mark.
    fn last_before(&self, text: &[u8], offset: usize) -> Option<(usize, bool)> {
        let mut size = FIRST_LOOKBACK;
        loop {
            let from = offset.saturating_sub(size);
            let after_last = |mark: &[u8]| {
                let searched = &text[from..text.len().min(offset + mark.len() - 1)];
                memmem::rfind(searched, mark).map(|distance| from + distance + mark.len())
            };

            let begin = after_last(self.begin.as_bytes()).map(|after| (after, false));
            let end = after_last(self.end.as_bytes()).map(|after| (after, true));
            let last = begin.max(end);
            let is_exhausted = from == 0 || size > MAX_LOOKBACK;
            if last.is_some() || is_exhausted {
                return last;
            }
            size = size.saturating_mul(4);
        }
    }

    /// Whether the records from `start` on can be found reliably, given that `text` is a window that lacks the start of
    /// the file.
    pub(crate) fn is_clear(&self, text: &[u8], start: usize) -> bool {
        !self.are_tags && start > 0 && self.last_before(text, start).is_some()
    }

    /// Offset of the first record that begins at `offset` or later, or the length of the text if there is none.
    /// `earlier` is the offset of an earlier record, or 0.
    fn record_from(&self, text: &[u8], offset: usize, earlier: usize) -> usize {
        if offset == 0 {
            return 0;
        }

        let mut from = earlier;
        if !self.are_tags {
            from = match self.last_before(text, offset) {
                None => offset.min(text.len()),
                Some((after, true)) => offset.max(after).min(text.len()),
                Some((after, false)) => self.end_from(text, after).unwrap_or(text.len()),
            };
        }

        loop {
            match self.find(text, from) {
                Ok(Some(record)) if record.start < offset => from = record.end,
                Ok(Some(record)) => return record.start,
                Err(Unended(start)) if start >= offset => return start,
                Ok(None) | Err(_) => return text.len(),
            }
        }
    }

    /// See [`Format::cut`](super::Format::cut). `record` is the offset of the first record that begins at `start` or
    /// later, if known. Even an empty result ends where the next chunk begins, so the caller can pass its end as the
    /// next `record`.
    pub(crate) fn cut(&self, text: &[u8], start: usize, end: usize, record: Option<usize>) -> Range<usize> {
        let end = end.min(text.len());
        let from = record.unwrap_or_else(|| self.record_from(text, start, 0));
        if from >= end {
            return from..from;
        }
        from..self.record_from(text, end, from)
    }

    /// See [`Format::complete_len`](super::Format::complete_len). Includes the text between records. `document` has
    /// seen the text before `bytes`.
    pub(crate) fn complete_len(&self, bytes: &[u8], document: &mut Document) -> usize {
        if let Some(name) = self.name() {
            return document.advance(name, bytes);
        }

        let mut from = 0;
        loop {
            match self.find(bytes, from) {
                Ok(Some(record)) => from = record.end,
                // The last bytes may be the start of a begin mark.
                Ok(None) => return from.max(bytes.len().saturating_sub(self.begin.as_bytes().len())),
                Err(Unended(start)) => return start,
            }
        }
    }

    /// Whether a record begins in a chunk.
    pub(crate) fn begins_in(&self, chunk: &[u8]) -> bool {
        self.find(chunk, 0) != Ok(None)
    }

    /// Fails if the last record of a chunk lacks its end mark. The chunks of XML are checked when they are cut.
    pub(crate) fn check_end(&self, chunk: &[u8]) -> io::Result<()> {
        let is_unended = !self.are_tags && matches!(self.last_before(chunk, chunk.len()), Some((_, false)));
        if is_unended { Err(Fault::Unended.into()) } else { Ok(()) }
    }

    /// Length of the record at the very start of `bytes`, or 0 if no complete record begins there.
    pub(crate) fn first(&self, bytes: &[u8]) -> usize {
        match self.find(bytes, 0) {
            Ok(Some(record)) if record.start == 0 => record.end,
            _ => 0,
        }
    }

    /// Takes the first record from `rest`, with its marks.
    pub(crate) fn next<'b>(&self, rest: &mut &'b [u8]) -> Option<&'b [u8]> {
        let text = *rest;
        let record = self.find(text, 0).ok()??;
        *rest = &text[record.end..];
        Some(&text[record])
    }
}

/// Whether `first` contains `second`, or ends with a prefix of it.
fn overlaps(first: &[u8], second: &[u8]) -> bool {
    if memmem::find(first, second).is_some() {
        return true;
    }

    let shorter = first.len().min(second.len());
    (1..shorter).any(|len| first.ends_with(&second[..len]))
}

impl fmt::Display for Marks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "xml:{}", String::from_utf8_lossy(name)),
            None => write!(f, "{} to {}", self.begin, self.end),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn records(marks: &Marks, mut text: &[u8]) -> Vec<String> {
        std::iter::from_fn(|| marks.next(&mut text)).map(|record| record.escape_ascii().to_string()).collect()
    }

    #[test]
    fn records_go_from_mark_to_mark() {
        let page = Marks::new(b"<page>", b"</page>").unwrap();
        let text = b"<w>\n<page>a\nb</page> c <page x='1'>d</page><page>e</page></page><page>f";
        assert_eq!(records(&page, text), ["<page>a\\nb</page>", "<page>e</page>"]);
        let row = Marks::new(b"<row", b"/>").unwrap();
        assert_eq!(records(&row, b"<rows><row id='1' /><row/></rows>"), ["<rows><row id=\\'1\\' />", "<row/>"]);
        for (begin, end) in [("a", "a"), ("<a>", "><"), ("page>", "</page>"), ("", "x"), ("x", "")] {
            assert!(Marks::new(begin.as_bytes(), end.as_bytes()).is_err(), "{begin} {end}");
        }
    }

    #[test]
    fn elements_may_have_attributes_or_no_content() {
        let row = Marks::element("row").unwrap();
        let text = b"<rows><row a=\"x > y\">1</row>, <row\nb='\"'/><row/><row>2</row></rows><row";
        assert_eq!(
            records(&row, text),
            ["<row a=\\\"x > y\\\">1</row>", "<row\\nb=\\'\\\"\\'/>", "<row/>", "<row>2</row>"]
        );
        for wrong in ["", "<row>", "a b", "a/b", &"n".repeat(60)] {
            assert!(Marks::element(wrong).is_err(), "{wrong}");
        }
    }

    fn text() -> impl Strategy<Value = Vec<u8>> {
        let pieces = [
            "<p>",
            "</p>",
            "<p a=\"x > y\">",
            "<p/>",
            "<p b='/' />",
            "<pp>",
            "</pp>",
            "<p ",
            "<p a='",
            "<!--",
            "-->",
            "<![CDATA[",
            "]]>",
            "<",
            "p>",
            "/>",
            "\n",
            "text",
        ];
        prop::collection::vec(prop::sample::select(pieces.to_vec()), 0..40).prop_map(|all| all.concat().into_bytes())
    }

    proptest! {
        #[test]
        fn chunks_of_any_size_have_the_records_of_the_whole_text(
            text in text(), size in 1usize..40, known in any::<bool>(), tags in any::<bool>(),
        ) {
            let marks = if tags { Marks::element("p") } else { Marks::new(b"<p>", b"</p>") }.unwrap();
            let (mut all, mut end, mut record) = (Vec::new(), 0, None);
            for start in (0..text.len()).step_by(size) {
                let range = marks.cut(&text, start, start + size, record.filter(|_| known));
                if !range.is_empty() {
                    prop_assert_eq!(range.start, end);
                    all.extend(records(&marks, &text[range.clone()]));
                    end = range.end;
                }
                record = Some(range.end);
            }
            prop_assert_eq!(end, text.len());
            prop_assert_eq!(&all, &records(&marks, &text));
            // Check that a stream that delivers `size` bytes at a time gives the same records.
            let (mut all, mut from) = (Vec::new(), 0);
            for end in (0..text.len()).step_by(size).map(|at| (at + size).min(text.len())) {
                let whole = marks.complete_len(&text[from..end], &mut Document::default());
                all.extend(records(&marks, &text[from..from + whole]));
                from += whole;
            }
            all.extend(records(&marks, &text[from..]));
            prop_assert_eq!(all, records(&marks, &text));
        }
    }
}
