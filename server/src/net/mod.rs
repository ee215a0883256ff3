//! Connections between nodes, and from clients.
//!
//! `listener` accepts them, [`connector`] opens them, and [`channels`] keeps two for each peer. [`wire`] secures both
//! directions. `transport` and `peers` carry the messages of the replicated log.

pub(crate) mod address;
pub mod channels;
pub mod connector;
pub mod grpc_status;
pub(crate) mod listener;
pub(crate) mod peers;
pub mod raw;
pub(crate) mod routes;
pub(crate) mod transport;
pub mod wire;
pub(crate) mod worker_level;
