//! Tests of clusters: the nodes are processes on this machine, and outputs must equal those of a local `run`.
//!
//! `nodes` starts and kills processes, and `outputs` checks that readers see no partial output. `figures` measures.
//! `released` opens data that earlier releases stored. The other files are named after their subject.

pub(crate) mod access;
pub(crate) mod api;
mod apps;
mod backup;
mod code;
mod ended;
mod faults;
mod figures;
mod http_errors;
mod inputs;
mod jobs;
#[cfg(feature = "objects")]
mod kubernetes;
mod metrics;
pub(crate) mod nodes;
mod outputs;
#[cfg(feature = "scripts")]
mod parity;
mod released;
mod secrets;
mod status;
mod upgrade;
