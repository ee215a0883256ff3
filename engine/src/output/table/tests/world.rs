//! Files and tables in memory, and the jobs that their owner runs. A row is a day and a unique number.

use std::collections::{BTreeMap, BTreeSet};

use crate::mem::digest::Digest;
use crate::output::PartSummary;
use crate::output::commit::{Manifest, PartEntry};
use crate::output::table::listed::folder_of;
use crate::output::table::{
    Addition, Append, Care, Choices, File, Original, Origins, Rewrite, Schema, Selection, Table,
};

pub(super) type Row = (u8, u32);

#[derive(Clone, Default)]
pub(super) struct World {
    /// The rows of each input and of each part, and when they were written.
    pub(super) files: BTreeMap<String, (Vec<Row>, u64)>,
    /// The `_SUCCESS` of each table.
    manifests: BTreeMap<String, Vec<u8>>,
    clock: u64,
    /// Whether jobs mix the rows of their inputs, as a sort does, and so report no origins.
    pub(super) mixes: bool,
}

/// A job that has read its inputs, and has not committed.
pub(super) struct Job {
    table: String,
    pub(super) append: Append,
    rows: Vec<Row>,
    origins: Option<Origins>,
}

fn part_of(day: u8) -> String {
    format!("day={day}/part-00000.jsonl")
}

impl World {
    pub(super) fn write(&mut self, name: &str, rows: &[Row]) {
        self.clock += 1;
        self.files.insert(name.into(), (rows.to_vec(), self.clock));
    }

    /// Moves a folder. A copy has new times, and leaves the original.
    pub(super) fn relocate(&mut self, from: &str, to: &str, is_copy: bool) {
        let original = self.clone();
        for (name, (rows, time)) in original.files {
            let Some(rest) = name.strip_prefix(from) else { continue };
            if is_copy {
                self.write(&format!("{to}{rest}"), &rows);
            } else {
                self.files.remove(&name);
                self.files.insert(format!("{to}{rest}"), (rows, time));
            }
        }

        for (name, manifest) in original.manifests {
            let Some(rest) = name.strip_prefix(from) else { continue };
            if !is_copy {
                self.manifests.remove(&name);
            }
            self.manifests.insert(format!("{to}{rest}"), manifest);
        }
    }

    pub(super) fn table(&self, folder: &str) -> Option<Table> {
        self.manifests.get(folder).map(|bytes| Table::from_bytes(bytes).unwrap())
    }

    pub(super) fn names(&self, folder: &str) -> Vec<String> {
        self.files.keys().filter(|name| name.starts_with(folder)).cloned().collect()
    }

    /// The rows of all files below a folder, sorted.
    pub(super) fn rows(&self, folder: &str) -> Vec<Row> {
        let mut rows = self.read(self.names(folder));
        rows.sort_unstable();
        rows
    }

    fn read(&self, names: impl IntoIterator<Item = String>) -> Vec<Row> {
        names.into_iter().flat_map(|name| self.files[&name].0.clone()).collect()
    }

