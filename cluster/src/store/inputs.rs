//! Lists the objects that a job reads.
//!
//! In a bucket, the parts of an output appear one by one during publishing, and stay if publishing fails. So only the
//! parts listed in the output's `_SUCCESS` are read, and an unfinished output is rejected. In a folder store, outputs
//! appear atomically, so `_SUCCESS` is consulted only if a job has appended to the output.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};
use gristmill_engine::error::{Advice, Message};
use gristmill_engine::input::{self, Hidden, Outputs};
use gristmill_engine::knob;
use gristmill_engine::output::commit::{Manifest, SUCCESS};
use gristmill_engine::output::table::{Listed, MAX_MANIFEST, is_versioned};

use super::table_logs::refuse_tables;
use super::{Error, Kind, Meta, Name, Page, Pattern, Publish, Store, list_whole};

/// Name of the marker file that exists in a bucket folder while an output is being copied into it. The file contains
/// the job's id.
pub(crate) const PUBLISHING: &str = "_PUBLISHING";
/// Maximum number of outputs that are examined at the same time.
const ABREAST: usize = 32;
/// Maximum number of attempts to read a manifest that commits keep replacing.
const MAX_READS: usize = 10;

/// Lists the objects that a job reads for a pattern: one object, all objects below a folder, or else all matches of a
/// glob. Empty if there are none.
///
/// # Errors
/// [`Kind::Denied`] if the pattern is invalid, or if it selects a symbolic link, a key that is not a valid name, an
/// incomplete output, an output among other files, or a table with a log, such as a Delta Lake table. Also fails if the
/// store fails.
pub async fn list_inputs<S: Store>(store: &S, pattern: &str) -> Result<Vec<(Name, Meta)>, Error> {
    list_inputs_without(store, pattern, Hidden::Hadoop).await
}

/// Like [`list_inputs`], but `hidden` selects which file names are skipped.
///
/// # Errors
/// Same as [`list_inputs`].
pub async fn list_inputs_without<S: Store>(
    store: &S,
    pattern: &str,
    hidden: Hidden,
) -> Result<Vec<(Name, Meta)>, Error> {
    let is_bucket = store.publish_at(pattern) == Publish::Copy;
    if let Ok(name) = Name::new(pattern) {
        let object = found_as_literal(pattern, store.head(&name).await);
        // In a bucket, the name may still be a folder in two cases: an empty object can be a folder marker, and
        // `Denied` can mean that the credentials cover only the objects below the name.
        let may_be_folder = match &object {
            Ok(meta) => meta.as_ref().is_some_and(|meta| meta.len == 0),
            Err(e) => e.kind == Kind::Denied,
        };
        let is_folder = is_bucket && may_be_folder && has_objects_below(store, &name).await?;
        if !is_folder && let Some(meta) = object? {
            return Ok(vec![(name, meta)]);
        }
    }

    let (selection, listed) = list_folder_or_glob(store, pattern).await?;
    refuse_left_out(pattern, &selection, &listed.left_out, hidden)?;

    let (inputs, others) = select_inputs(&selection, listed.objects, hidden)?;
    refuse_tables(store, selection.prefix(), &inputs, &others).await?;
    if is_bucket || inputs.iter().any(|(name, _)| is_versioned(name.as_str())) {
        return Listing { store, selection: &selection, is_bucket, inputs: &inputs, others: &others }.committed().await;
    }
    Ok(inputs)
}

/// Fails if the job would miss something that the store lists, but cannot read.
fn refuse_left_out(pattern: &str, selection: &Pattern, left_out: &[String], hidden: Hidden) -> Result<(), Error> {
    let Some(key) = left_out.iter().find(|key| selection.may_select_within(key, hidden)) else { return Ok(()) };
    let is_link = Name::new(key.as_str()).is_ok();
    let key = key.escape_debug();
    let problem = if is_link {
        format!("the symbolic link '{key}', which stores do not follow; replace it with a copy or a hard link")
    } else {
        format!("the key '{key}', which is not a valid object name; rename it")
    };
    Err(Error::new(Kind::Denied, format!("{pattern} contains {problem}, or select the other files with a pattern")))
}

type Objects = Vec<(Name, Meta)>;

/// Divides a listing into the inputs and the other objects.
fn select_inputs(selection: &Pattern, objects: Objects, hidden: Hidden) -> Result<(Objects, Objects), Error> {
    let prefix = selection.prefix();
    let folder_markers = folder_markers(&objects);
    let is_selected = |name: &Name| selection.selects(name, hidden) && !folder_markers.contains(name);
    let mut are_inputs: Vec<bool> = objects.iter().map(|(name, _)| is_selected(name)).collect();

    let paths: Vec<&str> = objects.iter().map(|(name, _)| name.as_str().strip_prefix(prefix).unwrap_or("")).collect();
    let markers = paths.iter().copied().filter(|path| matches!(path.rsplit('/').next(), Some(SUCCESS | PUBLISHING)));
    let selected = paths.iter().zip(&are_inputs).filter(|(_, is_selected)| **is_selected);
    let outputs = Outputs::new(markers, selected.map(|(path, _)| *path));

    let mut input_paths = Vec::new();
    for (path, is_input) in paths.iter().zip(&mut are_inputs) {
        *is_input = *is_input && !outputs.hides(path, hidden);
        if *is_input {
            input_paths.push(*path);
        }
    }
    if let Some(output) = outputs.first_among_others(input_paths.into_iter()) {
        let error = input::Error::NestedOutput { output: format!("{prefix}{output}").into() };
        return Err(Error::new(Kind::Denied, error.to_string()));
    }

    let mut are_inputs = are_inputs.into_iter();
    Ok(objects.into_iter().partition(|_| are_inputs.next() == Some(true)))
}

