//! Connections between nodes, and from clients.
//!
//! [`listener`] accepts them, [`connector`] opens them, and [`channels`] keeps two for each peer. [`wire`] secures both
//! directions. [`transport`] and [`peers`] carry the messages of the replicated log.

pub mod address;
pub mod channels;
pub mod connector;
pub mod grpc_status;
pub mod listener;
pub mod peers;
pub mod raw;
pub(crate) mod routes;
pub mod transport;
pub mod wire;
pub(crate) mod worker_level;
