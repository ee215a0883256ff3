//! The control plane in one process: tests of single rules, and random histories with all kinds of faults. `world` has
//! a log, replicas, a leader and simulated workers (`worker`); `ledger` checks the invariants.

#![allow(missing_docs, unreachable_pub)]
#![allow(clippy::disallowed_methods, reason = "tests measure their own memory")]

mod access;
mod counters;
mod follow_ups;
mod helpers;
mod history;
mod lifecycle;
mod maps;
mod metrics;
mod missing;
mod model;
mod pace;
mod passes;
mod pools;
mod restored;
mod rules;
mod size;
mod state;
mod streams;
mod teams;
mod time_left;
mod world;
