//! The destination of a job's result: standard output, a folder, a table or a bucket. The engine writes directly to the
//! first two. For a table or a bucket, it writes to a temporary folder, which is appended or uploaded once it is
//! complete.

use gristmill_engine::job::Target;
use gristmill_engine::output::commit;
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
            Some(table) if flags.table.appends() => {
                Ok(Self::Table(Staging::begin_with_scratch(table, &flags.options().scratch)?))
            }
            _ => Ok(Self::Local(flags)),
        }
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
        self.publish(Some(appending))
    }

    /// Publishes the output of a completed job in a bucket, or adds it to its table. The engine has already published
    /// all other kinds of output.
    pub(crate) fn publish(self, appending: Option<&Appending>) -> Result<(), Failure> {
        match (self, appending) {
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
