//! A local job that commits to a table: reads the table's state, and finds out which inputs the job must read.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use gristmill_engine::error::{Error, Message};
use gristmill_engine::input::{Hidden, Input, Listing, Source};
use gristmill_engine::output::table::{self, Append, Care, File, Selection, Table};

use super::compare;
use crate::cli::commands::table::read_table;
use crate::cli::flags::{ALL_INPUTS, JobFlags};
use crate::cli::inputs::Named;
use crate::cli::location;
use crate::cli::output::Failure;

/// The files, folders and globs of a job's named inputs.
pub(super) type Specs = BTreeMap<String, Vec<String>>;

/// An append whose job has not run yet.
pub(crate) struct Appending {
    pub(crate) append: Append,
    /// A random id that identifies the job in the table.
    pub(crate) job: String,
}

impl Appending {
    fn new(append: Append) -> Self {
        // Each `RandomState` has its own random keys, so the two hashes make a random id.
        let high = RandomState::new().hash_one(0);
        let low = RandomState::new().hash_one(1);
        Self { append, job: format!("{high:016x}{low:016x}") }
    }
}

/// The state of the table that a job appends to, read before the job's inputs were listed.
pub(super) struct TableSnapshot<'f> {
    flags: &'f JobFlags,
    specs: &'f Specs,
    output: &'f Path,
    table: Option<Table>,
}

impl<'f> TableSnapshot<'f> {
    /// Reads the table. `None` if the job does not append to one.
    pub(super) fn read(flags: &'f JobFlags, specs: &'f Specs) -> Result<Option<Self>, Failure> {
        let Some(output) = flags.folder() else { return Ok(None) };
        if !flags.table.appends() {
            return Ok(None);
        }

        #[cfg(feature = "objects")]
        if location::is_bucket(output) {
            return Ok(Some(Self { flags, specs, output, table: crate::cli::buckets::table(output)? }));
        }
        Ok(Some(Self { flags, specs, output, table: table::folder::read(output)? }))
    }

    /// Whether `--only-new` applies to the input of this name.
    fn records(&self, input: &str) -> bool {
        self.flags.table.only_new.iter().any(|name| name == ALL_INPUTS || name == input)
    }

    /// Whether a spec of an input need not have files. An inbox may be empty, but a glob or a URL that the table has
    /// never had is more likely mistyped.
    pub(super) fn may_be_empty(&self, input: &str, spec: &OsStr) -> bool {
        let is_known = || {
            let source = source_of(spec);
            self.table.as_ref().zip(source).is_some_and(|(table, source)| table.knows_source(&source))
        };
        self.flags.table.append && self.records(input) && (Path::new(spec).is_dir() || is_known())
    }

    /// Begins the job. With `--only-new`, removes the inputs that it must not read.
    pub(super) fn begin(self, listing: &mut Listing, named: &mut Named) -> Result<Appending, Failure> {
        let only_new = &self.flags.table.only_new;
        let is_known = |name: &String| name == ALL_INPUTS || named.contains_key(name);
        if let Some(name) = only_new.iter().find(|name| !is_known(name)) {
            return Err(Failure::Usage(format!("--only-new={name}: the job has no input of this name")));
        }
        if only_new.is_empty() {
            return Ok(Appending::new(self.begin_unrecorded(listing)?));
        }

        self.check_settled(listing, named)?;

        let mut lookups: Vec<Input> = Vec::new();
        if self.flags.table.choices().mirror.is_some() {
            let others = named.iter().filter(|(name, _)| !self.records(name));
            lookups.extend(others.flat_map(|(_, inputs)| inputs).cloned());
        }
        let lookups: Vec<&Input> = lookups.iter().collect();

        let mut lists: Vec<&mut Vec<Input>> = Vec::new();
        if named.is_empty() {
            lists.push(&mut listing.inputs);
        }
        lists.extend(named.iter_mut().filter(|(name, _)| self.records(name)).map(|(_, inputs)| inputs));

        let offered: Vec<&Input> = lists.iter().flat_map(|inputs| inputs.iter()).collect();
        let files = files_of(&offered)?;
        let names: Vec<String> = files.iter().map(|file| file.name.clone()).collect();
        let mut append =
            self.select(files, names.iter().map(String::as_str).zip(offered.clone()).collect(), &lookups)?;
        for (name, input) in names.iter().zip(offered) {
            append.list_as(name, &input.name());
        }

        let mut names = names.iter();
        for inputs in lists {
            let mut kept = BTreeSet::new();
            inputs.retain(|_| names.next().is_some_and(|name| append.records(name) && kept.insert(name)));
        }
        if !named.is_empty() {
            listing.inputs = named.values().flatten().cloned().collect();
        }
        Ok(Appending::new(append))
    }

