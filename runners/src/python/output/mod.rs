//! Turns the frames that an interpreter sends into the output of its task.
//!
//! `packer` builds the records of a shuffle, and `fold` aggregates numbers before that. Everything else goes to the `outlet`,
//! including the `rows` of an output format, `returned` tables, and the `views` of batches.
//! A task that only finds the columns of its input writes their `census`.

pub(crate) mod census;
mod file_ends;
pub(crate) mod fold;
pub(crate) mod outlet;
pub(crate) mod packer;
mod pruner;
pub(crate) mod returned;
pub(crate) mod rows;
pub(crate) mod views;
