//! A user adds to a table in nightly jobs. Rival jobs outside the cluster add to it too, and may die at any moment.
//! `outside` simulates them, and `tables` checks the table.

pub(super) mod outside;
pub(crate) mod tables;

use std::sync::Arc;
use std::time::Duration;

use gristmill_proto::v1::{JobState, TableChoices};

use super::inputs::write;
use super::{Submission, User, Users};
use crate::harness::Test;
use crate::marks::sometimes;
use crate::runtime::{OUTSIDE, spawn_on};

/// The folder that holds the tables. Each table's name begins with the name of its [`Growth`] mode.
pub(crate) const TABLES: &str = "tables/";
/// Content of the input for the modes that read their whole input every night, which are all except `OnlyNew`.
pub(super) const DAILY: &str = "end\nthe\n";
/// Error text of a job whose inputs another writer has already added to the table.
pub(crate) const OVERTAKEN: &str = "another job has added";
/// Error text of a job that would replace a partition to which another writer has added.
pub(crate) const OUTDATED: &str = "another job has written to";
/// Error text of a job whose table has changed what it records about its inputs.
pub(crate) const REVISED: &str = "another job has changed it";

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
        let Some(mut submission) = self.users.nightly_job() else { return };
        submission.choices = choices_of(submission.growth, self.users.seed.wrapping_add(n.into()));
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

        let Some((state, _)) = self.run(&format!("night{n}"), &submission).await else { return };
        if state == JobState::Completed && n > 0 {
            sometimes("a job adds to a table");
        }
    }
}

/// Table options for every second nightly job. They concern changed, moved or deleted inputs, which these runs never
/// have, so the table's expected rows stay the same.
fn choices_of(growth: Option<Growth>, number: u64) -> Option<TableChoices> {
    let is_yes = number % 4 == 1;
    let answer = Some(is_yes);
    match growth? {
        _ if number.is_multiple_of(2) => None,
        Growth::OnlyNew => Some(TableChoices {
            rebuild: is_yes,
            redo_changed: answer,
            moved: answer,
            restore_dropped: answer,
            already_added: answer,
            drop_deleted: is_yes,
            // This check fails if the table has rows, so only a rebuild, which removes them, can pass it.
            new_partitions: is_yes,
            ..TableChoices::default()
        }),
        Growth::ReplacePartitions => Some(TableChoices { since: Some(u64::MAX), ..TableChoices::default() }),
        Growth::Append => None,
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
}
