//! Compares a command's result with the output that its page shows.
//!
//! The page shows all lines of standard output. It may omit lines of standard error, because progress depends on the
//! machine. Lines are equal if they differ only in [`VARYING`] values and in the amount of whitespace. In the page, `…`
//! matches any text within a line.

use std::sync::LazyLock;

use regex::Regex;

use super::page::Example;
use crate::program::Ended;

/// Values that differ between runs, and what replaces them.
const VARYING: [(&str, &str); 6] = [
    (r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", "DATE"),
    (r"\b[\d.]+ \w+/s\b", "RATE"),
    (r"\b[\d.]+ (ms|s|min)\b( \d+ s\b)?", "DURATION"),
    (r"\b[0-9a-f]{16}(-\d+)?\b", "ID"),
    (r"\bterm \d+", "TERM"),
    (r"\b127\.0\.0\.1:\d+", "ADDRESS"),
];

fn general(line: &str) -> String {
    static RULES: LazyLock<[(Regex, &str); VARYING.len()]> =
        LazyLock::new(|| VARYING.map(|(pattern, name)| (Regex::new(pattern).unwrap(), name)));
    let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
    RULES.iter().fold(line, |line, (pattern, name)| pattern.replace_all(&line, *name).into_owned())
}

fn is_same(shown: &str, printed: &str) -> bool {
    let pattern = regex::escape(&general(shown)).replace('…', ".*");
    Regex::new(&format!("^{pattern}$")).unwrap().is_match(&general(printed))
}

/// Fails with the first difference, and everything that the command printed.
pub(super) fn check(example: &Example, ended: &Ended) -> Result<(), String> {
    let fail = |what: String| Err(format!("{what}\n--- output:\n{}--- standard error:\n{}", ended.out, ended.err));
    if ended.code != Some(example.code) {
        return fail(format!("the exit code is {}, not {}", ended.code.unwrap_or(-1), example.code));
    }
    let Some(output) = &example.output else { return Ok(()) };
    let (mut out, mut err) = (ended.out.lines().peekable(), ended.err.lines());
    for shown in output {
        if out.next_if(|line| is_same(shown, line)).is_none() && !err.any(|line| is_same(shown, line)) {
            return fail(format!("it does not print: {shown}"));
        }
    }
    out.next().map_or(Ok(()), |line| fail(format!("the page lacks: {line}")))
}

#[test]
fn only_varying_values_may_differ() {
    for (shown, printed, same) in [
        ("read 2.2 KiB in 0.01 s, 821 KiB/s", "read 2.2 KiB in 12.5 s, 180 bytes/s", true),
        ("read 2.2 KiB in 0.01 s, 821 KiB/s", "read 2.3 KiB in 0.01 s, 821 KiB/s", false),
        ("5b1c0a94e37d2f68-4   top", "0123456789abcdef-12  top", true),
        ("the\t45", "the\t46", false),
        ("the\t45", "the\t451", false),
        ("failed: … (a.py)", "failed: anything (a.py)", true),
        ("failed: … (a.py)", "failed: anything (b.py)", false),
    ] {
        assert_eq!(is_same(shown, printed), same, "{shown} and {printed}");
    }
}
