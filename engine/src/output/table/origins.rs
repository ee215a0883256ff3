//! Which inputs have given which rows of a job's output. Each task of a job that only maps reports its own [`Origins`]
//! in a side file, and the commit turns them into the batches of its ledger.
//!
//! Without a report for each part, all inputs of the job form one batch. That costs a correction more work, and never
//! changes its result.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ledger::{Joins, Ledger};
use super::ranges::{Ranges, len_of};
use super::{Addition, json, with_records};
use crate::error::Error;
use crate::output::side_files::SideFiles;

/// Folder of a job's output that holds the reports of its tasks. The table does not keep them.
const FOLDER: &str = "_origins/";
/// Maximum number of ranges that a table records for parts with several batches. It bounds their share of the manifest
/// to about 40 MiB.
const MAX_RANGES: usize = 2_000_000;

/// Whether a file of a job's output must be passed to [`Addition::add_origins`].
pub fn is_origins(file: &str) -> bool {
    file.starts_with(FOLDER)
}

/// The report of one task.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Origins {
    /// The task's inputs, in groups whose rows cannot be told apart.
    pub(crate) groups: Vec<Vec<String>>,
    /// The ranges of each part that the task has written. The position of a group stands for its batch.
    pub(crate) parts: BTreeMap<String, Ranges>,
}

impl Origins {
    /// Adds the report to the output of the task with this number.
    pub(crate) fn write(&self, task: usize, files: &dyn SideFiles) -> Result<(), Error> {
        let bytes = json(self);
        files.add(&format!("{FOLDER}{task:05}"), &mut |file| file.write_all(&bytes).map(|()| None))
    }
}

/// The batches of all that a job adds.
#[derive(Default)]
pub(super) struct Traced<'a> {
    /// The batch of each input that the job records.
    pub(super) inputs: BTreeMap<&'a str, u64>,
    /// The ranges of each part with rows, by its name in the job's output.
    pub(super) parts: BTreeMap<&'a str, Ranges>,
    /// The ranges of the lines in the job's list of bad records.
    pub(super) bad_list: Ranges,
}

impl<'a> Addition<'a> {
    /// Adds the content of a file for which [`is_origins`] is true. Ignores a damaged file.
    pub fn add_origins(&mut self, bytes: &[u8]) {
        self.origins.extend(serde_json::from_slice::<Origins>(bytes));
    }

    /// Sets the content of the job's list of bad records.
    pub fn set_bad_list(&mut self, lines: &[u8]) {
        #[derive(Deserialize)]
        struct Line {
            input: String,
        }

        let lines = serde_json::Deserializer::from_slice(lines).into_iter::<Line>();
        self.bad_inputs = lines.map_while(Result::ok).map(|line| line.input).collect();
    }

    /// Gives the job's inputs batches that `ledger` does not have. `version` is that of the commit.
    pub(super) fn trace(&self, ledger: &Ledger, version: u64) -> Traced<'a> {
        if self.inputs().nth(1).is_none() {
            return self.as_one_batch(version);
        }

        let first = ledger.unused_batch();
        let room = MAX_RANGES.saturating_sub(ledger.ranges.values().map(Ranges::count).sum());
        let fits = |traced: &Traced<'_>| {
            let counts = traced.parts.values().chain([&traced.bad_list]).map(Ranges::count);
            counts.filter(|count| *count > 1).sum::<usize>() <= room
        };
        self.by_origins(first).filter(fits).unwrap_or_else(|| self.as_one_batch(first))
    }

    fn inputs(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.append.inputs.iter().flat_map(BTreeMap::keys).map(String::as_str)
    }

    fn as_one_batch(&self, batch: u64) -> Traced<'a> {
        let parts = with_records(&self.manifest.parts);
        Traced {
            inputs: self.inputs().map(|name| (name, batch)).collect(),
            parts: parts.map(|part| (part.name.as_str(), Ranges::whole(batch, len_of(part)))).collect(),
            bad_list: Ranges::whole(batch, self.manifest.bad_records),
        }
    }

    /// Numbers the batches from `first`. `None` unless the reports cover all rows and bad records.
    fn by_origins(&self, first: u64) -> Option<Traced<'a>> {
        if self.origins.is_empty() {
            return None;
        }

        let numbers: BTreeMap<&'a str, u64> = self.inputs().zip(first..=u64::MAX).collect();
        let number_of = |listed: &String| {
            let recorded = self.append.recorded_names.get(listed).unwrap_or(listed);
            numbers.get(recorded.as_str()).copied()
        };

        let mut joins = Joins::default();
        let mut reported = BTreeMap::new();
        for origins in &self.origins {
            for group in &origins.groups {
                joins.add(&group.iter().map(number_of).collect::<Option<BTreeSet<u64>>>()?);
            }
            for (part, ranges) in &origins.parts {
                reported.insert(part.as_str(), (&origins.groups, ranges));
            }
        }

        let mut traced = Traced::default();
        for part in with_records(&self.manifest.parts) {
            let (groups, by_group) = reported.get(part.name.as_str())?;
            let mut ranges = Ranges::default();
            for (group, len) in by_group.iter() {
                let input = groups.get(usize::try_from(group).ok()?)?.first()?;
                ranges.push(joins.find(number_of(input)?), len);
            }

            if ranges.total() != len_of(part) {
                return None;
            }
            traced.parts.insert(&part.name, ranges);
        }

        for input in &self.bad_inputs {
            traced.bad_list.push(joins.find(number_of(input)?), 1);
        }
        if traced.bad_list.total() != self.manifest.bad_records {
            return None;
        }

        traced.inputs = numbers.iter().map(|(name, number)| (*name, joins.find(*number))).collect();
        Some(traced)
    }
}
