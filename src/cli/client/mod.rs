//! The client of a cluster, which all commands that call one share.
//!
//! `connect` finds the cluster by flags, `context` and the remembered `masters`. `bearer` sends the token from
//! `credentials` with each `call`, and `retry` repeats calls that meet an election.

pub(crate) mod bearer;
mod call;
mod connect;
pub(crate) mod context;
pub(crate) mod credentials;
pub(crate) mod masters;
mod retry;

pub(crate) use bearer::Client;
pub(crate) use call::{
    WITHIN, answered, answered_within, block_on, deadline, done, interrupts, patience, runtime, stay,
};
pub(crate) use connect::{ClusterArgs, Secured, Target, channel, report_wait};
