//! The reasons why a job that ran to its end is still not published. `output/accident.rs` finds them.

use super::{Advice, Message};

/// Why the result of a job is more likely an accident than what its user wants. The output stays as it was.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Accident {
    /// A function may skip records, and has succeeded for none.
    #[error("all calls of {function} have failed, as with {example}")]
    CallsFailed {
        /// The function's name.
        function: String,
        /// The error of one call.
        example: String,
    },
    /// The job, or one of its steps, has read only bad records.
    #[error("all records of an input or a step were skipped as bad, so the job has no result")]
    Unreadable,
    /// An input has no records, and the result would replace rows.
    #[error("an input has no records, so the job does not replace the rows that its output has")]
    EmptyInput,
}

impl Accident {
    /// The accident as facts and advice, for a front end to word.
    #[doc(hidden)]
    pub fn message(&self) -> Message {
        let advice = match self {
            Self::CallsFailed { .. } => Advice::AllowFailures,
            Self::Unreadable | Self::EmptyInput => Advice::AllowEmpty,
        };
        Message::advised(self.to_string(), advice)
    }

    /// Whether it fails only a job that would replace rows.
    #[doc(hidden)]
    pub fn needs_rows_at_stake(&self) -> bool {
        *self == Self::EmptyInput
    }
}
