//! The messages that `link` carries: the plan that `session` sends to a `supervisor`, and the reports that come back.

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
    #[serde(rename = "NotBegun")]
    NotStarted(i32),
    /// It exceeded a limit. The number is the amount that it used.
    #[serde(rename = "Over")]
    LimitExceeded(Bound, u64),
}

/// The limits that a supervisor enforces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Bound {
    /// Bytes of memory.
    Memory,
    /// Size of the task's folder, in bytes.
    Scratch,
    /// The worker's limit on the total size of all tasks' folders. Only the task with the largest folder fails.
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
    /// All of the code's processes have ended. The supervisor waits for the next request.
    Idle,
}
