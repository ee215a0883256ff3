//! Gristmill on Kubernetes: creates the worker pods that the engine's leader wants, and runs jobs that are Kubernetes
//! objects.
//!
//! [`pods::Launcher`] creates pods for the pools of a folder ([`pool`]); [`pod`] builds them, and [`reason`] explains their
//! state. [`crd`] defines the MapReduceJob resource and [`operator`] reconciles it. [`secrets`] creates certificates,
//! [`doctor`] diagnoses an installation, and [`manifests`] prints one. Leader election, scaling and the state of jobs belong
//! to the engine, and are not stored in Kubernetes.

pub mod client;
pub mod crd;
pub mod doctor;
pub mod events;
mod json;
pub mod manifests;
pub mod operator;
pub mod pod;
pub mod pods;
pub mod pool;
pub mod reason;
pub mod secrets;
