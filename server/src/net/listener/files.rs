//! Keeps the number of connections below the process's limit on open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Number of file descriptors reserved for everything except connections, such as the log, scratch files and inputs.
const RESERVED_FILES: u64 = 1024;

/// Maximum number of open connections: `wanted`, or fewer if the process's limit on open files is too low. Raises the
/// soft limit as far as needed and as the hard limit allows.
pub(super) fn connections(wanted: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let soft = limit.current.unwrap_or(u64::MAX);
    let hard = limit.maximum.unwrap_or(u64::MAX);
    let enough = hard.min(wanted as u64 + RESERVED_FILES);
    let mut files = soft;
    if soft < enough {
        let raised = Rlimit { current: Some(enough), maximum: limit.maximum };
        if setrlimit(Resource::Nofile, raised).is_ok() {
            files = enough;
        }
    }
    fit_to_file_limit(wanted, files)
}

fn fit_to_file_limit(wanted: usize, files: u64) -> usize {
    let available = files - RESERVED_FILES.min(files / 2);
    wanted.min(usize::try_from(available).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_open_files_are_reserved() {
        for (wanted, files, connections) in [
            (16_384, u64::MAX, 16_384),
            (16_384, 1 << 20, 16_384),
            (16_384, 4096, 3072),
            (16_384, 1024, 512),
            (10, 64, 10),
        ] {
            assert_eq!(fit_to_file_limit(wanted, files), connections, "{wanted} of {files}");
        }
    }
}
