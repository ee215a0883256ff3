//! Simulates a whole cluster in one process and one thread. The real masters, workers, replicated log, control plane
//! and data plane run over a simulated network, disks and clocks with injected faults.
//!
//! [`Test`] runs your own job on such a cluster, and finds mistakes in its functions. The modules, which are public
//! only with the feature `campaigns`, have no stable interface.
//!
//! A run is defined by a seed and a `plan::Plan`: the same seed and plan give the same `run::Outcome`, including
//! the trace hash, on any machine. The runtime (`runtime`) has virtual time and picks among ready tasks. `net`, `store`
//! and raft's disk model replace gRPC, buckets and sled. `cluster` simulates the machines and the operator, `faults`
//! injects faults, `workload` simulates users who submit the jobs in `apps`, and `invariants` checks the results from
//! outside.
//!
//! Campaigns draw plans at random. A `sweep` instead tells one small story, and strikes each of its operations in turn.
//! `scale` runs a large cluster. `paper` runs the scheduler alone on modelled machines, to predict how long jobs take on clusters of any size.
//!
//! The simulator implements no behaviour of masters or workers, and reads only sizes and digests of their state. It
//! does not cover gRPC, sled and the kernel; the process tests of the workspace do.

#![cfg_attr(not(feature = "campaigns"), allow(dead_code, unreachable_pub, unused_imports))]

mod apps;
mod assignments;
mod attempts;
mod causes;
mod cluster;
mod faults;
mod formats;
mod harness;
mod invariants;
mod knobs;
mod moments;
mod net;
mod observation;
mod parallel;
mod points;
mod random;
mod store;
mod timeline;
mod trace;
mod workload;

// The simulator's own program and tests use these modules.
#[cfg(feature = "campaigns")]
pub mod case;
#[cfg(feature = "campaigns")]
pub mod marks;
#[cfg(feature = "campaigns")]
pub mod paper;
#[cfg(feature = "campaigns")]
pub mod plan;
#[cfg(feature = "campaigns")]
pub mod run;
#[cfg(feature = "campaigns")]
pub mod runtime;
#[cfg(feature = "campaigns")]
pub mod scale;
#[cfg(feature = "campaigns")]
pub mod sweep;
#[cfg(feature = "campaigns")]
pub mod world;

#[cfg(not(feature = "campaigns"))]
mod marks;
#[cfg(not(feature = "campaigns"))]
mod plan;
#[cfg(not(feature = "campaigns"))]
mod run;
#[cfg(not(feature = "campaigns"))]
mod runtime;
#[cfg(not(feature = "campaigns"))]
mod sweep;
#[cfg(not(feature = "campaigns"))]
mod world;

pub use harness::{Expected, Failure, Files, Test};
pub use invariants::Violation;
pub use net::Weather;
pub use plan::{Death, DiskFault, Fault, Target};
pub use store::StoreWeather;
