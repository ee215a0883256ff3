//! The commands, with a file or folder for each. `cluster` contains the commands that run a cluster's nodes or send
//! requests to them.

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
pub(crate) mod table;
