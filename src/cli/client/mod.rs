//! The client of a cluster, which all commands that call one share.
//!
//! `connect` finds the cluster by flags, `context` and the remembered `masters`. `bearer` sends the token from
//! `credentials` with each `call`.

pub(crate) mod bearer;
pub(crate) mod call;
pub(crate) mod connect;
pub(crate) mod context;
pub(crate) mod credentials;
pub(crate) mod masters;
