//! Invariant 28: At any moment, a reader of a table gets exactly the rows of its commits, and no commit is lost or
//! repeated. A job commits if and only if it completes. Any part that the table's manifest does not list is recorded in
//! an *intent* (a file in `_commits/`), so that a later commit can delete it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt as _;
use gristmill_cluster::control::commit::ROOT;
use gristmill_cluster::store::{Memory, list_inputs};
use gristmill_engine::output::commit::SUCCESS;
use gristmill_proto::v1::JobState;
use serde::Deserialize;

use super::{DAILY, Growth, TABLES};
use crate::formats;
use crate::invariants::{FinishedRun, Violation, objects, same, violation};
use crate::marks::sometimes;
use crate::store::Change;

/// A table's commit log, from the field `table` of its manifest: the jobs that have committed, and the inputs that they
/// added.
#[derive(Debug, Default, Deserialize)]
struct Log {
    jobs: Vec<String>,
    inputs: BTreeMap<String, String>,
    /// Set for a mirror, which forgets deleted inputs.
    recipe: Option<serde_json::Value>,
}

fn log_of(store: &Memory, table: &str) -> Result<Log, String> {
    #[derive(Deserialize)]
    struct Manifest {
        table: Log,
    }

    let mut found = objects(store, &format!("{table}/{SUCCESS}"));
    let (_, manifest) = found.pop_first().ok_or("it has no manifest")?;
    serde_json::from_slice::<Manifest>(&manifest).map(|manifest| manifest.table).map_err(|e| e.to_string())
}

#[derive(Default)]
pub(crate) struct Watch {
    /// The table's commit log after the previous change of the store. A run has only one table.
    last: Log,
    /// Its rows at that time, sorted.
    rows: Vec<String>,
}

impl Watch {
    pub(crate) fn changed(&mut self, change: &Change, store: &Memory) -> Option<Violation> {
        let name = change.name().as_str();
        if name.starts_with(ROOT) {
            return None;
        }

        let start = name.find(TABLES)? + TABLES.len();
        let name_len = name[start..].find('/')?;
        let table = &name[..start + name_len];
        self.check(table, store).err().map(|why| violation(28, format!("table {table} after {change:?}: {why}")))
    }

    fn check(&mut self, table: &str, store: &Memory) -> Result<(), String> {
        let last = std::mem::replace(&mut self.last, log_of(store, table)?);
        let Log { jobs, inputs, recipe } = &self.last;
        same!(jobs.get(..last.jobs.len()), Some(&last.jobs[..]));
        same!(BTreeSet::from_iter(jobs).len(), jobs.len());
        if recipe.is_none() {
            same!(last.inputs.keys().find(|name| !inputs.contains_key(*name)), None);
        }

        let last_rows = std::mem::replace(&mut self.rows, rows_of(store, table)?);
        let committed = match Growth::of(table) {
            Some(Growth::OnlyNew) => inputs.keys().flat_map(|name| content(store, name)).collect(),
            Some(Growth::ReplacePartitions) => DAILY.repeat(jobs.len().min(1)).into_bytes(),
            Some(Growth::Append) => DAILY.repeat(jobs.len()).into_bytes(),
            // The table of a scenario grows in several ways, and its story checks the rows of each commit.
            None => {
                if *jobs == last.jobs {
                    same!(self.rows, last_rows);
                }
                return Ok(());
            }
        };
        same!(self.rows, sorted(&committed));
        Ok(())
    }
}

/// The jobs that have committed to a table, in order.
pub(in crate::workload) fn commits_of(store: &Memory, table: &str) -> Vec<String> {
    log_of(store, table).unwrap_or_default().jobs
}

/// The rows that a reader of a table gets, sorted.
pub(in crate::workload) fn rows_of(store: &Memory, table: &str) -> Result<Vec<String>, String> {
    let listed = list_inputs(store, table).now_or_never().ok_or("the listing waits")?.map_err(|e| e.text)?;
    let stored_parts = objects(store, table).keys().filter(|name| name.contains("/part-")).count();
    if stored_parts > listed.len() {
        sometimes("a reader leaves out a part of a table");
    }

    let parts = listed.iter().map(|(name, _)| formats::lines(name.as_str(), &content(store, name.as_str())));
    Ok(sorted(&parts.collect::<Result<Vec<_>, _>>()?.concat()))
}

fn content(store: &Memory, name: &str) -> Vec<u8> {
    objects(store, name).remove(name).unwrap_or_default()
}

fn sorted(text: &[u8]) -> Vec<String> {
    let mut lines = Vec::from_iter(String::from_utf8_lossy(text).lines().map(String::from));
    lines.sort();
    lines
}

pub(crate) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let check = |id: &String, job: &crate::workload::AcceptedJob| {
        let table = &job.submission.output;
        let store = run.store();
        let Some(growth) = job.submission.growth else { return Ok(()) };
        let log = log_of(store, table).unwrap_or_default();

        match (job.state, growth) {
            (JobState::Failed | JobState::Cancelled, _) => same!(log.jobs.contains(id), false),
            (JobState::Completed, Growth::OnlyNew) => {
                // Each night's input files are written before its job is submitted, so the table must list them all
                // once the job has completed.
                let submitted = ledger.keys.iter().find(|(_, job)| *job == id);
                let night = submitted.and_then(|((_, key), _)| key.strip_prefix("night")).unwrap_or("0");
                let folder = &job.submission.spec().inputs[0];
                let arrived = objects(store, &format!("{folder}{night}-"));
                same!(arrived.keys().find(|name| !log.inputs.contains_key(*name)), None);
            }
            (JobState::Completed, _) => same!(log.jobs.contains(id), true),
            _ => {}
        }

        let all = objects(store, &format!("{table}/"));
        let is_named = |part: &str| {
            let file = &part[table.len() + 1..];
            let mut lists = all.iter().filter(|(name, _)| name.ends_with(SUCCESS) || name.contains("/_commits/"));
            lists.any(|(_, list)| String::from_utf8_lossy(list).contains(file))
        };
        same!(all.keys().find(|name| name.contains("/part-") && !is_named(name)), None);
        Ok::<_, String>(())
    };

    let mut found = Vec::new();
    for (id, job) in &ledger.jobs {
        if let Err(why) = check(id, job) {
            found.push(violation(28, format!("the table of job {id}: {why}")));
        }
    }
    found
}
