//! Clusters with faults. `points` kills nodes at each failpoint, `chaos` at random, and `net` cuts their connections.
//! `straggler` measures the cost of a slow worker.

mod chaos;
pub(super) mod net;
mod points;
mod straggler;
