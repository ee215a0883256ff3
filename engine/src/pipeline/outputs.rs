//! The destinations of parts ([`Store`]), and the open parts of a run. Parts are written whole or in pieces, which may
//! arrive in any order.

use std::io;

use crate::error::Error;
use crate::output::PartSummary;
use crate::output::part::{Part, Spare};

/// The destination of parts. [`crate::job::local`] implements it for folders and standard output, and [`crate::task`]
/// for the files of tasks. A reducer in user code is a store that wraps another store (`runner::code`).
pub(crate) trait Store: Sync {
    /// Opens a part. Each is opened once.
    fn open(&self, part: usize) -> Result<Part<'_>, Error>;

    /// The error for a failed write to a part.
    fn error(&self, part: usize, e: io::Error) -> Error;

    /// Whether the store writes parts strictly in order, so that a later part is buffered until the earlier ones are
    /// complete.
    fn in_order(&self) -> bool {
        false
    }

    /// Whether parts should be closed only after all of them are written and the pipeline has freed its memory. For
    /// stores that run user code when a part is closed.
    fn closes_late(&self) -> bool {
        false
    }
}

/// The open parts of a run.
pub(crate) struct Outputs<'o> {
    pub(super) store: &'o dyn Store,
    parts: Vec<Part<'o>>,
}

impl<'o> Outputs<'o> {
    pub(super) fn open(store: &'o dyn Store, parts: u32) -> Result<Self, Error> {
        let parts = (0..parts as usize).map(|part| store.open(part)).collect::<Result<_, _>>()?;
        Ok(Self { store, parts })
    }

    /// Sets how many pieces a part will have.
    pub(super) fn expect(&self, part: usize, pieces: usize) -> Result<(), Error> {
        self.check(part, self.parts[part].expect(pieces))
    }

    /// Appends bytes to a piece of a part. On the last call for a piece, set `records` to the piece's number of
    /// records.
    pub(super) fn submit(
        &self,
        part: usize,
        piece: usize,
        bytes: Vec<u8>,
        records: Option<u64>,
        spare: &Spare,
    ) -> Result<(), Error> {
        self.check(part, self.parts[part].submit(piece, bytes, records, spare))
    }

    pub(super) fn append(&self, part: usize, bytes: &[u8]) -> Result<(), Error> {
        self.check(part, self.parts[part].append(bytes))
    }

    /// Ends a part that was written with `append`, and sets its number of records.
    pub(super) fn count(&self, part: usize, records: u64) -> Result<(), Error> {
        self.check(part, self.parts[part].count(records))
    }

    /// Closes a part, if it is still open.
    pub(super) fn finish(&self, part: usize) -> Result<PartSummary, Error> {
        self.check(part, self.parts[part].finish())
    }

    fn check<T>(&self, part: usize, result: io::Result<T>) -> Result<T, Error> {
        result.map_err(|e| write_error(self.store, part, e))
    }
}

/// The error for a failed write to a part. If `e` wraps an error of the engine, returns that error unchanged.
pub(crate) fn write_error(store: &dyn Store, part: usize, e: io::Error) -> Error {
    e.downcast().unwrap_or_else(|e| store.error(part, e))
}
