//! Finds the environment variables that a job's file reads, and that the sandbox keeps from it.
//!
//! Passing them on could leak a secret, and without them the file would take its defaults. So the user must choose.

use std::collections::BTreeSet;
use std::ffi::OsString;

/// The code that precedes the quoted name of a variable which is looked up.
const LOOKUPS: [&str; 3] = ["environ[", "environ.get(", "getenv("];
const QUOTES: [char; 2] = ['"', '\''];

/// The variables that `code` reads and that this process has, but which are not among `passed`.
pub(super) fn withheld_from(code: &str, passed: &[(OsString, OsString)]) -> Vec<String> {
    let is_set = |name: &str| std::env::var_os(name).is_some();
    let is_passed = |name: &str| passed.iter().any(|(other, _)| other == name);
    names_read_by(code).into_iter().filter(|name| is_set(name) && !is_passed(name)).map(String::from).collect()
}

/// The names that `code` looks up and never assigns.
fn names_read_by(code: &str) -> BTreeSet<&str> {
    let mut read = BTreeSet::new();
    let mut assigned = BTreeSet::new();
    for line in code.lines().filter(|line| !line.trim_start().starts_with('#')) {
        for lookup in LOOKUPS {
            for (name, rest) in line.split(lookup).skip(1).filter_map(split_quoted) {
                if is_assignment(rest) {
                    assigned.insert(name);
                } else {
                    read.insert(name);
                }
            }
        }

        for (before, _) in line.match_indices(" in os.environ").map(|(end, _)| line.split_at(end)) {
            read.extend(last_quoted(before.trim_end_matches(" not")));
        }
    }
    &read - &assigned
}

/// The quoted text at the start of `code`, and the code after it.
fn split_quoted(code: &str) -> Option<(&str, &str)> {
    code.trim_start().strip_prefix(QUOTES)?.split_once(QUOTES)
}

fn last_quoted(code: &str) -> Option<&str> {
    let (_, name) = code.strip_suffix(QUOTES)?.rsplit_once(QUOTES)?;
    Some(name)
}

/// Whether the code after a subscript's key assigns to it.
fn is_assignment(rest: &str) -> bool {
    let after_subscript = rest.strip_prefix(']').unwrap_or_default().trim_start();
    after_subscript.starts_with('=') && !after_subscript.starts_with("==")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lookups_count() {
        let cases: [(&str, &[&str]); 7] = [
            ("a = os.environ['A'] + getenv( \"B\", 'C')", &["A", "B"]),
            ("if environ.get('A') or os.environ['B'] == 'C':", &["A", "B"]),
            ("if 'A' in os.environ and 'B' not in os.environ:", &["A", "B"]),
            ("os.environ['A'] = 'B'\nprint(os.environ['A'])", &[]),
            ("  # os.environ['A']", &[]),
            ("os.environ[name]; getenv('", &[]),
            ("for name in os.environ:", &[]),
        ];
        for (code, names) in cases {
            assert_eq!(Vec::from_iter(names_read_by(code)), names, "{code}");
        }
    }
}
