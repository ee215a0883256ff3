//! The reverse web-link graph: for each target, the documents that link to it (OSDI 2004, section 2.3). Links are
//! extracted from HTML by regular expressions, or read from lines that each hold a source and a target.

use std::collections::HashSet;

use regex::bytes::{Captures, Regex};

use super::text::{put_name, put_text};
use crate::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use crate::job::{AppJob, Job};
use crate::row::Value as Cell;

/// List the sources that link to each target
///
/// Links are the href attributes of HTML documents, without fragments; a source is an input file. Prints target, TAB,
/// and its sources separated by commas, each once, in input order. Commas, percent signs and control characters in
/// sources are written as %XX, as are control characters in targets. A link must lie within a record, which is by
/// default a whole file (see --input-format).
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ReverseLinks {
    /// Read lines of source, TAB, target instead of HTML
    #[arg(long)]
    pub edges: bool,
}

/// Matches an HTML tag, or a whole comment, script or style element. A `>` in quotes does not end a tag.
const MARKUP: &str = r#"(?isx-u)
    <!--.*?(?:-->|\z) | <script\b.*?(?:</script|\z) | <style\b.*?(?:</style|\z) |
    <[a-z](?:=\s*"[^"]*"? | =\s*'[^']*'? | [^>])*"#;
/// Captures the value of an `href` attribute. Also matches the quoted values of other attributes, without capturing
/// them, so that an `href=` inside such a value is skipped.
const HREF: &str = r#"(?i-u)[\s"'/]href\s*=\s*(?:"([^"]*)|'([^']*)|([^\s"']\S*))|=\s*(?:"[^"]*|'[^']*)"#;
/// The groups of [`HREF`] for a value in double quotes, in single quotes and without quotes.
const HREF_GROUPS: [usize; 3] = [1, 2, 3];
const REFERENCE: &str = "(?-u)&(amp|lt|gt|quot|apos|#[0-9]+|#[xX][0-9a-fA-F]+);";

/// The app with its compiled expressions.
struct Links {
    edges: bool,
    markup: Regex,
    href: Regex,
    reference: Regex,
}

impl ReverseLinks {
    pub(super) fn job(self) -> Result<Box<dyn Job>, String> {
        Ok(Box::new(AppJob(Links::new(self.edges)?)))
    }
}

impl Links {
    fn new(edges: bool) -> Result<Self, String> {
        let compile = |expression| Regex::new(expression).map_err(|e| e.to_string());
        Ok(Self { edges, markup: compile(MARKUP)?, href: compile(HREF)?, reference: compile(REFERENCE)? })
    }

    /// Calls `f` with the target of each link in a document.
    fn targets(&self, html: &[u8], mut f: impl FnMut(&[u8])) {
        let begins = |text: &[u8], prefix: &[u8]| {
            let start = text.get(..prefix.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(prefix))
        };
        for tag in self.markup.find_iter(html).map(|found| found.as_bytes()) {
            let is_comment_or_code = begins(tag, b"<!--") || begins(tag, b"<script") || begins(tag, b"<style");
            if is_comment_or_code {
                continue;
            }
            for found in self.href.captures_iter(tag) {
                let Some(value) = HREF_GROUPS.iter().find_map(|group| found.get(*group)) else { continue };
                let target = self.target(value.as_bytes());
                f(target.trim_ascii());
            }
        }
    }

    /// Extracts the link target from an `href` value, without the `#` fragment. Line ends and TABs are removed, as
    /// browsers do.
    fn target(&self, value: &[u8]) -> Vec<u8> {
        let mut target = self.reference.replace_all(value, character).into_owned();
        if let Some(fragment) = memchr::memchr(b'#', &target) {
            target.truncate(fragment);
        }
        target.retain(|b| !matches!(b, b'\n' | b'\r' | b'\t'));
        target
    }
}

/// Decodes a character reference such as `&amp;` or `&#38;`.
fn character(reference: &Captures<'_>) -> Vec<u8> {
    let name = String::from_utf8_lossy(&reference[1]);
    let character = match &*name {
        "amp" => '&',
        "lt" => '<',
        "gt" => '>',
        "quot" => '"',
        "apos" => '\'',
        _ => numbered_character(&name[1..]).unwrap_or(char::REPLACEMENT_CHARACTER),
    };
    character.to_string().into_bytes()
}

/// Decodes the number after the `#` of a reference, such as `38` or `x26`.
fn numbered_character(number: &str) -> Option<char> {
    let code = match number.strip_prefix(['x', 'X']) {
        Some(hex) => u32::from_str_radix(hex, 16),
        None => number.parse(),
    };
    char::from_u32(code.ok()?)
}

impl App for Links {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Group;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        if self.edges {
            for line in chunk.records() {
                match memchr::memchr(b'\t', line) {
                    Some(tab) => out.emit(&line[tab + 1..], &line[..tab]),
                    None => out.bad_record(line, "no TAB between source and target"),
                }
            }
            return;
        }

        for record in chunk.records() {
            self.targets(record, |target| {
                if !target.is_empty() {
                    out.emit(target, chunk.input_name().as_bytes());
                }
            });
        }
    }

    fn columns(&self) -> &'static [&'static str] {
        &["target", "sources"]
    }

    fn reduce<V: Values<Bytes>>(&self, target: &[u8], sources: &mut V, out: &mut Output<'_>) {
        if !out.wants_rows() {
            put_text(target, |text| out.put(text));
        }

        let mut separator = &b"\t"[..];
        let mut cells = Vec::new();
        let mut seen: HashSet<Box<[u8]>> = HashSet::new();
        let mut last = Vec::new();

        while let Some(source) = sources.next() {
            // A document often links to the same target many times.
            let repeats_last = last == source && !seen.is_empty();
            if repeats_last || seen.contains(source) {
                continue;
            }

            if out.wants_rows() {
                cells.push(Cell::Text(source.to_vec().into()));
            } else {
                out.put(separator);
                separator = b",";
                put_name(source, |text| out.put(text));
            }

            seen.insert(source.into());
            last.clear();
            last.extend_from_slice(source);
        }

        if out.wants_rows() {
            return out.row([Cell::text(target), Cell::List(cells)]);
        }

        out.put(b"\n");
        out.end();
    }

    fn format(&self) -> Format {
        if self.edges { Format::Lines } else { Format::Whole }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_found_as_html_allows() {
        let links = Links::new(false).unwrap();
        for (html, want) in [
            (r#"<A HREF=/a>1</A><a href='b"c'>2</a><a class=k href = "d">3</a><a/href=e>"#, "/a b\"c d e"),
            ("<a\nhref=\"\n  /long/\n\tpath \n\">x</a><a\thref\n=\n'b'>", "/long/path b"),
            (r##"<a href="?x=1&amp;y=&#50;&#x33;&copy=4#f"><a href="#top"><a href=a&#35;b>"##, "?x=1&y=23&copy=4  a"),
            (r#"<!-- <a href=no> --> <a data-href=no hreflang=no>, href=no <p title="> href=no" href=yes>"#, "yes"),
            (r#"<script>"<a href=no>"</script><STYLE> <a href=no> </STYLE><a href=yes><!-- <a href=no>"#, "yes"),
            (r#"<a href="cut"#, "cut"),
        ] {
            let mut found = Vec::new();
            links.targets(html.as_bytes(), |target| found.push(String::from_utf8_lossy(target).into_owned()));
            assert_eq!(found.join(" "), want, "{html}");
        }
    }
}
