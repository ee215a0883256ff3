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
const LONGEST: usize = 1 << 30;
/// Number of bytes before a chunk that the first search covers. Each further search covers four times as many.
const NEAR: usize = 64 << 10;
/// Maximum number of XML comments per chunk that are searched for elements.
const COMMENTS: usize = 64;

/// The marks at the beginning and the end of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks {
    begin: Delimiter,
    end: Delimiter,
    /// Whether the marks are XML tags. The begin mark is then the start of a tag, which may have attributes, and the
    /// end mark is the end tag. A self-closing tag such as `<p/>` is a whole record by itself.
    tags: bool,
}

/// A mark in the text.
struct Mark {
    at: usize,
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
        let marks = Self { begin: Delimiter::new(begin)?, end: Delimiter::new(end)?, tags: false };
        let overlap = |a: &[u8], b: &[u8]| {
            memmem::find(a, b).is_some() || (1..a.len().min(b.len())).any(|n| a[a.len() - n..] == b[..n])
        };
        if overlap(begin, end) || overlap(end, begin) {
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
        let begin = format!("<{name}");
        let end = format!("</{name}>");
        Ok(Self { begin: Delimiter::new(begin.as_bytes())?, end: Delimiter::new(end.as_bytes())?, tags: true })
    }

    /// Parses the begin mark at `at`. `None` if the tag there is incomplete, or only starts with the element's name,
    /// like `<pp>` for `p`.
    fn begin_at(&self, text: &[u8], at: usize) -> Option<Mark> {
        let after = at + self.begin.as_bytes().len();
        if !self.tags {
            return Some(Mark { at, after, ends: false });
        }
        if !ends_name(*text.get(after)?) {
            return None;
        }
        let after = after + tag_end(&text[after..])?;
        Some(Mark { at, after, ends: text[..after].ends_with(b"/>") })
    }

    /// The first begin mark from `at` on.
    fn begin_from(&self, text: &[u8], at: usize) -> Option<Mark> {
        let matches = memmem::find_iter(text.get(at..)?, self.begin.as_bytes());
        matches.map(|n| at + n).find_map(|at| self.begin_at(text, at))
    }

    /// Offset after the record that begins with `mark`.
    fn end_of(&self, text: &[u8], mark: &Mark) -> Option<usize> {
        if mark.ends {
            return Some(mark.after);
        }

        let end = self.end.as_bytes();
        let end = memmem::find(text.get(mark.after..)?, end).map(|n| mark.after + n + end.len());
        if !self.tags {
            return end;
        }

        // A nested self-closing tag such as `<p/>` also ends the record. A chunk that starts after such a tag sees only
        // that tag, and must be able to conclude that it is outside a record.
        let within = &text[..end.unwrap_or(text.len())];
        let mut at = mark.after;

        while let Some(inner) = self.begin_from(within, at) {
            if inner.ends {
                return Some(inner.after);
            }
            at = inner.after;
        }
        end
    }

    /// The last mark that begins before `at`.
    fn last_before(&self, text: &[u8], at: usize) -> Option<Mark> {
        let mut size = NEAR;
        loop {
            let from = at.saturating_sub(size);
            let within = |mark: &[u8]| from..text.len().min(at + mark.len() - 1);

            let end_mark = self.end.as_bytes();
            let end_at = memmem::rfind(&text[within(end_mark)], end_mark).map(|n| from + n);
            let end = end_at.map(|at| Mark { at, after: at + end_mark.len(), ends: true });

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

            if end.is_some() || from == 0 || size > LONGEST {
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

    /// Offset of the first record that begins at `at` or later, or the length of the text if there is none.
    fn record_from(&self, text: &[u8], at: usize) -> usize {
        if at == 0 {
            return 0;
        }
        let from = match self.last_before(text, at) {
            None => Some(at),
            Some(mark) if mark.ends => Some(at.max(mark.after)),
            Some(mark) => self.end_of(text, &mark),
        };
        from.and_then(|from| self.begin_from(text, from)).map_or(text.len(), |mark| mark.at)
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

    /// See [`Format::complete`](super::Format::complete). Includes the text between records.
    pub(crate) fn complete(&self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while self.next(&mut rest).is_some() {}
        let begin = self.begin.as_bytes();
        let may_begin = |at: &usize| !self.tags || rest.get(at + begin.len()).is_none_or(|byte| ends_name(*byte));
        let next = memmem::find_iter(rest, begin).find(may_begin);
        bytes.len() - rest.len() + next.unwrap_or_else(|| rest.len().saturating_sub(begin.len()))
    }

    /// Whether a text has a begin mark.
    pub(crate) fn begins_in(&self, text: &[u8]) -> bool {
        let begin = self.begin.as_bytes();
        let is_whole = |at: usize| !self.tags || text.get(at + begin.len()).is_some_and(|byte| ends_name(*byte));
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
        let mut rest = &chunk[..chunk.len().min(NEAR)];
        let comments = memmem::find_iter(rest, b"<!--").map(move |at| &rest[at..]);
        let has_tag = |from: &[u8]| self.begins_in(&from[..memmem::find(from, b"-->").unwrap_or(from.len())]);
        let mut records = std::iter::from_fn(|| self.next(&mut rest));
        self.tags && (comments.take(COMMENTS).any(has_tag) || records.any(|record| self.begins_in(&record[1..])))
    }

    /// Length of the record at the very start of `bytes`, or 0 if no complete record begins there.
    pub(crate) fn first(&self, bytes: &[u8]) -> usize {
        let mark = self.begin_from(bytes, 0).filter(|mark| mark.at == 0);
        mark.and_then(|mark| self.end_of(bytes, &mark)).unwrap_or(0)
    }

    /// Takes the first record from `rest`, with its marks.
    pub(crate) fn next<'b>(&self, rest: &mut &'b [u8]) -> Option<&'b [u8]> {
        let text = *rest;
        let mark = self.begin_from(text, 0)?;
        let end = self.end_of(text, &mark)?;
        *rest = &text[end..];
        Some(&text[mark.at..end])
    }
}

/// Whether this byte ends the name in a tag.
fn ends_name(byte: u8) -> bool {
    matches!(byte, b'>' | b'/' | b' ' | b'\t' | b'\r' | b'\n')
}

/// Length of the rest of a tag, including its `>`. A `>` in a quoted attribute does not end the tag. Returns `None` if
/// the tag contains a `<`, which XML forbids. Without that check, an unclosed tag would swallow the marks after it.
fn tag_end(rest: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        at += memchr::memchr3(b'>', b'"', b'\'', &rest[at..])? + 1;
        match rest[at - 1] {
            b'>' => return (!rest[..at].contains(&b'<')).then_some(at),
            quote => at += memchr::memchr(quote, &rest[at..])? + 1,
        }
    }
}

impl fmt::Display for Marks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(self.begin.as_bytes()).ok().and_then(|begin| begin.strip_prefix('<')) {
            Some(name) if self.tags => write!(f, "xml:{name}"),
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
                let whole = marks.complete(&text[from..end]);
                all.extend(records(&marks, &text[from..from + whole]));
                from += whole;
            }
            all.extend(records(&marks, &text[from..]));
            prop_assert_eq!(all, records(&marks, &text));
        }
    }
}