    pub(super) fn offer<'t>(&self, source: &str, table: Option<&'t Table>, choices: &Choices) -> Selection<'t> {
        let file = |name: String| {
            let (rows, time) = &self.files[&name];
            File { len: rows.len() as u64, version: time.to_string(), has_exact_time: true, name }
        };
        let files = self.names(source).into_iter().map(file).collect();
        let folder = if source.ends_with('/') { Some(source.into()) } else { None };
        Selection::new(table, choices, BTreeSet::from_iter(folder), files)
    }

    /// Begins a job with `--only-new`.
    pub(super) fn begin(&self, source: &str, folder: &str, choices: &Choices) -> Result<Job, String> {
        let table = self.table(folder);
        let mut selection = self.offer(source, table.as_ref(), choices);
        for possible in selection.possible_upstreams() {
            if let Some(upstream) = self.table(&possible) {
                selection.add_upstream(possible, upstream);
            }
        }

        selection.find_moves(|old, _| self.names(old).is_empty());
        let to_examine: Vec<String> = selection.examiners(u64::MAX).map(|examiner| examiner.name().into()).collect();
        for name in to_examine {
            selection.set_digest(&name, Digest::of(format!("{:?}", self.files[&name].0).as_bytes()));
        }

        for name in selection.unoffered() {
            let len = self.files.get(&name).map(|(rows, _)| rows.len() as u64);
            selection.set_len(name, len);
        }

        let append = selection.finish()?;
        let inputs: Vec<String> = self.names(source).into_iter().filter(|name| append.records(name)).collect();
        let origins = if self.mixes { None } else { Some(self.origins_of(&inputs)) };
        Ok(Job { table: folder.into(), append, rows: self.read(inputs), origins })
    }

    /// The report of a task that copies these inputs.
    fn origins_of(&self, inputs: &[String]) -> Origins {
        let mut origins = Origins::default();
        for (group, name) in (0..).zip(inputs) {
            origins.groups.push(vec![name.clone()]);
            for (day, _) in self.read([name.clone()]) {
                origins.parts.entry(part_of(day)).or_default().push(group, 1);
            }
        }
        origins
    }

    /// Writes a file that a commit to the table in `folder` rewrites.
    fn rewrite(&mut self, folder: &str, rewrite: &Rewrite) -> PartSummary {
        let Original::InTable(original) = &rewrite.original else { panic!("JSON has no columns to change") };
        let rows = self.read([format!("{folder}{original}")]);
        let lines: Vec<String> = rows.iter().map(|(day, number)| format!("[{day},{number}]\n")).collect();
        let (bytes, summary) = rewrite.of_bytes(lines.concat().into_bytes()).unwrap();

        let kept: Vec<Row> = serde_json::Deserializer::from_slice(&bytes).into_iter().map(Result::unwrap).collect();
        self.write(&format!("{folder}{}", rewrite.name), &kept);
        summary
    }

    pub(super) fn begin_care(&self, folder: &str, care: &Care) -> Result<Job, String> {
        let names = self.names(folder);
        let sizes = names.iter().map(|name| (&name[folder.len()..], 1)).collect();
        let append = care.begin(self.table(folder).as_ref(), &sizes, &Choices::default())?;
        let rows = self.read(names.iter().filter(|name| append.merges(&name[folder.len()..])).cloned());
        Ok(Job { table: folder.into(), append, rows, origins: None })
    }

    /// A job that writes these rows, whatever it has read.
    pub(super) fn job(folder: &str, append: Append, rows: &[Row]) -> Job {
        Job { table: folder.into(), append, rows: rows.to_vec(), origins: None }
    }

    /// Writes one part for each day, commits them, and deletes the garbage.
    pub(super) fn commit(&mut self, job: &Job) -> Result<(), String> {
        if job.append.has_nothing_new() {
            return Ok(());
        }

        let mut days: BTreeMap<String, Vec<Row>> = BTreeMap::new();
        for row in &job.rows {
            days.entry(format!("day={}", row.0)).or_default().push(*row);
        }
        let part = |(day, rows): (&String, &Vec<Row>)| PartEntry {
            name: format!("{day}/part-00000.jsonl"),
            summary: PartSummary { records: rows.len() as u64, ..PartSummary::default() },
        };
        let manifest = Manifest::new("test", days.iter().map(part).collect(), BTreeMap::new(), 0);

        self.clock += 1;
        let id = self.clock.to_string();
        let folder = &job.table;
        let table = self.table(folder).unwrap_or_else(|| Table::from_bytes(&Table::empty()).unwrap());
        let mut addition = Addition::from_output(&job.append, &id, &manifest, Schema::default(), [])?;
        if let Some(origins) = &job.origins {
            addition.add_origins(&serde_json::to_vec(origins).unwrap());
        }

        let mut commit = table.commit(&addition)?;
        let summaries: Vec<_> = commit.rewrites.iter().map(|rewrite| self.rewrite(folder, rewrite)).collect();
        commit.complete(&summaries)?;

        for (_, name) in &commit.parts {
            self.write(&format!("{folder}{name}"), &days[folder_of(name)]);
        }
        if let Some((name, _)) = &commit.empty_part {
            self.write(&format!("{folder}{name}"), &[]);
        }
        for name in commit.table.garbage(&commit.intent.1).parts {
            self.files.remove(&format!("{folder}{name}"));
        }
        self.manifests.insert(folder.clone(), commit.manifest);
        Ok(())
    }

    pub(super) fn run(&mut self, source: &str, folder: &str, choices: &Choices) -> Result<(), String> {
        self.commit(&self.begin(source, folder, choices)?)
    }

    pub(super) fn take_care(&mut self, folder: &str, care: &Care) -> Result<(), String> {
        self.commit(&self.begin_care(folder, care)?)
    }

    /// Commits as an earlier release does, which drops all that it does not know from the manifest.
    pub(super) fn forget_new_fields(&mut self, folder: &str) {
        self.keep_fields(folder, |name| ["version", "columns", "jobs", "inputs"].contains(&name));
    }

    /// Commits as a release does that knows batches, but no ranges.
    pub(super) fn forget_ranges(&mut self, folder: &str) {
        self.keep_fields(folder, |name| !["ranges", "input_batches"].contains(&name));
    }

    fn keep_fields(&mut self, folder: &str, is_known: impl Fn(&str) -> bool) {
        let mut manifest: serde_json::Value = serde_json::from_slice(&self.manifests[folder]).unwrap();
        let log = manifest["table"].as_object_mut().unwrap();
        log.retain(|name, _| is_known(name));
        self.manifests.insert(folder.into(), manifest.to_string().into_bytes());
    }
}
