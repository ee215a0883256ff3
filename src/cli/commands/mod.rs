//! The commands: a file or folder for each. `cluster` has those that run or call the nodes of a cluster.

pub(crate) mod apps;
pub(crate) mod cat;
#[cfg(feature = "cluster")]
pub(crate) mod cluster;
pub(crate) mod completions;
#[cfg(feature = "scripts")]
pub(crate) mod hadoop;
pub(crate) mod man;
#[cfg(feature = "cluster")]
pub(crate) mod raft;
pub(crate) mod run;
#[cfg(feature = "scripts")]
pub(crate) mod session;
