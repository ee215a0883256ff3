//! Installations on a real Kubernetes, with real pods. `k8s/tests/cluster/test` builds the images, starts a cluster and
//! runs these tests; a plain `cargo test` lists them as ignored.
//!
//! `namespace` calls kubectl and Helm, and `harness` installs the chart and runs jobs at a test's pace.

mod complaints;
mod harness;
mod installation;
mod many;
mod namespace;
mod pages;
mod reasons;
mod upgrades;
