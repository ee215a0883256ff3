//! Coverage marks: events that at least one run of a campaign must reach, such as a rare code path, or a fault that
//! strikes at a critical moment. A campaign that misses a mark has not tested enough. `uses` has the marks for API
//! calls, fields and settings.
//!
//! The idea comes from the "sometimes" assertions of Antithesis and the `TEST` macro of FoundationDB's simulator (Zhou
//! et al., SIGMOD 2021, §4).

mod exceptions;
pub(crate) mod uses;

use std::collections::BTreeMap;

use gristmill_cluster::node::point::Point;
use serde::{Deserialize, Serialize};

pub(crate) use crate::runtime::sometimes;

/// The hand-written marks. Each of the engine's fault points is a mark too.
const MARKS: &[&str] = &[
    "the leader changes",
    "leadership is transferred",
    "a worker is fenced",
    "a worker has drained",
    "segments are moved to the store",
    "segments are missing",
    "small segments are merged",
    "a task has two attempts at once",
    "an attempt fails",
    "a task is assigned in a later epoch",
    "an output replaces another",
    "a job adds to a table",
    "a stream is read to its end",
    "another writer adds to a table",
    "a reader leaves out a part of a table",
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
    "a task waits for its helpers",
    "a piece returns from a silent helper",
    "a remote function's result arrives",
    "a remote call is offered again",
    "a map waits for its remote function",
    "a job with a limit gets helpers",
    "maps divide a concurrency",
    "maps divide a rate",
    "a step has needs of its own",
    "a suspect runs alone",
    "a saved call is reused",
    "a job is retried twice",
    "a job fails because its build is gone",
    "a job fails because the store stays away",
    "an output is written to an attached bucket",
    "a dead program's files expire",
    "an old history expires",
    "a task prints a secret",
    "a second pool grows",
    "a pool grows because another gets no workers",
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

fn all() -> impl Iterator<Item = &'static str> {
    MARKS.iter().copied().chain(Point::ALL.into_iter().map(Point::name)).chain(features())
}

/// The calls, fields of requests, replicated commands and settings that some run must use.
pub fn features() -> impl Iterator<Item = &'static str> {
    uses::ITEMS.iter().map(String::as_str).filter(|item| !exceptions::contain(item))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use super::*;

    /// The Rust source files below a folder, without their test modules.
    pub(super) fn sources(folder: impl AsRef<Path>) -> Vec<(PathBuf, String)> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        if path.is_dir() {
            return fs::read_dir(path).unwrap().flat_map(|entry| sources(entry.unwrap().path())).collect();
        }
        let text = path.extension().filter(|end| *end == "rs").map(|_| fs::read_to_string(&path).unwrap());
        Vec::from_iter(text.map(|text| (path, text.split("mod tests {").next().unwrap().into())))
    }

    #[test]
    fn unreached_marks_are_listed() {
        let mut reached = Reached::default();
        assert_eq!(reached.unreached().len(), all().count());
        reached.add(all().skip(1));
        reached.add(all().skip(2));
        assert_eq!(reached.unreached(), ["the leader changes"]);
        assert_eq!(reached.rarest(), Some(("leadership is transferred", 1)));
    }

    /// Catches typos: a mark that is spelled differently in the list and in the code would never be reached.
    #[test]
    fn marks_in_the_code_match_the_list() {
        let text = String::from_iter(sources("src").into_iter().map(|(_, code)| code));
        let set = text.split("sometimes(\"").skip(1).filter_map(|rest| rest.split_once('"').map(|(mark, _)| mark));
        let set: std::collections::BTreeSet<&str> = set.collect();
        assert_eq!(set, MARKS.iter().copied().collect());
    }
}