    /// See [`Hidden::check_settled`].
    fn check_settled(&self, listing: &Listing, named: &Named) -> Result<(), Failure> {
        let mut specs: Vec<String> = self.specs.values().flatten().cloned().collect();
        specs.extend(self.flags.input.iter().map(|spec| spec.to_string_lossy().into_owned()));
        let check = |input_name: &str, files: &[Input]| {
            let hidden = Hidden::of_input(input_name);
            let settled = files.iter().try_for_each(|file| hidden.check_settled(&file.name(), &specs));
            settled.map_err(|e| Failure::Usage(e.to_string()))
        };

        if named.is_empty() && self.flags.inputs_from.is_none() {
            check("", &listing.inputs)?;
        }
        for (name, files) in named.iter().filter(|(name, _)| self.records(name)) {
            check(name, files)?;
        }
        Ok(())
    }

    fn begin_unrecorded(&self, listing: &Listing) -> Result<Append, Failure> {
        let choices = self.flags.table.choices();
        if !choices.replaces_partitions && !self.table.as_ref().is_some_and(Table::has_inputs) {
            return Ok(Append::begin(self.table.as_ref(), &choices));
        }

        let files = files_of(&stored_inputs(listing))?;
        let sources = sources_of(self.flags, self.specs, |_| true);
        Ok(Selection::new(self.table.as_ref(), &choices, sources, files).finish_unrecorded())
    }

    /// Compares files with those that the table has recorded. `inputs` has the input of each file's name. `lookups` are
    /// the other inputs of a mirror.
    fn select(&self, files: Vec<File>, inputs: BTreeMap<&str, &Input>, lookups: &[&Input]) -> Result<Append, Failure> {
        let refused = |why| Error::Table { table: self.output.into(), why };
        let choices = self.flags.table.choices();
        let sources = sources_of(self.flags, self.specs, |input| self.records(input));
        if (choices.rebuilds || choices.mirror.is_some())
            && let Some(table) = &self.table
            && let Some(folder) = source_of(self.output.as_os_str())
        {
            let records_inputs = true;
            table.check_overwrite(&folder, &sources, records_inputs).map_err(refused)?;
        }

        let mut selection = Selection::new(self.table.as_ref(), &choices, sources, files);
        for folder in selection.possible_upstreams() {
            match read_table(Path::new(&folder)) {
                Ok(Some(upstream)) => selection.add_upstream(folder, upstream),
                Err(e) if !is_denied(&e) => return Err(e),
                _ => {}
            }
        }
        if let Some(home) = home_of(self.output) {
            selection.set_home(home);
        }
        selection.find_moves(is_vacated);

        let lookup_files = files_of(lookups)?;
        selection.set_lookups(lookup_files.clone());
        let mut inputs: BTreeMap<&str, &Input> = inputs;
        inputs.extend(lookup_files.iter().map(|file| file.name.as_str()).zip(lookups.iter().copied()));

        compare::examine_files(&mut selection, &inputs)?;
        compare::look_up_unoffered(&mut selection)?;
        Ok(selection.finish().map_err(refused)?)
    }

    /// Begins a job that takes care of the table, and removes the inputs that it does not merge.
    pub(super) fn begin_care(self, care: &Care, listing: &mut Listing) -> Result<Appending, Failure> {
        let path_of = |input: &'_ Input| Some(input.path.strip_prefix(self.output).ok()?.to_str()?.to_string());
        let paths: Vec<_> = listing.inputs.iter().map(|input| path_of(input).unwrap_or_default()).collect();
        let sizes = paths.iter().zip(&listing.inputs).map(|(path, input)| (path.as_str(), input.len)).collect();

        let append = care.begin(self.table.as_ref(), &sizes, &self.flags.table.choices());
        let append = append
            .map_err(|why| Failure::Table(Message::from(format!("cannot change {}: ", self.output.display())) + why))?;
        listing.inputs.retain(|input| path_of(input).is_some_and(|path| append.merges(&path)));
        Ok(Appending::new(append))
    }

    /// Whether the job reads the table's parts.
    pub(super) fn needs_parts(&self, care: &Care) -> bool {
        self.table.is_some() && matches!(care, Care::Compact(_))
    }
}

