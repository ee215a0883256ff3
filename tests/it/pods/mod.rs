//! A whole installation on this machine. The output of `gristmill k8s manifests` is applied to a fake Kubernetes,
//! whose kubelet starts masters and workers as processes. Jobs must survive all failures of these processes.

mod combined_faults;
mod complaints;
mod drills;
mod harness;
mod helm;
mod installation;
mod many;
mod reasons;
