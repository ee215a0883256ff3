//! Internal to Gristmill: this crate has no stable interface.
//!
//! Gristmill on Kubernetes: creates the worker pods that the leader requests, and runs jobs that are defined as
//! Kubernetes objects.
//!
//! [`pods::Launcher`] creates pods for the worker pools that a folder of files defines ([`pool`]). [`pod`] builds the
//! pods, and `reason` explains their state. [`crd`] defines the MapReduceJob resource and [`operator`] reconciles it.
//! [`secrets`] creates certificates, [`doctor`] diagnoses an installation, and [`manifests`] prints the manifests to
//! install. Leader election, scaling and job state are handled by Gristmill itself, and are not stored in Kubernetes.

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
mod reason;
pub mod secrets;
