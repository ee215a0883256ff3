//! Tests of the replicated log through its public interface, in one binary so that openraft is compiled for it only
//! once.
//!
//! `cluster` and `snapshot` test nodes in one process, `disk` tests the implementations of the disk
//! interface, and `bounded`, `corruption`, `crash` and `refusals` test real folders. The other modules are shared
//! helpers.

mod bounded;
mod cluster;
mod corruption;
mod count;
mod crash;
mod disk;
mod forgetful;
mod program;
mod real;
mod refusals;
mod rounds;
mod snapshot;
mod support;
