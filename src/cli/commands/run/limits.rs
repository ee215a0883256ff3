//! Limits of the system on this process that a job may reach. Only the limit on open files is raised; other limits are
//! reported when they are reached.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the limit on open files to the highest allowed value, because every part is an open file. The lower default
/// is for programs that use `select`, which cannot wait for high file descriptors.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    // If this fails, the old limit stays, and a job that needs more files reports an error.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}
