//! Internal to Gristmill: this crate has no stable interface.
//!
//! Masters and workers of Gristmill on a real network.
//!
//! [`boot`] runs a node. [`net`] accepts and opens its connections, and [`tls`] secures them. [`api`] serves the API
//! calls, and `web` serves the web pages. `world` implements the environment that the masters and workers of
//! `gristmill-cluster` run in. [`store`] is the storage that all nodes share. Commands find a master through
//! [`client`]. Messages are defined in `gristmill-proto`, and the replicated log in `gristmill-raft`.

pub mod api;
pub mod boot;
pub mod client;
pub mod dates;
#[cfg(feature = "failpoints")]
mod failpoint;
pub mod metrics;
pub mod net;
#[cfg(feature = "kubernetes")]
pub mod pools;
pub mod store;
pub mod tls;
pub mod trace;
#[cfg(feature = "ui")]
pub mod ui;
#[cfg(feature = "ui")]
pub mod web;
mod world;

#[cfg(test)]
mod tests;

use gristmill_raft::disk::{Folder, SledKv};
use gristmill_raft::tokio::TokioRuntime;

pub use gristmill_proto as proto;
pub use gristmill_raft as raft;

/// The replicated log's environment in production: Tokio, gRPC, sled and a folder.
#[derive(Debug)]
pub(crate) struct Production;

impl raft::Env for Production {
    type Rt = TokioRuntime;
    type Net = net::transport::Transport;
    type Kv = metrics::Synced<SledKv>;
    type Files = Folder;
}
