//! Why the program cannot go on with a task's calls. In each text, "it" is the interpreter.

use std::io;

use gristmill_engine::runner::Failed;
use gristmill_engine::sizes::Size;

use crate::python::interpreter::reports::failed;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("its frame about calls is invalid")]
    InvalidFrame,
    #[error("its plan has no function with the number {0}")]
    NoFunction(usize),
    #[error("cannot start an actor: {0}")]
    Start(io::Error),
    #[error("cannot keep the results of a call: {0}")]
    Spill(io::Error),
    #[error("cannot keep the results of a call: they exceed {}, the limit of a task (--task-scratch)", Size(*.0))]
    Scratch(u64),
    #[error("cannot read the checkpoint: {0}")]
    ReadCheckpoint(io::Error),
    #[error("cannot write the checkpoint: {0}")]
    WriteCheckpoint(io::Error),
    #[error("the function exceeded its time limit, and could not be interrupted")]
    Overdue,
    #[error("a worker with the function's capabilities cannot run it: {0}")]
    RemoteRefused(String),
    #[error("{0} workers in turn have stopped responding during one call of the function")]
    RemoteLost(u32),
    #[error("the results of one call exceed {}, the limit for a function on other workers", Size(*.0 as u64))]
    RemoteResult(usize),
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        failed(error.to_string())
    }
}
