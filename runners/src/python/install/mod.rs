//! Installs a job's Python file and its interpreter (`installation`).
//!
//! `wheels` finds the packages that the file imports, `pack` packs a virtual environment for a cluster, and `compiled`
//! finds the CPU architecture that the environment needs. `environment` chooses the interpreter, and `bytecode` speeds
//! up the interpreter's start. `warm` caches environments and interpreters on a worker. `withheld` finds the variables
//! that the file reads but does not get.

mod bytecode;
pub mod compiled;
pub(crate) mod environment;
pub(crate) mod installation;
pub mod pack;
pub(crate) mod warm;
mod wheels;
mod withheld;
