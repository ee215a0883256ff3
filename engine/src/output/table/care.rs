//! The care of a table: the jobs that merge its small parts, or drop partitions or inputs. This file decides what they
//! remove. `convert/merge` writes the merged ones.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::append::Removal;
use super::ledger::{Ledger, UNTRACED};
use super::listed::{is_within, partition_in, partition_of, split_extension, version_of};
use super::{Action, Append, Choices, Table, with_records};
use crate::error::{Advice, Message};

/// What a job does to a table that it gives no new rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Care {
    /// Merges small parts into parts of about this many bytes.
    Compact(u64),
    /// Removes the partitions in and below these folders of the table.
    Drop(Vec<String>),
    /// Removes the rows of the recorded inputs whose names are these paths, or end with them.
    DropInputs(Vec<String>),
}

impl Care {
    /// Starts the job. `sizes` has the size of each file of the table, by its path in the table.
    ///
    /// # Errors
    /// Fails, with the reason, if there is no such table, partition or input.
    pub fn begin(
        &self,
        table: Option<&Table>,
        sizes: &BTreeMap<&str, u64>,
        choices: &Choices,
    ) -> Result<Append, Message> {
        let table = table.ok_or("there is no such table")?;
        let mut append = Append::begin(Some(table), choices);
        append.removal = match self {
            Self::Compact(bytes) => Removal::Merged(parts_to_merge(table, sizes, *bytes)),
            Self::Drop(folders) => Removal::Partitions(existing(table, folders)?),
            Self::DropInputs(paths) => Removal::Inputs(batches_of(&table.log.ledger, paths)?),
        };
        Ok(append)
    }
}

impl Append {
    /// Whether the job merges the part at this path of its table.
    pub fn merges(&self, part: &str) -> bool {
        matches!(&self.removal, Removal::Merged(parts) if parts.contains(part))
    }
}

/// The partition of a part, and the extension of its name. Only parts of one kind can be merged.
pub(crate) fn kind_of(part: &str) -> (Cow<'_, str>, &str) {
    let (_, extension) = split_extension(part);
    (partition_of(part), extension)
}

/// The batches of the inputs with these paths. No other input may share them.
fn batches_of(ledger: &Ledger, paths: &[String]) -> Result<BTreeSet<u64>, Message> {
    let mut names = BTreeSet::new();
    let mut batches = BTreeMap::new();
    for path in paths {
        let name = recorded_name(ledger, path)?;
        names.insert(name);
        batches.insert(ledger.inputs[name].batch, name);
    }

    if let Some(name) = batches.get(&UNTRACED) {
        return Err(Message::advised(format!("it cannot tell which rows came from {name}"), Advice::Rebuild));
    }
    for (other, known) in &ledger.inputs {
        if let Some(name) = batches.get(&known.batch)
            && !names.contains(other)
            && known.len() != Some(0)
        {
            let problem = format!("it cannot tell the rows of {name} from those of {other}; drop both, or ");
            return Err(Message::from(problem) + Advice::Rebuild);
        }
    }
    Ok(batches.into_keys().collect())
}

/// The name of the only input that is at this path, or whose name ends with it.
fn recorded_name<'l>(ledger: &'l Ledger, path: &str) -> Result<&'l String, String> {
    if let Some((name, _)) = ledger.inputs.get_key_value(path) {
        return Ok(name);
    }

    let ending = format!("/{}", path.trim_start_matches("./"));
    let mut names = ledger.inputs.keys().filter(|name| name.ends_with(&ending));
    match (names.next(), names.next(), ledger.inputs.keys().next_back()) {
        (Some(name), None, _) => Ok(name),
        (Some(name), Some(other), _) => {
            Err(format!("'{path}' may be its input {name} or {other}; give the whole name"))
        }
        (None, _, Some(example)) => Err(format!("it has no input '{path}'; its inputs have names such as {example}")),
        (None, _, None) => Err("it has recorded no inputs".into()),
    }
}

/// The small parts that have a partner, and the parts whose types are narrower than the table's.
fn parts_to_merge(table: &Table, sizes: &BTreeMap<&str, u64>, target_bytes: u64) -> BTreeSet<String> {
    let version = |part: &str| version_of(part).unwrap_or(0);
    let is_narrow = |part: &str| version(part) < table.log.widened_at;
    let mut kinds: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for part in with_records(&table.manifest.parts) {
        let name = part.name.as_str();
        let Some(size) = sizes.get(name) else { continue };
        if *size < target_bytes / 2 || is_narrow(name) {
            kinds.entry(kind_of(name)).or_default().push(name);
        }
    }

    let summaries = table.log.history.iter().map(|record| &record.summary);
    let compactions: BTreeSet<u64> =
        summaries.filter(|commit| commit.action == Action::Compact).map(|commit| commit.version).collect();

    let mut chosen = BTreeSet::new();
    for parts in kinds.into_values() {
        // What one compaction has left apart cannot be merged, such as CSV with different headers.
        let first_version = version(parts[0]);
        let were_left_apart =
            compactions.contains(&first_version) && parts.iter().all(|part| version(part) == first_version);
        let can_shrink = parts.len() > 1 && !were_left_apart;
        if can_shrink || parts.iter().any(|part| is_narrow(part)) {
            chosen.extend(parts.into_iter().map(String::from));
        }
    }
    chosen
}

/// Checks that each folder has rows, or was dropped before, so that a drop can be repeated.
fn existing(table: &Table, folders: &[String]) -> Result<Vec<String>, String> {
    let present: BTreeSet<_> = with_records(&table.manifest.parts).map(|part| partition_of(&part.name)).collect();
    let dropped = table.log.ledger.dropped.iter().map(String::as_str);
    let known: Vec<_> = present.iter().map(|folder| &**folder).chain(dropped).map(partition_in).collect();

    let mut checked = Vec::new();
    for folder in folders {
        let folder = folder.trim_end_matches('/');
        let wanted = partition_in(folder);
        if !folder.is_empty() && known.iter().any(|partition| is_within(partition, &wanted)) {
            checked.push(folder.to_string());
            continue;
        }

        return Err(match present.last() {
            Some(example) if !example.is_empty() => {
                format!("it has no partition '{folder}'; its partitions have names such as {example}")
            }
            _ => "it has no partitions".into(),
        });
    }
    Ok(checked)
}
