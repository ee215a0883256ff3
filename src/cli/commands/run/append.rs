//! Appending to a table from a local job: reads the table's state, and finds out which inputs are new.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use gristmill_engine::error::Error;
use gristmill_engine::input::{Input, Listing, Source};
use gristmill_engine::output::table::{self, Append, Table};

use crate::cli::flags::{ALL_INPUTS, JobFlags};
use crate::cli::inputs::Named;
use crate::cli::output::Failure;

/// An append whose job has not run yet.
pub(crate) struct Appending {
    pub(crate) append: Append,
    /// A random id that identifies the job in the table.
    pub(crate) job: String,
}

/// The state of the table that a job appends to, read before the job's inputs were listed.
pub(super) struct TableSnapshot<'f> {
    flags: &'f JobFlags,
    output: &'f Path,
    table: Option<Table>,
}

impl<'f> TableSnapshot<'f> {
    /// Reads the table. `None` if the job does not append to one.
    pub(super) fn read(flags: &'f JobFlags) -> Result<Option<Self>, Failure> {
        let Some(output) = flags.folder() else { return Ok(None) };
        if !flags.table.appends() {
            return Ok(None);
        }

        #[cfg(feature = "objects")]
        if crate::cli::location::is_bucket(output) {
            return Ok(Some(Self { flags, output, table: crate::cli::buckets::table(output)? }));
        }
        Ok(Some(Self { flags, output, table: table::folder::read(output)? }))
    }

    /// Begins the append. With `--only-new`, removes the inputs that were already added to the table.
    pub(super) fn begin(self, listing: &mut Listing, named: &mut Named) -> Result<Appending, Failure> {
        let mut append = Append::new(self.table.as_ref(), self.flags.table.replace_partitions);
        let only_new = &self.flags.table.only_new;
        let is_known = |name: &String| name == ALL_INPUTS || named.contains_key(name);
        if let Some(name) = only_new.iter().find(|name| !is_known(name)) {
            return Err(Failure::Usage(format!("--only-new={name}: the job has no input of this name")));
        }

        if named.is_empty() && !only_new.is_empty() {
            self.keep_new(&mut listing.inputs, &mut append)?;
        } else if !only_new.is_empty() {
            for (name, inputs) in named.iter_mut() {
                if only_new.iter().any(|selected| selected == ALL_INPUTS || selected == name) {
                    self.keep_new(inputs, &mut append)?;
                }
            }
            listing.inputs = named.values().flatten().cloned().collect();
        }

        // Each `RandomState` has its own random keys, so the two hashes make a random id.
        let high = RandomState::new().hash_one(0);
        let low = RandomState::new().hash_one(1);
        Ok(Appending { append, job: format!("{high:016x}{low:016x}") })
    }

    fn keep_new(&self, inputs: &mut Vec<Input>, append: &mut Append) -> Result<(), Failure> {
        let mut folders = BTreeMap::new();
        for input in std::mem::take(inputs) {
            let (name, version) = identity(&input, &mut folders)?;
            let is_new = append.admit_file(self.table.as_ref(), &name, input.len, &version);
            let is_new = is_new.map_err(|why| Error::Table { table: self.output.into(), why })?;
            if is_new {
                inputs.push(input);
            }
        }
        Ok(())
    }
}

/// The name and version that identify an input in a table. `folders` caches the real paths of folders.
fn identity(input: &Input, folders: &mut BTreeMap<PathBuf, PathBuf>) -> Result<(String, String), Failure> {
    let failed = |source| Failure::File { action: "look up", path: input.path.clone(), source };
    match (&input.source, input.path.parent().zip(input.path.file_name())) {
        (Source::Remote(remote), _) => Ok((input.name().into(), remote.0.version().unwrap_or_default())),
        (Source::File, Some((folder, file))) => {
            if !folders.contains_key(folder) {
                let real_folder = Path::new(".").join(folder).canonicalize().map_err(failed)?;
                folders.insert(folder.into(), real_folder);
            }
            let real = Input { path: folders[folder].join(file), ..input.clone() };
            let meta = input.path.metadata().map_err(failed)?;
            Ok((real.name().into(), format!("{}.{:09}", meta.mtime(), meta.mtime_nsec())))
        }
        _ => Err(Failure::Usage(format!("--only-new needs files, but {} can be read only once", input.name()))),
    }
}
