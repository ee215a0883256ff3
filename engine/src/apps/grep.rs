//! Distributed grep (OSDI 2004, section 2.3): counts the matches of a regular expression, or prints the lines that
//! match.
//!
//! A match never spans records. If possible, a whole chunk of lines is searched at once, which is fastest. For this,
//! the expression is rewritten so that its character classes exclude line ends, and its anchors match at line
//! boundaries. Each record is searched separately if the expression cannot be rewritten, or if the format is not lines.

use regex_automata::meta::Regex;
use regex_syntax::hir::{Class, ClassBytesRange, ClassUnicodeRange, Hir, HirKind, Look};

use crate::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use crate::job::{AppJob, Job};
use crate::row::Value as Cell;

/// Count the matches of a regular expression, or print the lines that match
///
/// Prints match, TAB, count; with --lines, the matching records in input order. The syntax is that of Rust's regex
/// crate.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Grep {
    /// Regular expression to search for
    pub pattern: String,
    /// Print matching records instead of counts; lines that end in CR LF are printed with LF
    #[arg(long)]
    pub lines: bool,
    /// Print the input's name and a colon before each record
    #[arg(long, short = 'H', requires = "lines")]
    pub with_filename: bool,
    /// Print the records that do not match
    #[arg(long, short = 'v', requires = "lines")]
    pub invert_match: bool,
    /// Ignore the case of letters
    #[arg(long, short)]
    pub ignore_case: bool,
    /// Treat the pattern as a plain string, not as a regular expression
    #[arg(long, short = 'F')]
    pub fixed_string: bool,
}

impl Grep {
    pub(super) fn job(self) -> Result<Box<dyn Job>, String> {
        let search = Search::new(&self)?;
        if !self.lines {
            return Ok(Box::new(AppJob(Count { search })));
        }
        let app = Lines { search, with_names: self.with_filename, invert: self.invert_match };
        Ok(Box::new(AppJob(app)))
    }
}

const MAX_NFA_BYTES: usize = 64 << 20;

/// A compiled expression.
struct Search {
    /// Searches one record, which may contain line feeds.
    record: Regex,
    /// Searches a whole chunk of lines, and finds the same matches as a line-by-line search. `None` if the expression
    /// cannot be rewritten for that.
    lines: Option<Regex>,
}

impl Search {
    fn new(flags: &Grep) -> Result<Self, String> {
        let pattern = if flags.fixed_string { regex_syntax::escape(&flags.pattern) } else { flags.pattern.clone() };
        let parse = |pattern: &str| {
            regex_syntax::ParserBuilder::new()
                .utf8(false)
                .multi_line(true)
                .crlf(true)
                .case_insensitive(flags.ignore_case)
                .build()
                .parse(pattern)
                .map_err(|e| format!("pattern '{}': {}", flags.pattern, last_line(&e.to_string())))
        };

        let hir = parse(&pattern)?;
        let compile = |hir: &Hir| {
            let config = Regex::config().utf8_empty(false).nfa_size_limit(Some(MAX_NFA_BYTES));
            Regex::builder()
                .configure(config)
                .build_from_hir(hir)
                .map_err(|e| format!("pattern '{}': {e}", flags.pattern))
        };
        let within = within_lines(&hir);
        Ok(Self { record: compile(&hir)?, lines: within.as_ref().map(compile).transpose()? })
    }

    /// The regex to use for chunks of this format.
    fn regex(&self, format: Format) -> &Regex {
        match &self.lines {
            Some(lines) if format == Format::Lines => lines,
            _ => &self.record,
        }
    }

    fn by_chunk(&self, chunk: &Chunk<'_>) -> bool {
        self.lines.is_some() && chunk.format() == Format::Lines
    }
}

/// The last line of a regex parser's error message. This line describes the error.
fn last_line(message: &str) -> &str {
    let line = message.lines().last().unwrap_or(message);
    line.strip_prefix("error: ").unwrap_or(line)
}

/// Rewrites the expression so that it cannot match across lines, by removing CR and LF from its character classes.
/// Returns `None` if a search of the whole text could still find different matches than a line-by-line search.
fn within_lines(hir: &Hir) -> Option<Hir> {
    let has_line_end = |bytes: &[u8]| bytes.iter().any(|b| matches!(b, b'\n' | b'\r'));
    Some(match hir.kind() {
        HirKind::Empty => Hir::empty(),
        HirKind::Literal(literal) if has_line_end(&literal.0) => return None,
        HirKind::Literal(literal) => Hir::literal(literal.0.clone()),
        HirKind::Class(class) => Hir::class(without_ends(class)),
        // `\A` and `\z` match only at the start and end of the whole text. Without CRLF mode, `$` matches only before
        // LF, so it would miss lines that end in CR LF.
        HirKind::Look(Look::Start | Look::End | Look::EndLF) => return None,
        HirKind::Look(look) => Hir::look(*look),
        HirKind::Repetition(repetition) => {
            let mut inner = repetition.clone();
            inner.sub = Box::new(within_lines(&repetition.sub)?);
            Hir::repetition(inner)
        }
        HirKind::Capture(capture) => within_lines(&capture.sub)?,
        HirKind::Concat(items) => Hir::concat(items.iter().map(within_lines).collect::<Option<_>>()?),
        HirKind::Alternation(items) => Hir::alternation(items.iter().map(within_lines).collect::<Option<_>>()?),
    })
}

