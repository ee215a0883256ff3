//! The destination of a job's result: standard output, a folder, a table or a bucket. The engine writes directly to
//! standard output, and to a new folder if the job skips nothing. Otherwise it writes to a temporary folder, which is
//! published, appended or uploaded once the job is checked for accidents.

use gristmill_engine::error::Error;
use gristmill_engine::job::{Observer, Report, Target};
use gristmill_engine::output::accident;
use gristmill_engine::output::commit::{self, Held};
use gristmill_engine::output::table::folder::Staging;

use super::append::Appending;
use crate::cli::flags::JobFlags;
use crate::cli::output::{Failure, stdout};
#[cfg(feature = "objects")]
use crate::cli::{buckets, location, signals};

/// The destination of a job's result.
pub(crate) enum Destination<'f> {
    /// Standard output or a folder.
    Local(&'f JobFlags),
    /// A folder that appears only once the job is checked, and whether it is synced.
    Held(Held, bool),
    /// A table in a folder.
    Table(Staging),
    /// A folder in a bucket.
    #[cfg(feature = "objects")]
    Bucket(Box<gristmill_server::store::Output>),
}

impl<'f> Destination<'f> {
    /// Opens the destination. An existing output in a bucket is rejected here. An existing local folder is rejected
    /// later, by the engine, when the job starts.
    pub(crate) fn open(flags: &'f JobFlags) -> Result<Self, Failure> {
        #[cfg(feature = "objects")]
        if let Some(url) = flags.folder().filter(|path| location::is_bucket(path)) {
            // Install the signal handlers first, so that a signal cannot end the process before it deletes the job's
            // temporary objects.
            signals::listen().map_err(|e| Failure::System("install signal handlers", e))?;
            let output = buckets::output(url, flags.overwrite || flags.table.appends(), &flags.options().scratch)?;
            return Ok(Self::Bucket(Box::new(output)));
        }

        match flags.folder() {
            Some(table) if flags.table.appends() => Ok(Self::Table(Staging::begin(table, &flags.options().scratch)?)),
            _ => Ok(Self::Local(flags)),
        }
    }

    /// Holds the output of a local folder back, if the job could have an accident.
    pub(crate) fn hold(self) -> Result<Self, Failure> {
        let Self::Local(flags) = self else { return Ok(self) };
        let Some(path) = flags.folder() else { return Ok(self) };
        match Held::begin(path, flags.overwrite, flags.skip_bad_records)? {
            Some(held) => Ok(Self::Held(held, flags.sync)),
            None => Ok(self),
        }
    }

    /// Fails if the result of a finished job is an accident.
    pub(crate) fn judge(
        &self,
        report: &Report,
        appending: Option<&Appending>,
        allows_empty: bool,
    ) -> Result<(), Failure> {
        let Some(accident) = accident::find(&report.counters, report.output_records, allows_empty) else {
            return Ok(());
        };
        if appending.is_some_and(|appending| appending.append.is_share_of_mirror()) {
            return Ok(());
        }
        if accident.needs_rows_at_stake() && !self.replaces_rows(appending, report.output_records)? {
            return Ok(());
        }
        Err(Error::Accident(accident).into())
    }

    fn replaces_rows(&self, appending: Option<&Appending>, written: u64) -> Result<bool, Failure> {
        Ok(match (self, appending) {
            (_, Some(appending)) => appending.append.replaces_rows(written),
            (Self::Held(held, _), None) => held.replaces_rows(),
            #[cfg(feature = "objects")]
            (Self::Bucket(output), None) => output.replaces_rows()?,
            _ => false,
        })
    }

    /// Fails if the job could not write its output to the destination in `flags`.
    pub(crate) fn check(flags: &'f JobFlags) -> Result<(), Failure> {
        match (Self::open(flags)?, flags.folder()) {
            (Self::Local(_), Some(path)) => Ok(commit::check(path, flags.overwrite)?),
            _ => Ok(()),
        }
    }

    /// Where the engine writes the result.
    pub(crate) fn target(&self) -> Result<Target, Failure> {
        Ok(match self {
            Self::Local(flags) => match flags.folder() {
                Some(path) => Target::Folder { path: path.into(), overwrite: flags.overwrite },
                None => Target::Writer(Box::new(stdout::open()?)),
            },
            Self::Held(held, _) => Target::Folder { path: held.folder(), overwrite: false },
            Self::Table(staging) => Target::Folder { path: staging.folder(), overwrite: false },
            #[cfg(feature = "objects")]
            Self::Bucket(output) => Target::Folder { path: output.folder(), overwrite: false },
        })
    }

    /// Commits a change of a table for which no job needs to run.
    pub(crate) fn commit_without_rows(self, app: &str, appending: &Appending) -> Result<(), Failure> {
        if let Target::Folder { path, .. } = self.target()? {
            let bad_records = 0;
            let manifest = commit::Manifest::new(app, Vec::new(), Default::default(), bad_records);
            let write = || {
                std::fs::create_dir_all(&path)?;
                std::fs::write(path.join(commit::SUCCESS), manifest.to_bytes()?)
            };
            write().map_err(|source| Failure::File { action: "write", path: path.clone(), source })?;
        }
        self.publish(Some(appending), &())
    }

    /// Publishes the output of a completed job, or adds it to its table, unless the engine has already published it.
    pub(crate) fn publish(self, appending: Option<&Appending>, observer: &dyn Observer) -> Result<(), Failure> {
        match (self, appending) {
            (Self::Held(held, sync), _) => {
                if let Some(note) = held.publish(sync)? {
                    observer.note(&note);
                }
            }
            (Self::Table(staging), Some(Appending { append, job })) => staging.commit(append, job)?,
            #[cfg(feature = "objects")]
            (Self::Bucket(output), Some(Appending { append, job })) => output.append(append, job, &signals::STOP)?,
            #[cfg(feature = "objects")]
            (Self::Bucket(output), None) => output.publish(&signals::STOP)?,
            _ => {}
        }
        Ok(())
    }
}
