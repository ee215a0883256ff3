//! Tests of clusters: the nodes are processes on this machine, and outputs must equal those of a local `run`.
//!
//! `nodes` starts and kills processes, `net` cuts their connections, and `outputs` checks that readers see no partial
//! output. `points` kills nodes at each step of a job, and `chaos` at random. `figures` and `straggler` measure.
//! `released` opens data that earlier releases stored. The other files are named after their subject.

mod access;
pub(crate) mod api;
mod apps;
mod backup;
mod chaos;
mod ended;
mod figures;
mod http_errors;
mod inputs;
mod jobs;
#[cfg(feature = "objects")]
mod kubernetes;
mod metrics;
mod net;
pub(crate) mod nodes;
mod outputs;
mod points;
mod released;
mod secrets;
#[cfg(feature = "scripts")]
mod shipped;
mod side_files;
mod status;
#[cfg(feature = "scripts")]
mod steps;
mod straggler;
mod upgrade;
mod usercode;
