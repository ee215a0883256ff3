//! Resource limits of this process that a job may reach. Only the limit on open files is raised. Other limits are
//! reported when they are reached.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the limit on open files to the hard limit, because a job keeps every part open. The default is lower only to
/// protect programs that use `select`, which cannot handle large file descriptor numbers.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    // If this fails, the old limit stays, and a job that needs more files reports an error.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}
