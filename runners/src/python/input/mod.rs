//! Turns the input of a task into frames for its interpreter.
//!
//! The `feeder` chooses the reader: `csv` and `json` parse rows, `dataset` reads the stored results of an earlier step,
//! `probe` joins a dataset without sorting, `groups` feeds a reducer, and `join` joins rows by column names. The
//! `router` sends `rows` to the interpreter, and may send batches as columns. It bypasses the interpreter if the task
//! has no function. With `views`, a batch stays in this program, and the interpreter gets only the columns that it
//! reads. The first frame of a task holds its
//! `description`. `partition` has the cells that the folders of a file add to its rows.

mod csv;
mod dataset;
pub(crate) mod description;
pub(crate) mod feeder;
mod groups;
pub(crate) mod join;
pub(crate) mod json;
pub(crate) mod partition;
pub(crate) mod probe;
pub(crate) mod router;
pub(crate) mod rows;
mod text;
pub(crate) mod views;
