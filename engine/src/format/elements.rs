//! The outermost elements of one name in XML, as records.
//!
//! Whether a tag begins a record depends on all the text before it: the tag may be within an element of the same name,
//! a comment or a CDATA section. So every search starts outside of any record, and a file is read from its start.
//! Nothing else is checked or decoded.

use std::io;
use std::ops::Range;

use memchr::memmem;

use super::BYTE_ORDER_MARK;

/// Markup whose content has no tags: how each kind begins after its `<`, and how it ends.
const SECTIONS: [(&[u8], &[u8]); 3] = [(b"!--", b"-->"), (b"![CDATA[", b"]]>"), (b"?", b"?>")];

/// The text ends within the markup or the record that begins at this offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unended(pub(crate) usize);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Start,
    End,
    /// A tag such as `<p/>`.
    Empty,
}

struct Tag<'t> {
    kind: Kind,
    name: &'t [u8],
    range: Range<usize>,
}

/// What a `<` begins.
enum Markup<'t> {
    Tag(Tag<'t>),
    /// Anything else. The search continues at this offset.
    Other(usize),
}

/// The first record that begins at `from` or later. `from` must be outside of records and markup.
pub(super) fn find(name: &[u8], text: &[u8], from: usize) -> Result<Option<Range<usize>>, Unended> {
    find_and_visit(name, text, from, |_| ())
}

/// Like [`find`], and passes the tags before the record to `visit`.
fn find_and_visit<'t>(
    name: &[u8],
    text: &'t [u8],
    mut from: usize,
    mut visit: impl FnMut(&Tag<'t>),
) -> Result<Option<Range<usize>>, Unended> {
    while let Some(tag) = next_tag(text, from, b"")? {
        if tag.name == name && tag.kind != Kind::End {
            let start = tag.range.start;
            let end = end_of_element(&tag, text).ok_or(Unended(start))?;
            return Ok(Some(start..end));
        }

        visit(&tag);
        from = tag.range.end;
    }
    Ok(None)
}

/// Offset after the element that begins with `first`. `None` if the text ends before that.
fn end_of_element(first: &Tag<'_>, text: &[u8]) -> Option<usize> {
    let mut depth = usize::from(first.kind == Kind::Start);
    let mut end = first.range.end;
    while depth > 0 {
        let tag = next_tag(text, end, first.name).ok()??;
        match tag.kind {
            Kind::Start if tag.name == first.name => depth += 1,
            Kind::End if tag.name == first.name => depth -= 1,
            _ => {}
        }
        end = tag.range.end;
    }
    Some(end)
}

/// The first tag from `from` on whose name begins with `prefix`.
fn next_tag<'t>(text: &'t [u8], mut from: usize, prefix: &[u8]) -> Result<Option<Tag<'t>>, Unended> {
    while let Some(distance) = memchr::memchr(b'<', &text[from..]) {
        let start = from + distance;
        match parse_markup(text, start, prefix).ok_or(Unended(start))? {
            Markup::Tag(tag) => return Ok(Some(tag)),
            Markup::Other(next) => from = next,
        }
    }
    Ok(None)
}

/// Parses what the `<` at `start` begins. Skips a tag unless its name begins with `prefix`. `None` if the text ends
/// within the markup.
fn parse_markup<'t>(text: &'t [u8], start: usize, prefix: &[u8]) -> Option<Markup<'t>> {
    let after = start + 1;
    let (kind, name_start) = match *text.get(after)? {
        b'!' | b'?' => return Some(Markup::Other(after + section_len(&text[after..])?)),
        b'/' => (Kind::End, after + 1),
        _ => (Kind::Start, after),
    };

    let rest = &text[name_start..];
    if !begins_name(*rest.first()?) || !rest.starts_with(prefix) {
        return Some(Markup::Other(after));
    }

    let name_len = rest.iter().position(|byte| ends_name(*byte))?;
    let close = name_start + name_len + end_of_attributes(&rest[name_len..])?;
    if text[close] == b'<' {
        // This is no tag, and must not swallow the next one.
        return Some(Markup::Other(close));
    }

    let is_empty = kind == Kind::Start && text[close - 1] == b'/';
    let kind = if is_empty { Kind::Empty } else { kind };
    Some(Markup::Tag(Tag { kind, name: &rest[..name_len], range: start..close + 1 }))
}

pub(super) fn begins_name(byte: u8) -> bool {
    !byte.is_ascii() || byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':')
}

fn ends_name(byte: u8) -> bool {
    matches!(byte, b'>' | b'/' | b'<') || byte.is_ascii_whitespace()
}

/// Offset of the first `>` or `<` that is not in the quoted value of an attribute.
fn end_of_attributes(rest: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        match *rest.get(at)? {
            b'>' | b'<' => return Some(at),
            b'"' | b'\'' if rest[..at].trim_ascii_end().ends_with(b"=") => at += quoted_len(&rest[at..])?,
            _ => at += 1,
        }
    }
}

/// Length of the quoted text at the start of `rest`, with both quotes.
fn quoted_len(rest: &[u8]) -> Option<usize> {
    let (quote, content) = rest.split_first()?;
    Some(memchr::memchr(*quote, content)? + 2)
}

