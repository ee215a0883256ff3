//! The error of reading a snapshot. Both `snapshot` and `record` return it.

use std::io;

/// Why a snapshot cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    /// Reading failed.
    #[error("the snapshot cannot be read: {0}")]
    Read(#[from] io::Error),
    /// A record is malformed.
    #[error("a record of the snapshot cannot be decoded: {0}")]
    Decode(#[from] prost::DecodeError),
    /// A later release added this kind of record.
    #[error("this release does not know some records of the snapshot; use a newer release")]
    Unknown,
    /// The state has a higher feature level than this build.
    #[error("the snapshot needs feature level {0}; use a newer release")]
    Level(u32),
    /// A record contradicts other records, or lacks a field.
    #[error("the snapshot is invalid: {0}")]
    Record(&'static str),
}
