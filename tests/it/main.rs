//! Runs the program as its users do, and checks its output and the files that it writes.
//!
//! `program` runs it to completion, and `process` runs it in the background. `tools` locates external
//! programs, `http` has building blocks for test servers, and `share` selects a subset of cases. The
//! other modules are named after their subject: `boot` tests how nodes start and stop, and `kubernetes`
//! tests real pods. The engine has its own tests in its crate.

#[cfg(feature = "cluster")]
mod boot;
#[cfg(all(feature = "scripts", feature = "ui"))]
mod browser;
#[cfg(feature = "cluster")]
mod client;
#[cfg(feature = "cluster")]
mod cluster;
mod code;
#[cfg(feature = "cluster")]
mod connecting;
#[cfg(feature = "objects")]
mod data;
mod datasets;
#[cfg(all(feature = "kubernetes", feature = "scripts", feature = "ui", feature = "wasm"))]
mod docs;
#[cfg(feature = "cluster")]
mod history;
#[cfg(feature = "cluster")]
mod hostile_clients;
#[cfg(feature = "objects")]
mod http;
#[cfg(all(feature = "kubernetes", feature = "scripts", feature = "ui", feature = "wasm"))]
mod kubernetes;
#[cfg(all(feature = "cluster", feature = "scripts"))]
mod mistakes;
#[cfg(all(feature = "objects", feature = "scripts", feature = "ui"))]
mod private;
#[cfg(feature = "cluster")]
mod process;
mod program;
#[cfg(feature = "cluster")]
mod raft;
mod run;
mod share;
#[cfg(all(feature = "cluster", feature = "scripts"))]
mod shared_folders;
#[cfg(feature = "objects")]
mod stores;
mod tidy;
#[cfg(feature = "cluster")]
mod tls;
mod tools;
mod wording;
