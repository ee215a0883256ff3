//! Marks: events that at least one run of a campaign must reach, such as rare code paths and faults that hit something.
//! A campaign that misses a mark has not tested enough.
//!
//! The idea is that of the "sometimes" assertions of Antithesis and of the `TEST` macro of FoundationDB's simulator (Zhou et
//! al., SIGMOD 2021, §4).

use std::collections::BTreeMap;

use gristmill_cluster::node::point::Point;
use serde::{Deserialize, Serialize};

pub(crate) use crate::runtime::sometimes;

/// All marks except the engine's fault points, which are their own marks.
const MARKS: &[&str] = &[
    "the leader changes",
    "leadership is transferred",
    "a worker is fenced",
    "a worker has drained",
    "segments are moved to the store",
    "segments are missing",
    "a task has two attempts at once",
    "an attempt fails",
    "a task is assigned in a later epoch",
    "an output replaces another",
    "a submission is repeated",
    "a submission's outcome is unknown",
    "a submission is rejected",
    "a user gives up a submission",
    "a job is cancelled",
    "a job fails",
    "a job fails because it kills its workers",
    "a job is retried",
    "a follow-up job starts",
    "a job with steps completes",
    "a job with steps is cancelled",
    "a job reduces another job's segments",
    "bad records are skipped",
    "a job has too many bad records",
    "a snapshot is sent",
    "a master rejects its folder",
    "a master's folder is replaced",
    "a master that made promises restarts",
    "a master that voted loses power",
    "a master that accepted entries loses power",
    "a leader is cut off while it accepts a job",
    "a message is lost",
    "a message is duplicated",
    "a call of the store fails",
    "a call of the store takes effect late",
    "the store copies in the background",
    "a background copy fails",
    "a worker loses map output",
    "a worker stalls with a finished task",
    "a job's history is stored late",
    "a worker dies while it sends a segment",
    "a master dies while the store copies an object",
    "a master loses power while it stores a snapshot",
    "a job's number starts with that of another job",
    "a master's disk is full",
    "a worker's disk is full",
    "a token is rejected",
    "a session is refreshed",
    "a user is demoted",
    "a removed user is added again",
    "all signing keys are revoked",
    "a master cannot check a token",
    "a task spills",
    "a cached input is evicted",
    "a cached input has changed",
    "an input changes under a task",
    "a middle pass fails",
    "a retry begins at the failed step",
    "a task leaves side files",
    "a helper's result arrives",
    "a job keeps its steps",
    "small files share a task",
    "a job gets larger tasks",
    "a slot takes its next task early",
    "a step is nondeterministic",
    "a step repeats until it converges",
    "masters of two feature levels meet",
    "the feature level rises",
    "a job begins again on another build",
    "a pod starts",
    "a backup is restored",
    "a snapshot has several chunks",
    "a list of maps is rebuilt",
    "a master leads a term again in the middle of a shuffle",
    "a task reads a range of CSV",
    "a task reads a range of Parquet",
    "an output is converted",
    "an output is obstructed in the last pass",
    "a straggler needs a backup",
    "a reducer begins early",
];

/// Number of runs of a campaign that reached each mark.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Reached(BTreeMap<String, u64>);

impl Reached {
    /// Adds the marks of one run.
    pub fn add<'m>(&mut self, marks: impl IntoIterator<Item = &'m str>) {
        for mark in marks {
            *self.0.entry(mark.into()).or_default() += 1;
        }
    }

    /// Marks that no run has reached.
    pub fn unreached(&self) -> Vec<&'static str> {
        all().filter(|mark| !self.0.contains_key(*mark)).collect()
    }

    /// The mark that the fewest runs reached. Marks that no run reached are left out.
    pub fn rarest(&self) -> Option<(&str, u64)> {
        self.0.iter().map(|(mark, runs)| (mark.as_str(), *runs)).min_by_key(|(_, runs)| *runs)
    }
}

/// All marks, including the engine's fault points.
fn all() -> impl Iterator<Item = &'static str> {
    MARKS.iter().copied().chain(Point::ALL.into_iter().map(Point::name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreached_marks_are_listed() {
        let mut reached = Reached::default();
        assert_eq!(reached.unreached().len(), all().count());
        reached.add(all().skip(1));
        reached.add(all().skip(2));
        assert_eq!(reached.unreached(), ["the leader changes"]);
        assert_eq!(reached.rarest(), Some(("leadership is transferred", 1)));
    }

    /// A misspelled mark would never be reached.
    #[test]
    fn marks_in_the_code_match_the_list() {
        let sources = ["src", "src/apps", "src/cluster", "src/invariants", "src/invariants/scheduling", "src/workload"]
            .map(|folder| {
                let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
                let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
                let files =
                    entries.filter(|file| file.extension().is_some_and(|e| e == "rs") && !file.ends_with("marks.rs"));
                files.map(|file| std::fs::read_to_string(file).unwrap()).collect::<String>()
            });
        let text = sources.concat();
        let set = text.split("sometimes(\"").skip(1).filter_map(|rest| rest.split_once('"').map(|(mark, _)| mark));
        let set: std::collections::BTreeSet<&str> = set.collect();
        assert_eq!(set, MARKS.iter().copied().collect());
    }
}
