//! Groups the failed attempts of a job by their likely cause.
//!
//! The grouping is a guess from the text of the messages. It decides only which attempts stand together: a page shows
//! each message as it is.

use std::cmp::Reverse;
use std::collections::HashMap;

use crate::trace::{Attempt, Outcome};

/// Failed attempts with one cause, newest first. Never empty.
pub(super) type Cause<'t> = Vec<&'t Attempt>;

/// The causes of all failed attempts, the most recent first.
pub(super) fn causes(attempts: &[Attempt]) -> Vec<Cause<'_>> {
    let mut failed: Vec<&Attempt> = attempts.iter().filter(|attempt| attempt.outcome == Outcome::Failed).collect();
    failed.sort_by_key(|attempt| Reverse(attempt.ended_ms));
    let mut causes = Vec::<Cause<'_>>::new();
    let mut indices = HashMap::new();

    for attempt in failed {
        let index = *indices.entry(likeness(&attempt.detail)).or_insert(causes.len());
        match causes.get_mut(index) {
            Some(cause) => cause.push(attempt),
            None => causes.push(vec![attempt]),
        }
    }
    causes
}

/// A text that is equal for messages that differ only in their task, their input, numbers and quoted records.
fn likeness(message: &str) -> String {
    let separator = if message.contains(" (last key: ") { "): " } else { ": " };
    let error = message.split_once(separator).map_or(message, |(_, error)| error);

    // Python's errors read "KeyError: 'a' (job.py, line 3, in map), at 'the record'".
    for rest in error.split(" (").skip(1) {
        if let Some((location, _)) = rest.split_once(')')
            && location.contains(", line ")
        {
            let exception = error.split([':', ' ']).next().unwrap_or_default();
            return format!("{exception} {location}");
        }
    }

    let error = error.split("; it begins with ").next().unwrap_or_default();
    error.chars().filter(|c| !c.is_ascii_digit()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_differ_only_in_their_data_have_one_cause() {
        let python = |file, error, line| format!("map task 1 failed in {file}: {error} (job.py, line {line}, in map)");
        let reducer = |key, error| format!("reduce task 0 failed after 9 of 9 bytes (last key: {key}): {error}");
        let bad = |record| format!("bad record in a at byte 4: no tab; it begins with '{record}'");
        for (first, second, is_same) in [
            (python("a", "KeyError: 'a'", 3), python("b", "KeyError: 'b'", 3), true),
            (python("a", "KeyError: 'a'", 3), python("a", "KeyError: 'a'", 4), false),
            (python("a", "KeyError: 'a'", 3), python("a", "TypeError: 'a'", 3), false),
            (reducer("rye", "cannot write /tmp/17"), reducer("wheat", "cannot write /tmp/230"), true),
            (reducer("rye", "cannot write /tmp/17"), reducer("rye", "cannot read /tmp/17"), false),
            (bad("rye"), bad("corn"), true),
        ] {
            assert_eq!(likeness(&first) == likeness(&second), is_same, "{first}, {second}");
        }
    }
}
