//! Runs the program as its users do, and checks its output and the files that it writes.
//!
//! `program` runs it to its end, `process` runs it in the background, and `http` has parts for test servers. The other
//! modules are named after their subject: `telling` tests messages, reports and progress, `boot` how nodes start and
//! stop, `door` faulty and hostile clients, and `pods` Kubernetes. The engine has its own tests in its crate.

mod apps;
#[cfg(feature = "cluster")]
mod boot;
#[cfg(all(feature = "scripts", feature = "ui"))]
mod browser;
mod cli;
#[cfg(feature = "cluster")]
mod cluster;
mod contents;
mod dashes;
#[cfg(feature = "objects")]
mod data;
#[cfg(all(feature = "kubernetes", feature = "scripts", feature = "ui", feature = "wasm"))]
mod docs;
#[cfg(feature = "cluster")]
mod door;
#[cfg(feature = "scripts")]
mod environments;
mod errors;
mod formats;
#[cfg(feature = "scripts")]
mod hadoop;
#[cfg(feature = "cluster")]
mod history;
#[cfg(feature = "objects")]
mod http;
#[cfg(all(feature = "cluster", feature = "scripts"))]
mod mistakes;
#[cfg(feature = "scripts")]
mod mrjob;
#[cfg(feature = "scripts")]
mod old_scripts;
mod outputs;
#[cfg(feature = "kubernetes")]
mod pods;
#[cfg(feature = "cluster")]
mod process;
mod program;
#[cfg(feature = "scripts")]
mod python;
#[cfg(feature = "cluster")]
mod raft;
#[cfg(feature = "cluster")]
mod reach;
#[cfg(feature = "scripts")]
mod sandbox;
#[cfg(feature = "scripts")]
mod scripts;
mod signals;
#[cfg(feature = "scripts")]
mod steps;
#[cfg(feature = "objects")]
mod stores;
#[cfg(feature = "scripts")]
mod streaming;
mod telling;
#[cfg(all(feature = "scripts", feature = "ui"))]
mod terminal;
mod then;
mod tidy;
#[cfg(feature = "scripts")]
mod ties;
#[cfg(feature = "cluster")]
mod tls;
#[cfg(feature = "wasm")]
mod wasm;
mod wording;
