//! Names the parts of a table, and decides which files in an output's folder a reader must ignore.

use std::borrow::Cow;
use std::collections::BTreeSet;

use percent_encoding::percent_decode_str;

use crate::output::commit::Manifest;
use crate::row::NO_VALUE;

/// Number of hexadecimal digits in the tag of a commit attempt.
pub(super) const TAG_LEN: usize = 16;
/// Minimum number of digits of the number with which the name of a part begins.
const NUMBER_LEN: usize = 5;
/// Some releases wrote empty text into the folder of missing values. They marked the part's name with this text and the
/// position of the partition column, from 1.
const EMPTY_MARK: &str = "-empty-";
/// Stands for a missing value in a normalised folder name. No text has this byte.
const MISSING: u8 = 0xff;

/// The name that a part gets in a table, such as `part-v000002-TAG-00000`. The version comes first, so that parts of
/// later commits sort later. `tag` identifies the commit attempt.
pub(super) fn versioned(name: &str, version: u64, tag: &str) -> String {
    let file = file_of(name);
    let folder = &name[..name.len() - file.len()];
    format!("{folder}part-v{version:06}-{tag}{}", file.trim_start_matches("part"))
}

/// The name of the copy that a commit makes of a part, or of a list of bad records. It sorts where the original did.
pub(super) fn rewritten(name: &str, version: u64, tag: &str) -> String {
    let (stem, extension) = split_extension(name);
    let stem = stem.split(EMPTY_MARK).next().unwrap_or(stem);
    let stem = split_rewriting(stem).map_or(stem, |(first_stem, _)| first_stem);
    let folder = partition_of(name);
    let slash = if folder.is_empty() { "" } else { "/" };
    format!("{folder}{slash}{stem}-r{version:06}-{tag}{extension}")
}

/// A file's name without its folder, split before its first dot.
pub(super) fn split_extension(name: &str) -> (&str, &str) {
    let file = file_of(name);
    file.split_at(file.find('.').unwrap_or(file.len()))
}

/// For the stem of a [`rewritten`] file, that of its first original, and the version that has rewritten it.
fn split_rewriting(stem: &str) -> Option<(&str, u64)> {
    let (rest, tag) = stem.rsplit_once('-')?;
    let (first_stem, version) = rest.rsplit_once("-r")?;
    if tag.len() == TAG_LEN { Some((first_stem, version.parse().ok()?)) } else { None }
}

/// The version of the table that this file was written for; `None` for the parts of a new output.
pub(super) fn version_of(name: &str) -> Option<u64> {
    let (stem, _) = split_extension(name);
    if let Some((_, version)) = split_rewriting(stem) {
        return Some(version);
    }

    let after_prefix = file_of(name).strip_prefix("part-v")?;
    let (version, rest) = after_prefix.split_once('-')?;
    let (tag, _) = rest.split_once('-')?;
    if tag.len() == TAG_LEN { version.parse().ok() } else { None }
}

/// Whether this is the name of a part that a job has appended to a table, even if its commit failed.
pub fn is_versioned(name: &str) -> bool {
    file_of(name).starts_with("part-") && version_of(name).is_some()
}

/// Whether this path, relative to an output, is a valid name of a part.
pub fn is_part(name: &str) -> bool {
    let has_special_component = name.split('/').any(|component| matches!(component, "" | "." | ".."));
    file_of(name).starts_with("part-") && !has_special_component
}

/// Whether a job could have written a file of this name. Other tools use similar names: `part-0.parquet` is pyarrow's,
/// and `part-00000-UUID-c000.parquet` is Spark's.
pub(super) fn is_named_by_job(name: &str) -> bool {
    let Some(rest) = file_of(name).strip_prefix("part-") else { return false };
    let stem = rest.split('.').next().unwrap_or(rest);
    let number = stem.split('-').next().unwrap_or(stem);
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());

    let is_padded = number.len() >= NUMBER_LEN && is_number(number);
    let is_sparks = stem.rsplit_once("-c").is_some_and(|(_, count)| count.len() == 3 && is_number(count));
    is_versioned(name) || (is_padded && !is_sparks)
}