async fn has_objects_below<S: Store>(store: &S, name: &Name) -> Result<bool, Error> {
    match store.list(&name.below(), None).await {
        Err(e) if e.kind == Kind::Denied => Ok(false),
        page => Ok(!page?.objects.is_empty()),
    }
}

/// Finds the empty objects that only serve as folder markers. A marker either has the same name as a folder in the
/// listing, or ends in Amazon EMR's suffix `_$folder$`.
fn folder_markers(listing: &[(Name, Meta)]) -> BTreeSet<Name> {
    let is_folder = |name: &Name| {
        let below = name.below();
        let start = listing.partition_point(|(other, _)| other.as_str() < below.as_str());
        listing.get(start).is_some_and(|(other, _)| other.as_str().starts_with(&below))
    };
    let empty = listing.iter().filter(|(_, meta)| meta.len == 0).map(|(name, _)| name);
    empty.filter(|name| name.as_str().ends_with("_$folder$") || is_folder(name)).cloned().collect()
}

/// Interprets the result of looking up `pattern` as a literal name: `None` if no object or folder has that name. For a
/// glob, `Denied` is also treated as not found, because the store may reject its characters.
pub(crate) fn found_as_literal<T>(pattern: &str, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(e) if e.kind == Kind::NotFound => Ok(None),
        Err(e) if e.kind == Kind::Denied && Pattern::has_wildcards(pattern) => Ok(None),
        found => found.map(Some),
    }
}

async fn list_folder_or_glob<S: Store>(store: &S, pattern: &str) -> Result<(Pattern, Page), Error> {
    if let Ok(folder) = Pattern::folder(pattern) {
        let listed = list_whole(store, folder.prefix()).await;
        if let Some(listed) = found_as_literal(pattern, listed)? {
            let is_glob = listed.objects.is_empty() && Pattern::has_wildcards(pattern);
            if !is_glob {
                return Ok((folder, listed));
            }
        }
    }
    let glob = Pattern::new(pattern)?;
    let listed = list_whole(store, glob.prefix()).await?;
    Ok((glob, listed))
}

/// Reads one version of a manifest, which a commit may replace meanwhile.
///
/// # Errors
/// Fails if the manifest is missing or too large, or if the store fails.
pub async fn latest_content<S: Store>(store: &S, name: &Name) -> Result<Vec<u8>, Error> {
    for _ in 0..knob!(MAX_READS, 1, 2) {
        let meta = store.head(name).await?;
        if meta.len == 0 {
            return Ok(Vec::new());
        }
        if meta.len > MAX_MANIFEST {
            return Err(Error::new(Kind::Denied, format!("{name} has more than {} MiB", MAX_MANIFEST >> 20)));
        }

        match store.get_version(name, &meta.version, 0..meta.len).await {
            Err(e) if e.kind == Kind::Changed => {}
            read => return read,
        }
    }
    Err(Error::new(Kind::Retryable, format!("other jobs keep replacing {name}")))
}

fn is_listed(listing: &[(Name, Meta)], wanted: &Name) -> bool {
    listing.binary_search_by(|(name, _)| name.cmp(wanted)).is_ok()
}

fn is_part(name: &Name) -> bool {
    name.as_str().rsplit('/').next().is_some_and(|file| file.starts_with("part-"))
}

/// The objects below the prefix of a pattern, before uncommitted parts are removed.
struct Listing<'l, S> {
    store: &'l S,
    selection: &'l Pattern,
    is_bucket: bool,
    inputs: &'l [(Name, Meta)],
    /// The hidden objects, and those that a glob does not match.
    others: &'l [(Name, Meta)],
}

/// The parts that an output's manifest lists, and those of them that the listing missed because they were committed
/// while it ran.
type Examined = (Listed, Vec<(Name, Meta)>);

