//! Simulates a `gristmill run` outside the cluster that adds to a table in the cluster's store.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use gristmill_cluster::publish::{self, Decision, Offer, Source};
use gristmill_cluster::store::{self, Kind, Name, Store};
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::output::PartSummary;
use gristmill_engine::output::commit::{Manifest, PartEntry, part_name};
use gristmill_engine::output::table::{Append, Choices};
use openraft_rt::AsyncRuntime as _;

use super::Growth;
use crate::causes::Cause;
use crate::marks::sometimes;
use crate::runtime::SimRuntime;
use crate::workload::{Submission, Users};

impl Users {
    /// Like [`Users::add_outside`], but starts after `pause`, and dies after `lifetime`.
    pub(super) async fn rival(self, job: String, submission: Submission, pause: Duration, lifetime: Duration) {
        SimRuntime::sleep(pause).await;
        let adding = std::pin::pin!(self.add_outside(&job, &submission));
        select(adding, std::pin::pin!(SimRuntime::sleep(lifetime))).await;
        self.remove_part_of(&job).await;
        self.ledger().busy -= 1;
    }

    /// Adds to a table what `submission` would add.
    pub(in crate::workload) async fn add_outside(&self, job: &str, submission: &Submission) {
        self.cluster.causes.add(Cause::Rival);
        while is_retryable(self.add_inputs(job, submission).await) {}
        sometimes("another writer adds to a table");
    }

    /// Adds one part to a table, or replaces the part's partition with it.
    pub(in crate::workload) async fn add_part_outside(&self, job: &str, table: &str, part: Part, growth: Growth) {
        self.cluster.causes.add(Cause::Rival);
        let store = self.cluster.store.without_points();
        let add = async || {
            let output = Name::new(table)?;
            let table = publish::table(&store, &output).await?;
            let append = Append::new(table.as_ref(), growth == Growth::ReplacePartitions);
            self.commit(&store, job, output, &append, part.clone()).await;
            Ok(())
        };
        while is_retryable(add().await) {}
    }

    async fn add_inputs(&self, job: &str, submission: &Submission) -> Result<(), store::Error> {
        let store = self.cluster.store.without_points();
        let memory = self.cluster.store.memory();
        let output = Name::new(submission.output.as_str())?;
        let table = publish::table(&store, &output).await?;
        let patterns = &submission.spec().inputs;
        let mut objects = store::list_inputs(memory, &patterns[0]).await?;
        let choices = Choices::default();

        let mut append = Append::begin(table.as_ref(), &choices);
        if submission.growth == Some(Growth::OnlyNew) {
            append =
                publish::select(&store, table.as_ref(), &choices, Offer { patterns, objects: &objects, lookups: &[] })
                    .await?;
            objects.retain(|(name, _)| append.records(&publish::known_as(&store, name.as_str())));
        }

        let mut lines = Vec::new();
        for (name, meta) in objects {
            lines.extend(memory.get(&name, 0..meta.len).await?);
        }

        self.commit(&store, job, output, &append, Part { name: part_name(0, None), lines }).await;
        Ok(())
    }

    /// Commits a part, unless the table refuses it.
    async fn commit(&self, store: &impl Store, job: &str, output: Name, append: &Append, Part { name, lines }: Part) {
        let len = lines.len() as u64;
        let digest = Digest::of(&lines);
        let records = lines.iter().filter(|byte| **byte == b'\n').count() as u64;
        let summary = PartSummary { records, bytes: len, crc32c: crc32c::crc32c(&lines) };
        let bad_records = 0;
        let manifest = Manifest::new("sort", vec![PartEntry { name, summary }], Default::default(), bad_records);

        let key = key_of(job);
        let _ = self.cluster.store.memory().put(&key, Arc::new(lines)).await;
        let decision = Decision {
            cluster: "run".into(),
            job: job.into(),
            output,
            overwrite: false,
            parts: vec![Source { key, len, digest }],
            files: Default::default(),
            copies: Default::default(),
            manifest: Manifest { job: Some(job.into()), ..manifest },
        };

        while is_retryable(publish::append(store, &decision, append, |_| {}).await) {}
        self.remove_part_of(job).await;
    }

    async fn remove_part_of(&self, job: &str) {
        let _ = self.cluster.store.memory().delete(&key_of(job), None).await;
    }
}

/// The output of a job outside the cluster.
#[derive(Clone)]
pub(in crate::workload) struct Part {
    pub(in crate::workload) name: String,
    pub(in crate::workload) lines: Vec<u8>,
}

fn is_retryable(result: Result<(), store::Error>) -> bool {
    result.is_err_and(|e| e.kind == Kind::Retryable)
}

/// Where a job keeps its part until it has committed.
fn key_of(job: &str) -> Name {
    publish::attempt_key("run", job, 0, "0").expect("the job has a plain name")
}