/// Whether this path, relative to a table, is the list of one job's bad records.
pub(super) fn is_bad_list(name: &str) -> bool {
    folder_of(name) == "_bad" && name.ends_with(".jsonl")
}

pub(super) fn file_of(name: &str) -> &str {
    name.rsplit_once('/').map_or(name, |(_, file)| file)
}

pub(super) fn folder_of(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// The folder of the partition that a part's rows belong to. That is its own folder, unless it has an [`EMPTY_MARK`].
pub(crate) fn partition_of(name: &str) -> Cow<'_, str> {
    let file = file_of(name);
    if !file.contains(EMPTY_MARK) {
        return folder_of(name).into();
    }

    let stem = file.split('.').next().unwrap_or(file);
    let mut components: Vec<&str> = folder_of(name).split('/').collect();
    for position in stem.split(EMPTY_MARK).skip(1) {
        let index = position.parse().ok().and_then(|position: usize| position.checked_sub(1));
        if let Some(component) = index.and_then(|index| components.get_mut(index)) {
            *component = component.strip_suffix(NO_VALUE).unwrap_or(component);
        }
    }
    components.join("/").into()
}

/// Normalises a partition's folder path, so that the names that different releases give to one partition compare equal.
/// Release 0.1.0 escaped more characters.
pub(super) fn partition_in(folder: &str) -> Vec<Vec<u8>> {
    folder.split('/').map(normalised).collect()
}

/// The name of a part, with its partition columns spelled as in the part `example`. Earlier releases escaped spaces, and
/// other tools take two spellings for two columns.
pub(super) fn respelled(name: &str, example: &str) -> String {
    let mut examples = folder_of(example).split('/');
    let mut components = Vec::new();
    for component in name.split('/') {
        let column_in_example = examples.next().and_then(|folder| folder.split_once('=')).map(|(column, _)| column);
        components.push(match component.split_once('=').zip(column_in_example) {
            Some(((column, value), spelling)) if normalised(column) == normalised(spelling) => {
                format!("{spelling}={value}")
            }
            _ => component.into(),
        });
    }
    components.join("/")
}

/// Whether a partition is `folder`, or lies below it. Both come from [`partition_in`].
pub(super) fn is_within(partition: &[Vec<u8>], folder: &[Vec<u8>]) -> bool {
    partition.starts_with(folder)
}

/// One component of a partition's path, unescaped. A missing value differs from all text, also from its own name.
fn normalised(component: &str) -> Vec<u8> {
    match component.strip_suffix(NO_VALUE) {
        Some(column) if column.ends_with('=') => percent_decode_str(column).chain([MISSING]).collect(),
        _ => percent_decode_str(component).collect(),
    }
}

/// The parts that a manifest lists, by their paths below the output.
#[derive(Debug, PartialEq, Eq)]
pub struct Listed {
    parts: BTreeSet<String>,
    folders: BTreeSet<String>,
}

impl Listed {
    /// The parts of this manifest.
    pub fn new(manifest: Manifest) -> Self {
        let parts: BTreeSet<_> = manifest.parts.into_iter().map(|part| part.name).collect();
        let mut folders: BTreeSet<_> = parts.iter().map(|name| folder_of(name)).collect();
        // The output's own folder.
        folders.insert("");
        Self { folders: folders.into_iter().map(String::from).collect(), parts }
    }

    /// Their paths, in order.
    pub fn parts(&self) -> &BTreeSet<String> {
        &self.parts
    }

    /// Whether readers must ignore this file, because it is a part that is not committed yet or has been replaced. The
    /// caller must not pass files that belong to another output nested in this one.
    pub fn is_stray(&self, name: &str) -> bool {
        if !is_part(name) || !is_named_by_job(name) || self.parts.contains(name) {
            return false;
        }
        is_versioned(name) || self.folders.contains(folder_of(name))
    }
}