/// Length of a comment, a CDATA section, a processing instruction or a declaration, without its `<`. A `DOCTYPE` ends
/// at its `[`, so that the declarations and comments within it are parsed one by one.
fn section_len(rest: &[u8]) -> Option<usize> {
    for (begin, end) in SECTIONS {
        if let Some(content) = rest.strip_prefix(begin) {
            return Some(begin.len() + memmem::find(content, end)? + end.len());
        }
        if begin.starts_with(rest) {
            return None;
        }
    }

    let mut at = 0;
    loop {
        match *rest.get(at)? {
            b'>' | b'[' => return Some(at + 1),
            b'"' | b'\'' => at += quoted_len(&rest[at..])?,
            _ => at += 1,
        }
    }
}

/// Follows a file from its start, to find out whether it is truncated between two records, or has its elements under a
/// slightly different name.
#[derive(Default)]
pub(crate) struct Document {
    /// The name of the element around the records.
    root: Vec<u8>,
    /// Number of open elements with that name.
    depth: usize,
    /// Whether the file begins with markup. A log that only contains elements has no root.
    is_markup: Option<bool>,
    has_records: bool,
    /// A name that differs from that of the records only in case or prefix.
    similar_name: Option<Vec<u8>>,
}

impl Document {
    /// Consumes the complete records and markup at the start of `text`, with the text between them. Returns their
    /// length. The next call must get the text that follows.
    pub(super) fn advance(&mut self, name: &[u8], text: &[u8]) -> usize {
        if self.is_markup.is_none() {
            let content = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
            self.is_markup = content.trim_ascii_start().first().map(|first| *first == b'<');
        }

        let mut from = 0;
        loop {
            match find_and_visit(name, text, from, |tag| self.count(tag, name)) {
                Ok(Some(record)) => {
                    self.has_records = true;
                    from = record.end;
                }
                Ok(None) => return text.len(),
                Err(Unended(start)) => return start,
            }
        }
    }

    fn count(&mut self, tag: &Tag<'_>, record_name: &[u8]) {
        let may_be_misspelt = !self.has_records && self.similar_name.is_none() && tag.name != record_name;
        if may_be_misspelt && local_name(tag.name).eq_ignore_ascii_case(local_name(record_name)) {
            self.similar_name = Some(tag.name.into());
        }

        if self.depth == 0 && tag.kind == Kind::Start {
            tag.name.clone_into(&mut self.root);
        }

        match tag.kind {
            Kind::Start if tag.name == self.root => self.depth += 1,
            Kind::End if tag.name == self.root => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }

    /// Checks a file whose text has all been consumed.
    pub(crate) fn finish(&self) -> Result<(), Fault> {
        let shown = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        if self.depth > 0 && self.is_markup == Some(true) {
            return Err(Fault::OpenRoot(shown(&self.root)));
        }

        match &self.similar_name {
            Some(name) if !self.has_records => Err(Fault::OtherName(shown(name))),
            _ => Ok(()),
        }
    }
}

/// A name without the prefix of its namespace.
fn local_name(name: &[u8]) -> &[u8] {
    memchr::memrchr(b':', name).map_or(name, |colon| &name[colon + 1..])
}

/// Why the records of a file cannot be those that the user wants.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("it is truncated: it ends within a record, a tag or a comment; get the whole file, or leave it out")]
    Unended,
    #[error("it is truncated: it lacks the end tag </{0}>; get the whole file, or leave it out")]
    OpenRoot(String),
    #[error("it has no element of the given name, but has <{0}>; use the format xml:{0}")]
    OtherName(String),
}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        Self::new(io::ErrorKind::InvalidData, fault)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn records(text: &str) -> Vec<&str> {
        let mut all = Vec::new();
        let mut from = 0;
        while let Some(record) = find(b"p", text.as_bytes(), from).unwrap() {
            from = record.end;
            all.push(&text[record]);
        }
        all
    }

    #[test]
    fn records_are_the_outermost_elements() {
        let table: [(&str, &[&str]); 7] = [
            ("<r><p>a<p>b</p><p/>c</p><p/></r>", &["<p>a<p>b</p><p/>c</p>", "<p/>"]),
            ("<!-- <p>old</p> --><p><!-- </p> --></p>", &["<p><!-- </p> --></p>"]),
            ("<![CDATA[<p>]]><p><![CDATA[</p>]]></p>", &["<p><![CDATA[</p>]]></p>"]),
            ("<?x <p> ?><!DOCTYPE r [<!-- ' --><!ENTITY e '<p/>'>]><p>a</p\n>", &["<p>a</p\n>"]),
            ("<pp><p a='/>'><pp></pp></p></pp>", &["<p a='/>'><pp></pp></p>"]),
            ("1 < 2 <don't <p>3 < 4</p>", &["<p>3 < 4</p>"]),
            ("</p>", &[]),
        ];
        for (text, want) in table {
            assert_eq!(records(text), want, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_document_is_incomplete_at_every_byte_of_its_root(
            pieces in prop::collection::vec(
                prop::sample::select(&["<p>a</p>", "<p><p/><p></p></p>", "<!--</r>-->", "<r></r>", "<![CDATA[<p>]]>", "x"][..]),
                0..8,
            ),
            step in 1usize..20,
        ) {
            let text = format!("<r>{}</r>", pieces.concat()).into_bytes();
            let mut document = Document::default();
            let mut done = 0;
            for end in (1..text.len()).step_by(step) {
                done += document.advance(b"p", &text[done..end]);
                prop_assert!(done < end || document.finish().is_err());
            }

            done += document.advance(b"p", &text[done..]);
            prop_assert_eq!((done, document.finish()), (text.len(), Ok(())));
        }
    }
}
