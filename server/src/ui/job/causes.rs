//! Groups the failed attempts of a job by their likely cause.
//!
//! The grouping is a guess from the places of the failures. It decides only which attempts stand together: a page shows
//! each message as it is.

use std::cmp::Reverse;
use std::collections::HashMap;

use gristmill_engine::error::{Message, Place};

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

/// What the failures with one cause have in common, whatever their task, input and record.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Likeness<'m> {
    Raised {
        exception: &'m str,
        file: &'m str,
        line: u32,
    },
    /// The reason without its numbers. The whole message stands for a reason that is not known.
    Reason(String),
}

fn likeness(message: &Message) -> Likeness<'_> {
    let reason = match message.place() {
        Some(Place { exception: Some(exception), file: Some(file), line: Some(line), .. }) => {
            return Likeness::Raised { exception, file, line: *line };
        }
        Some(Place { reason: Some(reason), .. }) => reason.as_str(),
        _ => message.as_str(),
    };
    Likeness::Reason(reason.chars().filter(|c| !c.is_ascii_digit()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_differ_only_in_their_data_have_one_cause() {
        let python = |key: &str, exception: &str, line| {
            let exception = Some(exception.into());
            let file = Some("job.py".into());
            Message::from(key).at(Place {
                exception,
                file,
                line: Some(line),
                reason: Some(key.into()),
                ..Place::default()
            })
        };
        let other = |record: &str, reason: &str| {
            Message::from(record).at(Place { reason: Some(reason.into()), ..Place::default() })
        };
        for (first, second, is_same) in [
            (python("a", "KeyError", 3), python("b", "KeyError", 3), true),
            (python("a", "KeyError", 3), python("a", "KeyError", 4), false),
            (python("a", "KeyError", 3), python("a", "TypeError", 3), false),
            (other("rye", "cannot write /tmp/17"), other("wheat", "cannot write /tmp/230"), true),
            (other("rye", "cannot write /tmp/17"), other("rye", "cannot read /tmp/17"), false),
            ("map task 1 failed".into(), "map task 20 failed".into(), true),
        ] {
            assert_eq!(likeness(&first) == likeness(&second), is_same, "{first:?}, {second:?}");
        }
    }
}
