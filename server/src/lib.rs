//! Masters and workers of Gristmill on a real network.
//!
//! `boot` runs a node. `listener` accepts connections, `guard` checks each caller, and `http` and `web` offer the gRPC
//! services as JSON and as pages. `channels` opens the connections to other nodes; `wire`, `tls` and `roles` secure both
//! directions. `store` is the store that all nodes share. The first lines of the other modules describe them. Messages are
//! defined in `gristmill-proto`, and the replicated log in `gristmill-raft`.

pub mod address;
pub mod admin;
pub mod answer;
mod apps;
pub mod authority;
pub mod boot;
pub mod channels;
pub mod connector;
mod cores;
pub mod data;
pub mod dates;
#[cfg(feature = "failpoints")]
mod failpoint;
pub mod finder;
pub mod folder;
mod form_cluster;
mod guard;
mod health;
mod http;
#[cfg(feature = "objects")]
pub mod kubernetes;
pub mod listener;
mod masters_service;
pub mod metrics;
pub mod peers;
#[cfg(feature = "kubernetes")]
pub mod pools;
pub mod raw;
mod renew;
pub mod restore;
pub mod roles;
pub mod services;
pub mod store;
pub mod tls;
pub mod trace;
pub mod transport;
#[cfg(feature = "ui")]
pub mod ui;
#[cfg(feature = "ui")]
pub mod web;
pub mod wire;
pub mod world;
pub mod x509;

#[cfg(test)]
mod tests;

use gristmill_raft::disk::{Folder, SledKv};
use gristmill_raft::tokio::TokioRuntime;

pub use gristmill_proto as proto;
pub use gristmill_raft as raft;

/// The replicated log's environment in production: Tokio, gRPC, sled and a folder.
#[derive(Debug)]
pub struct Production;

impl raft::Env for Production {
    type Rt = TokioRuntime;
    type Net = transport::Transport;
    type Kv = metrics::Synced<SledKv>;
    type Files = Folder;
}
