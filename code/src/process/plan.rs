//! The plan of a supervisor and its reports. `link` carries them between `session` and `supervisor`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::sandbox::{Limits, Sandbox};

/// The command to run, with its folder, sandbox and limits.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// Program and arguments.
    pub(crate) words: Vec<String>,
    /// Working directory.
    pub(crate) folder: PathBuf,
    /// The sandbox; `None` runs the process without one.
    pub(crate) sandbox: Option<Sandbox>,
    /// Resource limits of the process.
    pub(crate) limits: Limits,
    /// Whether the program is a fork server.
    pub(crate) forks: bool,
}

/// How user code ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum End {
    /// It exited with this code.
    Code(i32),
    /// It was ended by this signal.
    Signal(i32),
    /// It could not be started. The number is the OS error code.
    NotBegun(i32),
    /// It exceeded a limit. The number is the amount that it used.
    Over(Bound, u64),
}

/// Limits that supervisors watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Bound {
    /// Bytes of memory.
    Memory,
    /// Bytes in its folder.
    Scratch,
    /// Bytes in its folder, when all tasks' folders together exceed the worker's limit and this folder is the largest.
    SharedScratch,
    /// Processes and threads.
    Processes,
}

/// A supervisor's report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SupervisorReport {
    /// The code has ended.
    Ended(End),
    /// The code was not started, since its sandbox could not be created.
    NoSandbox(String),
    /// No process of the code is left. The supervisor waits for the next request.
    Idle,
}
