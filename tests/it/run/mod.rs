//! Jobs on one machine: built-in apps, flags, inputs, outputs and messages. `reports` tests what a job prints besides
//! its result.

mod apps;
mod cli;
mod contents;
mod dashes;
mod errors;
mod formats;
mod outputs;
mod reports;
mod signals;
#[cfg(all(feature = "scripts", feature = "ui"))]
mod terminal;
mod then;
