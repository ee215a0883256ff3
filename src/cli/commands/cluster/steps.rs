//! Finds the steps of an app for `submit` and `app push`. Masters run no user code, so it is loaded on this machine.

use clap::ArgMatches;
use gristmill_engine::exec::Threads;
use gristmill_engine::job::{Context, Options};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::steps::Steps;

use crate::cli::output::Failure;
use crate::cli::output::progress::{ProgressObserver, announce_if_slow};
use crate::cli::{program, signals};

/// Loads an app whose files are on this machine, and returns its steps, if any. Prints nothing unless `is_verbose` is
/// set.
pub(super) fn load(entry: &Entry, matches: &ArgMatches, is_verbose: bool) -> Result<Option<Steps>, Failure> {
    let load = || -> Result<_, Failure> {
        let exec = Threads::new(1).map_err(|e| Failure::System("start threads", e))?;
        let observer = ProgressObserver::new(&program(), is_verbose);
        let context = Context { exec: &exec, observer: &observer, stop: &signals::STOP };
        let job = entry.job(matches, Files::Here)?;
        Ok(job.steps(&Options::default(), &context)?)
    };
    if is_verbose { announce_if_slow("loading the job", load) } else { load() }
}

/// Like [`load`], for flags that name `files` without their folders. The files are linked into a temporary folder,
/// which is the working directory during the load.
#[cfg(feature = "scripts")]
pub(super) fn load_pushed(
    entry: &Entry,
    flags: &[String],
    files: &[std::path::PathBuf],
) -> Result<Option<Steps>, Failure> {
    let failed = |e| Failure::System("link the app's files into a temporary folder", e);
    let folder = tempfile::tempdir().map_err(failed)?;
    let before = std::env::current_dir().map_err(failed)?;
    for file in files {
        let link = folder.path().join(file.file_name().unwrap_or_default());
        std::os::unix::fs::symlink(before.join(file), link).map_err(failed)?;
    }

    let matches = entry.command().no_binary_name(true).try_get_matches_from(flags)?;
    std::env::set_current_dir(&folder).map_err(failed)?;
    let is_verbose = true;
    let steps = load(entry, &matches, is_verbose);
    std::env::set_current_dir(before).map_err(failed)?;
    steps
}
