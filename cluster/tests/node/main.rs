//! Masters and workers in one process: a real runtime, simulated disks, a store and scratch files in memory, and
//! connections between nodes that can be cut.
//!
//! `world` provides the cluster, and `gated` an app that blocks where a test wants it to. `leadership` tests masters
//! that lose their quorum, `work` workers, `steps` the results of steps, `access` users, and `notes` the events that
//! nodes report for logs and metrics. `bounds` tests the limits that are too large for the simulator.
//! `admission` tests submissions, `faulty` errors of the store, and `pods` what jobs learn from Kubernetes.

#![allow(missing_docs, unreachable_pub)]
#![allow(clippy::disallowed_methods, reason = "tests use the real clock")]

mod access;
mod admission;
mod bounds;
mod faulty;
mod gated;
mod leadership;
mod notes;
mod pods;
mod steps;
mod work;
mod world;
