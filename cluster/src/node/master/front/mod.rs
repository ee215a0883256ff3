//! The calls that a master serves, independent of the transport: requests and responses are the messages of
//! `gristmill.v1`. Each method only passes its call to the handler of its subject.
//!
//! Only the leader serves writes and linearizable reads. Other masters return
//! [`ApiError::NotLeader`](super::ApiError::NotLeader), and the transport forwards the request to the leader.

mod audit;
mod callers;
mod cluster;
mod jobs;
mod logins;
mod metrics;
mod users;
mod workers;
