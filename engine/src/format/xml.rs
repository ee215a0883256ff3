//! Records between two marks, such as the elements of an XML file. Text between records is skipped.
//!
//! A record extends from a begin mark through the next end mark. Marks do not overlap, so the last mark before a chunk
//! shows whether the chunk begins inside a record.

use std::fmt;
use std::ops::Range;

use memchr::memmem;

use super::delimiter::Delimiter;

/// The search for the last mark before a chunk gives up only after looking back at least this many bytes. Longer
/// records may be cut wrongly.
const MAX_LOOKBACK: usize = 1 << 30;
/// Number of bytes before a chunk that the first search covers. Each further search covers four times as many.
const FIRST_LOOKBACK: usize = 64 << 10;
/// Maximum number of XML comments per chunk that are searched for elements.
const MAX_COMMENTS: usize = 64;

/// The marks at the beginning and the end of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    begin: Delimiter,
    end: Delimiter,
    /// Whether the marks are XML tags. The begin mark is then the start of a tag, which may have attributes, and the
    /// end mark is the end tag. A self-closing tag such as `<p/>` is a whole record by itself.
    are_tags: bool,
}

/// A mark in the text.
struct Mark {
    offset: usize,
    /// Offset after the mark.
    after: usize,
    /// Whether a record ends with the mark.
    ends: bool,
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
        if name.is_empty() || name.contains(is_forbidden) {
            return Err(format!("write the name of an element as in xml:page, not '{name}'"));
        }
        let begin = Delimiter::new(format!("<{name}").as_bytes())?;
        let end = Delimiter::new(format!("</{name}>").as_bytes())?;
        Ok(Self { begin, end, are_tags: true })
    }

    /// Parses the begin mark at `offset`. `None` if the tag there is incomplete, or only starts with the element's
    /// name, like `<pp>` for `p`.
    fn begin_at(&self, text: &[u8], offset: usize) -> Option<Mark> {
        let after = offset + self.begin.as_bytes().len();
        if !self.are_tags {
            return Some(Mark { offset, after, ends: false });
        }
        if !ends_name(*text.get(after)?) {
            return None;
        }
        let after = after + tag_end(&text[after..])?;
        Some(Mark { offset, after, ends: text[..after].ends_with(b"/>") })
    }

    /// The first begin mark from `offset` on.
    fn begin_from(&self, text: &[u8], offset: usize) -> Option<Mark> {
        let matches = memmem::find_iter(text.get(offset..)?, self.begin.as_bytes());
        matches.map(|distance| offset + distance).find_map(|start| self.begin_at(text, start))
    }

    /// Offset after the record that begins with `mark`.
    fn end_of(&self, text: &[u8], mark: &Mark) -> Option<usize> {
        if mark.ends {
            return Some(mark.after);
        }

        let end_mark = self.end.as_bytes();
        let rest = text.get(mark.after..)?;
        let end = memmem::find(rest, end_mark).map(|distance| mark.after + distance + end_mark.len());
        if !self.are_tags {
            return end;
        }

        // A nested self-closing tag such as `<p/>` also ends the record. A chunk that starts after such a tag sees only
        // that tag, and must be able to conclude that it is outside a record.
        let within = &text[..end.unwrap_or(text.len())];
        let mut offset = mark.after;

        while let Some(inner) = self.begin_from(within, offset) {
            if inner.ends {
                return Some(inner.after);
            }
            offset = inner.after;
        }
        end
    }

    /// The last mark that begins before `offset`.
    fn last_before(&self, text: &[u8], offset: usize) -> Option<Mark> {
        let mut size = FIRST_LOOKBACK;
        loop {
            let from = offset.saturating_sub(size);
            let within = |mark: &[u8]| from..text.len().min(offset + mark.len() - 1);

            let end_mark = self.end.as_bytes();
            let searched = &text[within(end_mark)];
            let end_at = memmem::rfind(searched, end_mark).map(|distance| from + distance);
            let end = end_at.map(|start| Mark { offset: start, after: start + end_mark.len(), ends: true });

            let begin_mark = self.begin.as_bytes();
            let mut unsearched = within(begin_mark);
            while let Some(n) = memmem::rfind(&text[unsearched.clone()], begin_mark) {
                let found = from + n;
                if end_at.is_some_and(|end_at| end_at >= found) {
                    break;
                }
                if let Some(begin) = self.begin_at(text, found) {
                    return Some(begin);
                }
                unsearched.end = found + begin_mark.len() - 1;
            }

            let is_exhausted = from == 0 || size > MAX_LOOKBACK;
            if end.is_some() || is_exhausted {
                return end;
            }
            size = size.saturating_mul(4);
        }
    }

    /// Whether the records from `start` on can be found reliably, given that `text` is a window that lacks the start of
    /// the file.
    pub(crate) fn is_clear(&self, text: &[u8], start: usize) -> bool {
        start > 0 && self.last_before(text, start).is_some()
    }

    /// Offset of the first record that begins at `offset` or later, or the length of the text if there is none.
    fn record_from(&self, text: &[u8], offset: usize) -> usize {
        if offset == 0 {
            return 0;
        }
        let from = match self.last_before(text, offset) {
            None => Some(offset),
            Some(mark) if mark.ends => Some(offset.max(mark.after)),
            Some(mark) => self.end_of(text, &mark),
        };
        let begin = from.and_then(|from| self.begin_from(text, from));
        begin.map_or(text.len(), |mark| mark.offset)
    }

    /// See [`Format::cut`](super::Format::cut). `record` is the offset of the first record that begins at `start` or
    /// later, if known. Even an empty result ends where the next chunk begins, so the caller can pass its end as the
    /// next `record`.
    pub(crate) fn cut(&self, text: &[u8], start: usize, end: usize, record: Option<usize>) -> Range<usize> {
        let end = end.min(text.len());
        let from = record.unwrap_or_else(|| self.record_from(text, start));
        if from >= end {
            return from..from;
        }
        from..self.record_from(text, end)
    }

    /// See [`Format::complete_len`](super::Format::complete_len). Includes the text between records.
    pub(crate) fn complete_len(&self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while self.next(&mut rest).is_some() {}
        let begin = self.begin.as_bytes();
        let may_begin = |offset: &usize| {
            let next_byte = rest.get(offset + begin.len());
            !self.are_tags || next_byte.is_none_or(|byte| ends_name(*byte))
        };
        let next = memmem::find_iter(rest, begin).find(may_begin);

        // The last bytes may be the start of a begin mark.
        let between_records = next.unwrap_or_else(|| rest.len().saturating_sub(begin.len()));
        let records_len = bytes.len() - rest.len();
        records_len + between_records
    }

    /// Whether a text has a begin mark.
    pub(crate) fn begins_in(&self, text: &[u8]) -> bool {
        let begin = self.begin.as_bytes();
        let is_whole = |offset: usize| {
            let next_byte = text.get(offset + begin.len());
            !self.are_tags || next_byte.is_some_and(|byte| ends_name(*byte))
        };
        memmem::find_iter(text, begin).any(is_whole)
    }

    /// Whether the last record of a chunk lacks its end, as in a truncated file.
    pub(crate) fn is_unended(&self, chunk: &[u8]) -> bool {
        match self.last_before(chunk, chunk.len()) {
            Some(mark) => !mark.ends || self.begins_in(&chunk[mark.after..]),
            None => self.begins_in(chunk),
        }
    }

    /// Whether, near the start of a chunk, the element is nested in itself or appears inside a comment. This format
    /// splits records incorrectly in both cases.
    pub(crate) fn is_enclosed(&self, chunk: &[u8]) -> bool {
        if !self.are_tags {
            return false;
        }

        let mut rest = &chunk[..chunk.len().min(FIRST_LOOKBACK)];
        for start in memmem::find_iter(rest, b"<!--").take(MAX_COMMENTS) {
            let comment = &rest[start..];
            let len = memmem::find(comment, b"-->").unwrap_or(comment.len());
            if self.begins_in(&comment[..len]) {
                return true;
            }
        }

        while let Some(record) = self.next(&mut rest) {
            // Skip the `<` of the record's own tag.
            if self.begins_in(&record[1..]) {
                return true;
            }
        }
        false
    }

    /// Length of the record at the very start of `bytes`, or 0 if no complete record begins there.
    pub(crate) fn first(&self, bytes: &[u8]) -> usize {
        let mark = self.begin_from(bytes, 0).filter(|mark| mark.offset == 0);
        mark.and_then(|mark| self.end_of(bytes, &mark)).unwrap_or(0)
    }

    /// Takes the first record from `rest`, with its marks.
    pub(crate) fn next<'b>(&self, rest: &mut &'b [u8]) -> Option<&'b [u8]> {
        let text = *rest;
        let mark = self.begin_from(text, 0)?;
        let end = self.end_of(text, &mark)?;
        *rest = &text[end..];
        Some(&text[mark.offset..end])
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

