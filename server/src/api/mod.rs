//! The calls that a node serves.
//!
//! Each call passes `guard`, which checks the caller, and reaches one of the gRPC `services`. `http` offers the same
//! calls as JSON. Health checks (`health`) need no login.

pub mod admin;
pub(crate) mod apps;
mod budget;
pub mod data;
pub(crate) mod guard;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod masters;
pub(crate) mod services;
#[cfg(feature = "objects")]
pub mod token_review;
