//! The interpreters of a job.
//!
//! `file` starts them according to the job's `flags`, with a copy of our `package`. They wait for tasks in a `pool`.
//! The sandbox restricts them and `process` runs them, unless they are `attached`. `reports` holds what they send
//! besides their output. Actors may be `kept` for later jobs.

mod attached;
pub(crate) mod file;
pub(crate) mod flags;
mod kept;
mod package;
pub(crate) mod pool;
pub(crate) mod reports;
