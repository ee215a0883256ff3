//! Internal to Gristmill: this crate has no stable interface.
//!
//! An embedded, durable, replicated log of opaque commands. It uses openraft for replication and sled for storage.
//!
//! This crate lets a few processes agree on a sequence of commands without an external service. It does not know what
//! the commands mean: the caller provides a state machine. Disk, network and runtime are traits, so that a simulator
//! runs the same code.
//!
//! openraft is an implementation detail: only its runtime trait is public.

pub mod disk;
mod identity;
mod log;
mod machine;
mod message;
pub mod model;
pub mod net;
pub mod node;
mod peer;
pub mod promise;
pub mod report;
mod snapshot;
pub mod suite;
mod types;
#[cfg(feature = "sled")]
pub mod verify;

pub use identity::{Error as IdentityError, Identity};
pub use machine::StateMachine;
pub use node::{Env, Error, Node, Options};
pub use openraft_rt as runtime;
#[cfg(feature = "tokio")]
pub use openraft_rt_tokio as tokio;
pub use snapshot::Error as SnapshotError;

/// Formats an error and all its causes as one line, for places that can only pass an error on as text.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        next = cause.source();
    }
    text
}
