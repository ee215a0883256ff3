//! A user adds to a table in nightly jobs. Rival jobs outside the cluster add to it too, and may die at any moment.
//! `tables` checks the table.

pub(crate) mod tables;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use gristmill_cluster::publish::{self, Decision, Source};
use gristmill_cluster::store::{self, Kind, Name, Publish, Store as _};
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::output::PartSummary;
use gristmill_engine::output::commit::{Manifest, PartEntry, part_name};
use gristmill_engine::output::table::Append;
use gristmill_proto::v1::{self as api, JobState};
use openraft_rt::AsyncRuntime as _;

use super::inputs::write;
use super::{Submission, User, Users};
use crate::causes::Cause;
use crate::harness::Test;
use crate::marks::sometimes;
use crate::runtime::{OUTSIDE, SimRuntime, spawn_on};

/// The folder that holds the tables. Each table's name begins with the name of its [`Growth`] mode.
pub(crate) const TABLES: &str = "tables/";
/// Content of the input for the modes that read their whole input every night, which are all except `OnlyNew`.
const DAILY: &str = "end\nthe\n";
/// Error text of a job whose inputs another writer has already added to the table.
pub(crate) const OVERTAKEN: &str = "another job has added";

/// How a table grows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Growth {
    Append,
    OnlyNew,
    ReplacePartitions,
}

impl Growth {
    const ALL: [Self; 3] = [Self::Append, Self::OnlyNew, Self::ReplacePartitions];

    /// The growth mode of the table with this name.
    pub(crate) fn of(table: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|growth| table.contains(&format!("{TABLES}{growth:?}")))
    }

    fn input(self) -> &'static str {
        if self == Self::OnlyNew { "arriving" } else { "daily" }
    }
}

impl User {
    /// Writes some new input files, then runs a job that adds to this run's table. Does nothing if the run has no
    /// table.
    pub(super) async fn night(&mut self, n: u8) {
        let Some(submission) = self.users.nightly_job() else { return };
        let store = self.users.cluster.store.memory().clone();
        let root = self.users.workload.root;
        if n == 0 {
            write(&store, &format!("{root}in/daily/all"), Arc::new(DAILY.into())).await;
        }

        let min_files = if n == 0 { 1 } else { 0 };
        for file in 0..self.roll(3).max(min_files) {
            let lines = format!("night {n} file {file} first\nnight {n} file {file} second\n");
            write(&store, &format!("{root}in/arriving/{n}-{file}"), Arc::new(lines.into())).await;
        }

        if submission.format.is_none() {
            for rival in 0..self.roll(3) {
                let pause = Duration::from_micros(self.roll(1_500_000));
                let lifetime = Duration::from_micros(self.roll(120_000));
                self.users.ledger().busy += 1;

                let job = format!("run-{n}-{rival}");
                drop(spawn_on(OUTSIDE, self.users.clone().rival(job, submission.clone(), pause, lifetime)));
            }
        }

        let key = format!("night{n}");
        let request = api::SubmitRequest { key: key.clone(), spec: Some(submission.spec()) };
        let Some(job) = self.submit(&key, &submission, request).await else { return };
        let (state, ..) = self.follow(job, submission).await;
        if state == JobState::Completed && n > 0 {
            sometimes("a job adds to a table");
        }
    }
}

impl Users {
    /// The nightly job of this run. At most two thirds of the runs have one.
    fn nightly_job(&self) -> Option<Submission> {
        if !self.features.is_new || self.is_calm() || self.seed.is_multiple_of(3) {
            return None;
        }

        let variants = [
            (Growth::OnlyNew, None),
            (Growth::Append, None),
            (Growth::OnlyNew, Some("parquet")),
            (Growth::ReplacePartitions, Some("jsonl")),
            (Growth::Append, Some("csv")),
        ];
        let choice = (self.seed / 3) % variants.len() as u64;
        let (growth, format) = variants[choice as usize];

        let sort = self.workload.tests().find(|test| test.entry.name() == "sort")?;
        let test = Test::new(sort.entry.clone()).input(growth.input(), DAILY);
        let test = if growth == Growth::ReplacePartitions { test.args(["--partition-by=record"]) } else { test };
        let home = if self.workload.root.is_empty() { "" } else { "s3://lake/" };
        let mut submission =
            Submission::new(&Arc::new(test), format!("{home}{TABLES}{growth:?}")).reading(self.workload.root);
        submission.format = format;
        Some(submission)
    }

    /// Simulates a `gristmill run` outside the cluster that adds to the table in the same way as `submission`.
    /// It starts after `pause`, and dies after `lifetime`.
    async fn rival(self, job: String, submission: Submission, pause: Duration, lifetime: Duration) {
        SimRuntime::sleep(pause).await;
        self.cluster.causes.add(Cause::Rival);
        let adding = std::pin::pin!(async {
            loop {
                let added = self.add(&job, &submission).await;
                if !added.is_err_and(|e| e.kind == Kind::Retryable) {
                    break;
                }
            }
            sometimes("another writer adds to a table");
        });
        select(adding, std::pin::pin!(SimRuntime::sleep(lifetime))).await;
        let _ = self.cluster.store.memory().delete(&rival_part(&job), None).await;
        self.ledger().busy -= 1;
    }

    async fn add(&self, job: &str, submission: &Submission) -> Result<(), store::Error> {
        let store = self.cluster.store.without_points();
        let memory = self.cluster.store.memory();
        let output = Name::new(submission.output.as_str())?;
        let key = rival_part(job);
        let table = publish::table(&store, &output).await?;
        let replaces_partitions = false;
        let mut append = Append::new(table.as_ref(), replaces_partitions);
        let mut lines = Vec::new();

        for (name, meta) in store::list_inputs(memory, &submission.spec().inputs[0]).await? {
            let is_file = store.publish_at(name.as_str()) == Publish::Rename;
            let version = if is_file { meta.modified_ms.to_string() } else { meta.version.0 };
            if Growth::of(&submission.output) == Some(Growth::OnlyNew) {
                let is_new = append.admit_file(table.as_ref(), name.as_str(), meta.len, &version);
                if is_new != Ok(true) {
                    continue;
                }
            }
            lines.extend(memory.get(&name, 0..meta.len).await?);
        }

        let len = lines.len() as u64;
        let digest = Digest::of(&lines);
        let records = lines.iter().filter(|byte| **byte == b'\n').count() as u64;
        let summary = PartSummary { records, bytes: len, crc32c: crc32c::crc32c(&lines) };
        let entries = vec![PartEntry { name: part_name(0, None), summary }];
        let bad_records = 0;
        let manifest = Manifest::new("sort", entries, Default::default(), bad_records);

        let _ = memory.put(&key, Arc::new(lines)).await;
        let cluster = "run".into();
        let parts = vec![Source { key, len, digest }];
        let manifest = Manifest { job: Some(job.into()), ..manifest };

        let decision = Decision {
            cluster,
            job: job.into(),
            output,
            overwrite: false,
            parts,
            files: Default::default(),
            copies: Default::default(),
            manifest,
        };

        loop {
            let appended = publish::append(&store, &decision, &append, |_| {}).await;
            if !appended.is_err_and(|e| e.kind == Kind::Retryable) {
                return Ok(());
            }
        }
    }
}

fn rival_part(job: &str) -> Name {
    publish::attempt_key("run", job, 0, "0").expect("the job has a plain name")
}
