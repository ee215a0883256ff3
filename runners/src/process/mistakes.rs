//! Detects common mistakes in a command or in the first line of its script. They show up only as a missing file or a
//! syntax error, so we add an explanation to the error of the failed attempt.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

/// Number of bytes to read from the start of a script. Linux truncates a `#!` line at this length too.
const HEAD: u64 = 256;
/// Words that only a shell understands.
const OPERATORS: [&str; 6] = ["|", "&&", "||", "<", ">", ">>"];
/// Extensions of scripts that `sh` cannot run. Any script without a `#!` line is passed to `sh`.
const NOT_SH: [&str; 6] = ["py", "pl", "rb", "R", "js", "php"];

/// Returns advice to append to the error if the command has a common mistake. `folder` is its working directory.
pub(super) fn advice(words: &[String], folder: &Path) -> Option<&'static str> {
    // Ignore an operator that follows a separator flag, as in `cut -d |`: it is probably the flag's value.
    let is_shell_operator = |window: &[String]| {
        let [previous, word, _next] = window else { return false };
        OPERATORS.contains(&word.as_str()) && !takes_value(previous)
    };
    if words.windows(3).any(is_shell_operator) {
        return Some("; commands run without a shell, so write a pipeline as sh -c 'A | B'");
    }

    let script = folder.join(words.first()?);
    if !script.is_file() {
        return None;
    }

    let mut head = Vec::new();
    let file = File::open(&script).ok()?;
    file.take(HEAD).read_to_end(&mut head).ok()?;

    let first_line = head.split(|byte| *byte == b'\n').next()?;
    if first_line.starts_with(b"\xEF\xBB\xBF#!") {
        return Some("; the script has a byte order mark before its '#!', so save it as UTF-8 without one");
    }
    if first_line.starts_with(b"#!") {
        if first_line.ends_with(b"\r") {
            return Some("; the script has Windows line ends (CR LF), so save it with LF");
        }
        return None;
    }

    let extension = script.extension()?.to_str()?;
    if NOT_SH.contains(&extension) {
        return Some("; add a '#!' line to the script, or name its interpreter, as in 'python3 FILE'");
    }
    None
}

/// Whether a word is a flag that sets a separator in `cut`, `sort`, `awk` and the like.
fn takes_value(word: &str) -> bool {
    ["-d", "-t", "-F", "-s"].contains(&word)
}