/// Refuses a plain `--overwrite` of a table that would then add its inputs again.
pub(super) fn check_overwrite(flags: &JobFlags, specs: &Specs, listing: &Listing) -> Result<(), Failure> {
    if !flags.overwrite {
        return Ok(());
    }

    let Some(output) = flags.folder() else { return Ok(()) };
    let Ok(Some(table)) = read_table(output) else { return Ok(()) };
    if !table.has_inputs() {
        return Ok(());
    }

    let Some(folder) = source_of(output.as_os_str()) else { return Ok(()) };
    let mut sources = sources_of(flags, specs, |_| true);
    sources.extend(files_of(&stored_inputs(listing))?.into_iter().map(|file| file.name + "/"));
    let rebuilds = false;
    let checked = table.check_overwrite(&folder, &sources, rebuilds);
    checked.map_err(|why| Failure::Table(Message::from(format!("cannot overwrite {}: ", output.display())) + why))
}

fn is_denied(failure: &Failure) -> bool {
    let (Failure::File { source, .. } | Failure::Engine(Error::Write { source, .. })) = failure else { return false };
    source.kind() == io::ErrorKind::PermissionDenied
}

/// The inputs that are files or objects.
fn stored_inputs(listing: &Listing) -> Vec<&Input> {
    listing.inputs.iter().filter(|input| matches!(input.source, Source::File | Source::Remote(_))).collect()
}

/// The sources of the inputs whose names are chosen.
fn sources_of(flags: &JobFlags, specs: &Specs, is_chosen: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let named = specs.iter().filter(|(name, _)| is_chosen(name)).flat_map(|(_, specs)| specs).map(OsStr::new);
    flags.input.iter().map(OsString::as_os_str).chain(named).filter_map(source_of).collect()
}

/// The source that a folder, a glob or a URL stands for; `None` for a file.
fn source_of(spec: &OsStr) -> Option<String> {
    let spec = PathBuf::from(location::path(spec, "").ok()?);
    if location::is_bucket(&spec) {
        return Some(table::source_of(spec.to_str()?));
    }

    let folder = match spec.metadata() {
        Ok(metadata) if metadata.is_dir() => spec,
        Ok(_) => return None,
        Err(_) => table::source_of(spec.to_str()?).into(),
    };
    let real = Path::new(".").join(folder).canonicalize().ok()?;
    Some(format!("{}/", name_of(real).trim_end_matches('/')))
}

/// The real path of a table on this machine, which may not exist yet.
fn home_of(table: &Path) -> Option<String> {
    if location::is_bucket(table) {
        return None;
    }

    let table = std::path::absolute(table).ok()?;
    let (existing, real) = table.ancestors().find_map(|folder| Some((folder, folder.canonicalize().ok()?)))?;
    let home = name_of(real.join(table.strip_prefix(existing).ok()?));
    Some(format!("{}/", home.trim_end_matches('/')))
}

fn name_of(path: PathBuf) -> String {
    Input { path, len: 0, compression: None, source: Source::File }.name().into()
}

/// Whether the folder `old` of this machine is gone, or leads to `new`.
fn is_vacated(old: &str, new: &str) -> bool {
    match Path::new(old).canonicalize() {
        Ok(real) => real == Path::new(new),
        Err(e) => old.starts_with('/') && e.kind() == io::ErrorKind::NotFound,
    }
}

/// The names and versions under which a table records these inputs.
fn files_of(inputs: &[&Input]) -> Result<Vec<File>, Failure> {
    let mut real_folders: BTreeMap<&Path, PathBuf> = BTreeMap::new();
    let mut files = Vec::new();
    for input in inputs {
        let failed = |source| Failure::File { action: "look up", path: input.path.clone(), source };
        let len = input.len;
        files.push(match (&input.source, input.path.parent().zip(input.path.file_name())) {
            (Source::Remote(remote), _) => {
                let version = remote.0.version().unwrap_or_default();
                File { name: input.name().into(), len, version, has_exact_time: false }
            }
            (Source::File, Some((folder, file))) => {
                if !real_folders.contains_key(folder) {
                    real_folders.insert(folder, Path::new(".").join(folder).canonicalize().map_err(failed)?);
                }

                let meta = input.path.metadata().map_err(failed)?;
                let modified = format!("{}.{:09}", meta.mtime(), meta.mtime_nsec());
                let changed_ns = i128::from(meta.ctime()) * 1_000_000_000 + i128::from(meta.ctime_nsec());
                let version = File::version_from_times(&modified, changed_ns);
                File {
                    name: name_of(real_folders[folder].join(file)),
                    len,
                    version,
                    has_exact_time: meta.mtime_nsec() != 0,
                }
            }
            _ => {
                return Err(Failure::Usage(format!(
                    "--only-new needs files, but {} can be read only once",
                    input.name()
                )));
            }
        });
    }
    Ok(files)
}