fn without_ends(class: &Class) -> Class {
    let mut class = class.clone();
    match &mut class {
        Class::Unicode(set) => {
            let ends = [ClassUnicodeRange::new('\n', '\n'), ClassUnicodeRange::new('\r', '\r')];
            set.difference(&regex_syntax::hir::ClassUnicode::new(ends));
        }
        Class::Bytes(set) => {
            let ends = [ClassBytesRange::new(b'\n', b'\n'), ClassBytesRange::new(b'\r', b'\r')];
            set.difference(&regex_syntax::hir::ClassBytes::new(ends));
        }
    }
    class
}

/// Counts each match.
struct Count {
    search: Search,
}

impl App for Count {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Fold;

    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        let regex = self.search.regex(chunk.format());
        let mut count = |text: &[u8]| {
            for found in regex.find_iter(text).filter(|found| !found.is_empty()) {
                out.emit(&text[found.range()], 1);
            }
        };
        if self.search.by_chunk(chunk) {
            count(chunk.bytes());
        } else {
            chunk.records().for_each(count);
        }
    }

    fn combine(&self, total: &mut u64, n: u64) -> bool {
        *total += n;
        true
    }

    fn columns(&self) -> &'static [&'static str] {
        &["match", "count"]
    }

    fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        out.pair(key, values.iter().sum());
    }
}

/// Finds the matching records. Each is keyed by its input number and offset, so the output is in input order.
struct Lines {
    search: Search,
    with_names: bool,
    invert: bool,
}

impl App for Lines {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Sort;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        let mut put = |record: &[u8]| {
            let offset_in_chunk = record.as_ptr() as usize - chunk.bytes().as_ptr() as usize;
            let offset = chunk.offset() + offset_in_chunk as u64;
            let mut key = [0; 12];
            key[..4].copy_from_slice(&chunk.input().to_be_bytes());
            key[4..].copy_from_slice(&offset.to_be_bytes());
            out.emit(&key, record);
        };
        let regex = self.search.regex(chunk.format());
        if !self.invert && self.search.by_chunk(chunk) {
            let text = chunk.bytes();
            let mut offset = 0;
            let text_from = |offset: usize| regex_automata::Input::new(text).range(offset..);
            while let Some(found) = regex.find(text_from(offset)) {
                let start = memchr::memrchr(b'\n', &text[..found.start()]).map_or(0, |n| n + 1);
                let end = memchr::memchr(b'\n', &text[found.start()..]).map_or(text.len(), |n| found.start() + n);
                let mut line = &text[start..end];
                if end < text.len() {
                    line = line.strip_suffix(b"\r").unwrap_or(line);
                }

                // An empty match after the last line feed belongs to no line. An empty match after a CR may disappear
                // once the CR is stripped, so the line is checked again.
                let is_in_line = start < text.len();
                let line_matches = || !found.is_empty() || regex.is_match(line);
                if is_in_line && line_matches() {
                    put(line);
                }

                offset = end + 1;
                if offset >= text.len() {
                    break;
                }
            }
            return;
        }

        for record in chunk.records() {
            if regex.is_match(record) != self.invert {
                put(record);
            }
        }
    }

    fn columns(&self) -> &'static [&'static str] {
        if self.with_names { &["input", "record"] } else { &["record"] }
    }

    fn reduce<V: Values<Bytes>>(&self, key: &[u8], records: &mut V, out: &mut Output<'_>) {
        while let Some(record) = records.next() {
            if self.with_names
                && let Some(input) = key.first_chunk::<4>()
            {
                let name = out.input_name(u32::from_be_bytes(*input)).as_bytes();
                if out.wants_rows() {
                    out.row([Cell::text(name), Cell::text(record)]);
                    continue;
                }
                out.put(name);
                out.put(b":");
            }
            out.record(record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(pattern: &str) -> Search {
        let flags = Grep {
            pattern: pattern.into(),
            lines: false,
            with_filename: false,
            invert_match: false,
            ignore_case: false,
            fixed_string: false,
        };
        Search::new(&flags).unwrap()
    }

    fn found(search: &Search, text: &[u8]) -> Vec<Vec<u8>> {
        search
            .regex(Format::Lines)
            .find_iter(text)
            .filter(|m| !m.is_empty())
            .map(|m| text[m.range()].to_vec())
            .collect()
    }

    #[test]
    fn searching_a_chunk_equals_searching_its_lines() {
        let text = b"one two\n\n\ttwo  three\r\nthree\xff one";
        let lines = |s: &Search| {
            let chunk = Chunk::new(text, Format::Lines, 0, "");
            chunk.records().flat_map(|r| found(s, r)).collect::<Vec<_>>()
        };
        for pattern in [
            "two",
            r"o\w*",
            r"\s+",
            r"[^o]+",
            ".*",
            "(?s).*",
            r"^\w+",
            r"\w+$",
            r"(?s)one.*three",
            "e|two  t",
            r"\bthree\b",
            r"(?-u:\xff)",
            "(t)(w)(o)",
            "t{1,2}",
        ] {
            let s = search(pattern);
            assert!(s.lines.is_some(), "{pattern}");
            assert_eq!(found(&s, text), lines(&s), "{pattern}");
        }
        for pattern in [r"\Aone", r"one\z", r"two\n", r"(?-R)three$"] {
            assert!(search(pattern).lines.is_none(), "{pattern}");
        }
    }
}
