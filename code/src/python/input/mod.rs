//! Turns the input of a task into frames for its interpreter.
//!
//! The `feeder` chooses the reader: `csv` and `json` parse rows, `dataset` reads what an earlier step has stored, `probe` joins
//! that without sorting, `groups` is for a reducer, and `join` joins rows by name. The `router` sends `rows` to the interpreter, batches
//! perhaps as `columns`, or past it if the task has no function. For `views`, a batch stays here.

mod columns;
mod csv;
mod dataset;
pub(crate) mod feeder;
mod groups;
pub(crate) mod join;
pub(crate) mod json;
pub(crate) mod probe;
pub(crate) mod router;
pub(crate) mod rows;
pub(crate) mod views;
