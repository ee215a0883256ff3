//! Internal to Gristmill: this crate has no stable interface.
//!
//! The cluster's logic, without any networking: the replicated state and the leader's decisions ([`control`]), master
//! and worker nodes ([`node`]), passwords and tokens ([`auth`]), the shared [`store`], and publishing outputs in the
//! store ([`publish`]).
//!
//! The program supplies the network, a clock and threads; the simulator supplies virtual ones. Data is processed in
//! `gristmill-engine`.

pub mod auth;
#[cfg(feature = "bench")]
pub mod bench;
pub mod control;
pub mod node;
pub mod publish;
pub mod store;