/// Whether this byte ends the name in a tag.
fn ends_name(byte: u8) -> bool {
    matches!(byte, b'>' | b'/' | b' ' | b'\t' | b'\r' | b'\n')
}

/// Length of the rest of a tag, including its `>`. A `>` in a quoted attribute does not end the tag. Returns `None` if
/// the tag contains a `<`, which XML forbids. Without that check, an unclosed tag would swallow the marks after it.
fn tag_end(rest: &[u8]) -> Option<usize> {
    let mut len = 0;
    loop {
        let found = len + memchr::memchr3(b'>', b'"', b'\'', &rest[len..])?;
        len = found + 1;
        match rest[found] {
            b'>' if rest[..len].contains(&b'<') => return None,
            b'>' => return Some(len),
            quote => {
                let quoted_len = memchr::memchr(quote, &rest[len..])?;
                len += quoted_len + 1;
            }
        }
    }
}

impl fmt::Display for Marks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let begin = std::str::from_utf8(self.begin.as_bytes()).ok();
        match begin.and_then(|begin| begin.strip_prefix('<')) {
            Some(name) if self.are_tags => write!(f, "xml:{name}"),
            _ => write!(f, "{} to {}", self.begin, self.end),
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
                let whole = marks.complete_len(&text[from..end]);
                all.extend(records(&marks, &text[from..from + whole]));
                from += whole;
            }
            all.extend(records(&marks, &text[from..]));
            prop_assert_eq!(all, records(&marks, &text));
        }
    }
}
