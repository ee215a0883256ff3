//! The saved calls of a Dataset's checkpoint: a map from a function and an argument to the outcomes of its calls.
//! `_calls/saved.py` is the interpreter's side, and decides what arguments and outcomes look like.
//!
//! An attempt appends its calls to a `log`. `tidy` later sorts logs into immutable `pack`s, and merges these. Both lie on a
//! `shelf`, which is a folder or a cluster's store. Several jobs can share a shelf without a lock, because a file is
//! removed only after its successor exists, and a call that two files hold counts once.
//!
//! An argument can have several calls. A job's `library` hands each to only one record, so that equal records keep
//! their own results. On a cluster, workers agree on that through a `ledger`. An attempt reaches all this as its `loans`.
//! `import` adds the calls of formats 4 and 5 to a library, and `listing` reads them all for the user.

mod import;
mod ledger;
pub(crate) mod library;
mod listing;
pub(crate) mod loans;
pub(crate) mod log;
mod pack;
mod search;
pub(crate) mod shelf;
mod tidy;

#[cfg(test)]
mod tests;

#[cfg(feature = "fuzz")]
pub(super) use pack::fuzz;
