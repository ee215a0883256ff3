//! The asynchronous parts of masters and workers. They reach the outside world only through `env`, so that the
//! simulator runs the same code as production.

pub mod backup;
mod cache;
mod clock;
pub mod env;
mod index;
pub mod master;
mod masters;
mod objects;
mod outage;
mod paths;
pub mod pods;
pub mod point;
mod replica;
pub mod rpc;
pub mod secrets;
mod semaphore;
mod side_files;
mod signal;
mod spec;
mod spool;
pub mod task_size;
pub mod worker;

pub use objects::with_retries;
pub use outage::through_outage;
pub use spec::{codec, options as options_of};

/// Prefix of the lines in a task's log that are notes for the job's user. `submit` prints these lines.
pub const NOTE: &str = "job note: ";

/// Folder below a user's prefix. Each Python program has a subfolder there for its lists and results.
pub const SESSIONS: &str = "gristmill-sessions/";
