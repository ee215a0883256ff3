//! An output in a folder that is held back until the caller has checked its job for [accidents](crate::output::accident).

use std::io;
use std::path::{Path, PathBuf};

use super::{Manifest, Pending, note_on_leftover, read_manifest};
use crate::error::Error;

/// A hidden folder for a job to write its output to. Dropping it leaves the real output as it was.
#[derive(Debug)]
pub struct Held(Pending);

impl Held {
    /// Begins an output. `None` if the job can have no accident, and so may publish by itself: it replaces nothing, and
    /// may skip no record.
    ///
    /// # Errors
    /// Fails if the job could not publish its output at `target`.
    pub fn begin(target: &Path, overwrite: bool, skip_bad_records: u64) -> Result<Option<Self>, Error> {
        // A process that died during an exchange has left the old output under another name.
        if overwrite {
            super::recover(target);
        }

        let replaces = overwrite && target.exists();
        if !replaces && skip_bad_records == 0 {
            return Ok(None);
        }
        Ok(Some(Self(Pending::begin(target, overwrite)?)))
    }

    /// The folder that the job writes to. It does not exist yet.
    pub fn folder(&self) -> PathBuf {
        self.0.inner()
    }

    /// Whether publishing would replace an output that has records.
    pub fn replaces_rows(&self) -> bool {
        match read_manifest(&self.0.target()) {
            Ok(bytes) => Manifest::may_list_records(&bytes),
            Err(e) => e.kind() != io::ErrorKind::NotFound,
        }
    }

    /// Publishes the job's output. `sync` makes it durable first. Returns a note for the user, if there is one.
    ///
    /// # Errors
    /// Fails if the name is taken by now, or the folder cannot be written.
    pub fn publish(self, sync: bool) -> Result<Option<String>, Error> {
        let target = self.0.target();
        let earlier_bad_records = &[];
        self.0.publish_inner(earlier_bad_records, sync)?;
        Ok(note_on_leftover(&target))
    }
}
