//! Turns what an interpreter returns into the output of its task.
//!
//! `packer` makes the records of a shuffle, and `fold` adds up numbers before that. All else goes to the `outlet`, the `rows` of
//! an output format and the `views` of batches too. For a sort into groups, batches are `gathered` first.

pub(crate) mod fold;
pub(crate) mod gathered;
pub(crate) mod outlet;
pub(crate) mod packer;
pub(crate) mod rows;
pub(crate) mod views;
