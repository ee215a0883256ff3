//! The log on disk: hash-chained entries, a head with the bounds of the log, a copy of the head outside the database,
//! and a single writer.
//!
//! `frame` is the format of an entry, `head` is written with every batch, `mark` is the copy of the head, `store` is
//! the interface for openraft, `writer` is the task that commits, and `open` checks the log at start. [`crate::node`]
//! decides what a node does when the log fails.

pub(crate) mod frame;
pub(crate) mod head;
pub(crate) mod mark;
pub(crate) mod open;
mod read;
pub(crate) mod store;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use crate::disk;

/// Why a log cannot be used.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The disk failed. Its content is unknown until the log has been opened and checked again.
    #[error("disk error in the log")]
    Disk(#[from] disk::Error),
    /// Acknowledged data is missing or differs from what was written.
    #[error("the log lost acknowledged data: expected {expected}; found {found}")]
    Loss {
        /// The acknowledged data that is expected.
        expected: String,
        /// The data that was found instead.
        found: String,
    },
    /// The caller requested an operation that is invalid for this log.
    #[error("invalid write to the log: {0}")]
    Misuse(String),
    /// An earlier error ended the log.
    #[error("the log is closed: {0}")]
    Ended(String),
}

impl Error {
    pub(crate) fn loss(expected: impl Into<String>, found: impl Into<String>) -> Self {
        Self::Loss { expected: expected.into(), found: found.into() }
    }
}

impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        std::io::Error::other(crate::chain(&error))
    }
}