impl<S: Store> Listing<'_, S> {
    /// Reconciles the listed inputs with the manifests of the outputs that they belong to. Drops parts that a manifest
    /// does not list, and adds committed parts that the listing missed.
    async fn committed(&self) -> Result<Vec<(Name, Meta)>, Error> {
        // Skip empty marker files: Hadoop's `_SUCCESS` is empty and holds no manifest.
        let mut folders = BTreeSet::new();
        for (name, meta) in self.others {
            if meta.len > 0
                && let Some((folder, SUCCESS | PUBLISHING)) = name.as_str().rsplit_once('/')
            {
                folders.insert(folder);
            }
        }
        if self.inputs.iter().any(|(name, _)| is_part(name)) {
            // The pattern may name a folder inside an output, so look for manifests in the parent folders too.
            let above = self.selection.prefix().trim_end_matches('/');
            let scheme_len = Name::scheme(above).len();
            for (slash, _) in above.match_indices('/') {
                if slash >= scheme_len {
                    folders.insert(&above[..slash]);
                }
            }
        }

        let examined: Vec<_> = folders.iter().map(|folder| self.examine(folder)).collect();
        let mut examined = stream::iter(examined).buffered(knob!(ABREAST, 1, 2));
        let mut outputs = BTreeMap::new();
        let mut committed = Vec::new();

        for folder in &folders {
            let Some(result) = examined.next().await else { continue };
            if let Some((listed, late)) = result? {
                outputs.insert(*folder, listed);
                committed.extend(late);
            }
        }

        // Outputs may be nested, so use the manifest of the nearest enclosing output.
        let is_stray = |name: &str| {
            for (slash, _) in name.rmatch_indices('/') {
                if let Some(listed) = outputs.get(&name[..slash]) {
                    return listed.is_stray(&name[slash + 1..]);
                }
            }
            false
        };
        committed.extend(self.inputs.iter().filter(|(name, _)| !is_stray(name.as_str())).cloned());
        committed.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(committed)
    }

    /// Reads a file of an output, unless it is known to be missing.
    async fn read(&self, output: &Name, file: &str) -> Result<Option<Vec<u8>>, Error> {
        let mark = output.join(file)?;
        let is_above = self.is_above(output);
        if !is_above && !is_listed(self.others, &mark) {
            return Ok(None);
        }
        match latest_content(self.store, &mark).await {
            Err(e) if e.kind == Kind::NotFound => Ok(None),
            Err(e) if e.kind == Kind::Denied && is_above => Ok(None),
            bytes => bytes.map(Some),
        }
    }

    /// Whether `output` lies above the pattern's prefix. The listing does not cover such a folder, and the credentials
    /// may not allow reading it.
    fn is_above(&self, output: &Name) -> bool {
        output.below().len() < self.selection.prefix().len()
    }

    /// Checks the inputs in a folder against its manifest. Returns `None` if the folder has no inputs or is not an
    /// output.
    async fn examine(&self, output: &str) -> Result<Option<Examined>, Error> {
        let output = Name::new(output)?;
        let below = output.below();
        let start = self.inputs.partition_point(|(name, _)| name.as_str() < below.as_str());
        let rest = &self.inputs[start..];
        let count = rest.partition_point(|(name, _)| name.as_str().starts_with(&below));
        let inputs = &rest[..count];
        if inputs.is_empty() {
            return Ok(None);
        }

        // If the listing contains `_PUBLISHING`, treat the output as being published even if the marker has since been
        // deleted, because the listing may lack parts that were copied later.
        let mut is_publishing = is_listed(self.others, &output.join(PUBLISHING)?);
        if !is_publishing && self.is_above(&output) {
            is_publishing = self.read(&output, PUBLISHING).await?.is_some();
        }
        let stored = self.read(&output, SUCCESS).await?;
        let Some(manifest) = stored.as_ref().and_then(|bytes| Manifest::from_bytes(bytes).ok()) else {
            let text = Message::advised(
                format!("{output} is an unfinished output: its job is still publishing it, or failed to"),
                Advice::WaitOrOverwrite,
            );
            return if is_publishing { Err(Error::new(Kind::Denied, text)) } else { Ok(None) };
        };

        let listed = Listed::new(manifest);
        let mut late = Vec::new();
        let is_wanted =
            |part: &Name| part.as_str().starts_with(self.selection.prefix()) && self.selection.names_input(part);
        let mut missing = None;

        for part in listed.parts() {
            let part = output.join(part)?;
            if !is_wanted(&part) || is_listed(inputs, &part) {
                continue;
            }
            if !is_versioned(part.as_str()) {
                missing = Some(part);
                continue;
            }
            match self.store.head(&part).await {
                Ok(meta) => late.push((part, meta)),
                Err(e) if e.kind == Kind::NotFound => missing = Some(part),
                Err(e) => return Err(e),
            }
        }

        if missing.is_some() {
            let stored_now = self.read(&output, SUCCESS).await?;
            if stored_now != stored {
                let text = format!("a job has replaced parts of {output} while it was listed");
                return Err(Error::new(Kind::Retryable, text));
            }
        }
        match missing {
            // A missing part is an error only in a bucket. A folder store skips parts that the user has deleted, as a
            // job on one machine does.
            Some(part) if self.is_bucket => {
                let text = format!(
                    "{part} is missing, although {output}/{SUCCESS} lists it; write the output again, remove the partition with \
                     `gristmill table drop`, or delete {SUCCESS} to read what is left"
                );
                Err(Error::new(Kind::Denied, text))
            }
            _ => Ok(Some((listed, late))),
        }
    }
}
