//! The interpreters of a job.
//!
//! `file` starts interpreters according to the job's `flags`, and `package` embeds the Python code that they run.
//! `pool` holds idle interpreters. An interpreter normally runs as a supervised process in the sandbox; `attached`
//! handles the exceptions. `reports` defines the messages that interpreters send besides their output. `kept` keeps
//! actors alive for later jobs, `instances` ends the interpreters that have built a class, and `opened` stores which files a job file has used.

mod attached;
pub(crate) mod file;
pub(crate) mod flags;
pub(crate) mod instances;
mod kept;
mod opened;
mod package;
pub(crate) mod pool;
pub(crate) mod reports;
