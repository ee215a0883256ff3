//! The input files of a run, the writer that changes some of them while jobs run, and the expected job results for each
//! version of the files.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_cluster::store::{Memory, Name, Store as _};
use gristmill_engine::sync::lock;
use openraft_rt::AsyncRuntime as _;

use super::submission::{CODE, code_name};
use super::{Phases, Submission, Workload};
use crate::apps::{CHANGING, text};
use crate::harness::{Expected, Files, Test, file_name};
use crate::random::{Stream, below, stream};
use crate::runtime::{SimRuntime, now, record};

/// Longest pause of the writer, in milliseconds.
const MAX_PAUSE_MS: u64 = 5_000;

/// The input files after one change.
struct Version {
    since: Duration,
    files: Files,
    /// Whether the change has replaced a file, which may make the jobs that read it fail.
    has_replaced: bool,
}

/// Cache key of an expected result: the memory address of the job's `Test`, that of the first `Test` in its sequence,
/// and the version of the inputs.
type Key = (usize, usize, usize);

/// All versions of the inputs.
pub(crate) struct Inputs {
    /// See [`Workload::root`].
    root: &'static str,
    versions: Mutex<Vec<Version>>,
    /// Cached results, because several invariants need the same ones.
    expected: Mutex<BTreeMap<Key, Arc<Expected>>>,
}

impl Inputs {
    pub(super) fn new(workload: &Workload) -> Self {
        let files = workload.tests().flat_map(Test::files).collect();
        let first = Version { since: Duration::ZERO, files, has_replaced: false };
        Self { root: workload.root, versions: vec![first].into(), expected: Mutex::default() }
    }

    /// Puts the first version into an empty store.
    pub(crate) async fn put(&self, store: &Memory) {
        let files = lock(&self.versions)[0].files.clone();
        for (name, content) in files {
            write(store, &format!("{}{name}", self.root), content).await;
        }
        write(store, &code_name(), Arc::new(CODE.into())).await;
    }

    /// Adds or replaces a file of [`CHANGING`] now and then, until the time `until`. A replacement has the same length
    /// as the old file.
    pub(super) async fn change(&self, store: &Memory, seed: u64, until: Duration) {
        let random = &mut stream(seed, Stream::Writer, 0);
        let folder = format!("in/{CHANGING}/");
        while now() < until {
            SimRuntime::sleep(Duration::from_millis(below(random, MAX_PAUSE_MS))).await;
            let mut files = lock(&self.versions).last().map(|version| version.files.clone()).unwrap_or_default();
            let count = files.keys().filter(|name| name.starts_with(&folder)).count();
            let has_replaced = count > 0 && below(random, 3) == 0;
            let number = if has_replaced { below(random, count as u64) as usize } else { count };
            let name = file_name(&folder, number);
            let len = files.get(&name).map_or(500, |old| old.len());
            let content = Arc::new(text(random, len, 200).into_bytes());

            record(format!("{name} is {}", if has_replaced { "replaced" } else { "added" }));
            write(store, &(self.root.to_string() + &name), content.clone()).await;
            files.insert(name, content);
            lock(&self.versions).push(Version { since: now(), files, has_replaced });
        }
    }

    /// The numbers of the versions that a job may have read.
    fn versions_of(&self, submission: &Submission) -> std::ops::Range<usize> {
        let versions = lock(&self.versions);
        if !submission.first_test().inputs.contains_key(CHANGING) {
            return 0..1;
        }

        let first = versions.iter().rposition(|version| version.since < submission.asked).unwrap_or(0);
        first..versions.len()
    }

    /// Whether an input file of a job has been replaced since its submission.
    pub(crate) fn have_changed(&self, submission: &Submission) -> bool {
        self.versions_of(submission).skip(1).any(|version| lock(&self.versions)[version].has_replaced)
    }

    /// The expected result of a job for each version that it may have read.
    pub(crate) fn expected(&self, submission: &Submission) -> Vec<Arc<Expected>> {
        let address = |test: &Test| std::ptr::from_ref(test).addr();
        let of_version = |version| {
            let mut cache = lock(&self.expected);
            let key = (address(&submission.test), address(submission.first_test()), version);
            let whole = cache.entry(key).or_insert_with(|| {
                let versions = lock(&self.versions);
                Arc::new(compute(submission, &versions[version].files))
            });
            match submission.phases {
                Phases::Both => whole.clone(),
                // A map-only job outputs segments, which are checked indirectly through the job that reduces them.
                // Segments carry no counters or bad records, so that job reports none.
                Phases::Map => Arc::new(Expected { lines: None, ..Expected::clone(whole) }),
                Phases::Reduce => {
                    Arc::new(Expected { bad_records: 0, counters: BTreeMap::new(), ..Expected::clone(whole) })
                }
            }
        };
        self.versions_of(submission).map(of_version).collect()
    }
}

fn compute(submission: &Submission, inputs: &Files) -> Expected {
    let result =
        |test: &Test, files: &Files| test.reference.as_ref().map(|reference| reference(files)).unwrap_or_default();
    let mut files = inputs.clone();
    files.retain(|name, _| submission.first_test().folders().any(|folder| name.starts_with(&folder)));
    if let Some(before) = &submission.before {
        let lines = result(before, &files).lines.unwrap_or_default();
        let output: String = lines.into_iter().map(|line| line + "\n").collect();
        files = Files::from([(String::new(), Arc::new(output.into_bytes()))]);
    }
    result(&submission.test, &files)
}

/// Creates or replaces an object, without the simulated latency and errors of the store.
pub(super) async fn write(store: &Memory, name: &str, content: Arc<Vec<u8>>) {
    let name = Name::new(name).unwrap_or_else(|e| panic!("an input needs another name: {e}"));
    let written = match store.head(&name).await {
        Ok(old) => store.replace(&name, &old.version, content).await,
        Err(_) => store.put(&name, content).await,
    };
    written.unwrap_or_else(|e| panic!("an input needs another name: {e}"));
}
