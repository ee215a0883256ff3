//! Lets commands, which are synchronous, use the async client in `crate::client`.
//!
//! `connect` makes the client from a command's flags, and `call` runs its calls.

pub(crate) mod call;
mod connect;

pub(crate) use crate::client::{Client, WITHIN};
pub(crate) use call::{
    answered, answered_within, block_on, deadline, done, finish, interrupts, max_wait, survive_interrupts,
};
pub(crate) use connect::{ClusterArgs, channel, report_wait};
