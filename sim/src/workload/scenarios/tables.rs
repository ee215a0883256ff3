//! Stories of tables, to which a job outside the cluster writes at the same time.

use std::sync::Arc;

use gristmill_cluster::control::commit;
use gristmill_cluster::store::{Name, Store as _};
use gristmill_proto::v1::{JobState, TableChoices};

use crate::apps::reference;
use crate::cluster::CLUSTER;
use crate::harness::Test;
use crate::invariants::{names, number_of};
use crate::sweep::Scenario;
use crate::workload::inputs::write;
use crate::workload::nights::DAILY;
use crate::workload::nights::outside::Part;
use crate::workload::tables::{commits_of, rows_of};
use crate::workload::{Growth, Stage, Submission};

const TABLE: &str = "tables/events";
/// The id of the job outside the cluster.
const OUTSIDER: &str = "run-1";

pub(super) fn all() -> Vec<Scenario> {
    vec![
        append(),
        only_new().only_races(),
        partitions("replace", Growth::ReplacePartitions, Growth::Append),
        partitions("replace-in-append", Growth::Append, Growth::ReplacePartitions).only_races(),
        compact(),
        drop_partition(),
        cut(),
        mirror("mirror", 1, false),
        mirror("mirror-edited", 2, false).only_races(),
        mirror("mirror-mixed", 1, true).only_races(),
        undo(),
        corrected("redo", TableChoices { redo_changed: Some(true), ..TableChoices::default() }, "mended"),
        corrected("accept", TableChoices { redo_changed: Some(false), ..TableChoices::default() }, "arrived"),
        corrected("rebuild", TableChoices { rebuild: true, ..TableChoices::default() }, "mended"),
    ]
}

/// A job that copies the lines of an input.
fn copying(input: &str, content: &str) -> Test {
    Test::new(reference::sort().entry).input(input, content)
}

impl Stage {
    fn addition(&self, job: usize, growth: Growth) -> Submission {
        let mut submission = self.submission(job, TABLE);
        submission.growth = Some(growth);
        submission.reducers = 1;
        submission
    }

    /// A job that takes care of the table, with these flags.
    fn care(&self, flags: &'static [&'static str]) -> Submission {
        let mut submission = self.submission(0, TABLE);
        submission.growth = Some(Growth::Append);
        submission.care = Some(flags);
        submission
    }

    fn expect_rows(&self, expected: &[&str]) {
        let expected = expected.iter().map(ToString::to_string).collect();
        self.expect(28, "the rows of the table", rows_of(self.cluster.store.memory(), TABLE), Ok(expected));
    }
}

/// Two plain appends meet in a table that remembers its inputs. A later job with `--only-new` then adds nothing.
fn append() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let only_new = stage.addition(0, Growth::OnlyNew);
        let plain = stage.addition(1, Growth::Append);
        user.run("first", &only_new).await;

        stage.begin();
        let users = stage.users.clone();
        let outside = plain.clone();
        let appending = stage.race(async move { users.add_outside(OUTSIDER, &outside).await });
        user.run("second", &plain).await;
        stage.end();
        appending.await;

        user.run("third", &only_new).await;
        stage.expect_rows(&["arrived", "end", "end", "the", "the"]);
    };
    let scenario = Scenario::new("append", story).job(copying("arriving", "arrived\n")).job(copying("daily", DAILY));
    scenario.plan(|plan| plan.copies = true)
}

/// Two jobs create a table, and both want to add the same new file.
fn only_new() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let submission = stage.addition(0, Growth::OnlyNew);

        stage.begin();
        let users = stage.users.clone();
        let outside = submission.clone();
        let adding = stage.race(async move { users.add_outside(OUTSIDER, &outside).await });
        user.run("job", &submission).await;
        stage.end();
        adding.await;

        stage.expect_rows(&["arrived"]);
    };
    Scenario::new("only-new", story).job(copying("arriving", "arrived\n"))
}

/// A table has the partitions `end` and `the`, with one row each. A job writes both again, and the outsider writes three
/// rows to `end`. One of the two replaces its partitions, and the other appends.
fn partitions(name: &'static str, of_job: Growth, of_outsider: Growth) -> Scenario {
    let story = move |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut submission = stage.addition(0, of_job);
        submission.format = Some("jsonl");
        user.run("first", &submission).await;

        let Some(job) = user.start("second", &submission).await else { return };
        stage.begin();
        let users = stage.users.clone();
        let scratch = commit::scratch(CLUSTER, number_of(&job).unwrap_or_default());
        let writing = stage.race(async move {
            // A job reads its table before it stores anything.
            let has_job_begun = names(users.cluster.store.memory()).iter().any(|name| name.starts_with(&scratch));
            let lines = "{\"record\":\"end\"}\n".repeat(3).into_bytes();
            let part = Part { name: "record=end/part-00000.jsonl".into(), lines };
            users.add_part_outside(OUTSIDER, TABLE, part, of_outsider).await;
            has_job_begun
        });
        let (state, job, _) = user.follow(job, submission).await;
        stage.end();
        let had_job_begun = writing.await;

        let commits = commits_of(stage.cluster.store.memory(), TABLE);
        let has_dropped_unseen_rows =
            of_job == Growth::ReplacePartitions && had_job_begun && commits.last() == Some(&job);
        stage.expect(28, "the job has replaced rows that are newer than it", has_dropped_unseen_rows, false);
        stage.expect(28, "the job has committed", commits.contains(&job), state == JobState::Completed);
        stage.expect_rows(&rows_after(&commits, of_job, of_outsider));
    };
    Scenario::new(name, story).job(copying("daily", DAILY).args(["--partition-by=record"]))
}

/// The sorted rows that these commits of [`partitions`] leave.
fn rows_after(commits: &[String], of_job: Growth, of_outsider: Growth) -> Vec<&'static str> {
    let mut rows = Vec::new();
    for commit in commits {
        let (growth, written) =
            if commit == OUTSIDER { (of_outsider, &["end"; 3][..]) } else { (of_job, &["end", "the"][..]) };
        if growth == Growth::ReplacePartitions {
            rows.retain(|row| !written.contains(row));
        }
        rows.extend(written);
    }

    rows.sort_unstable();
    rows
}

/// Two parts are merged while the outsider appends. A later job with `--only-new` then adds nothing.
fn compact() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let only_new = stage.addition(0, Growth::OnlyNew);
        let plain = stage.addition(1, Growth::Append);
        user.run("first", &only_new).await;
        user.run("second", &plain).await;

        stage.begin();
        let users = stage.users.clone();
        let appending = stage.race(async move { users.add_outside(OUTSIDER, &plain).await });
        user.run("compaction", &stage.care(&[])).await;
        stage.end();
        appending.await;

        user.run("third", &only_new).await;
        stage.expect_rows(&["arrived", "end", "end", "the", "the"]);
    };
    Scenario::new("compact", story).job(copying("arriving", "arrived\n")).job(copying("daily", DAILY))
}

/// The partition `end` is dropped while the outsider appends a row to it. Only a row that the job has seen may go.
fn drop_partition() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut submission = stage.addition(0, Growth::Append);
        submission.format = Some("jsonl");
        user.run("first", &submission).await;

        stage.begin();
        let users = stage.users.clone();
        let part = Part { name: "record=end/part-00000.jsonl".into(), lines: b"{\"record\":\"end\"}\n".into() };
        let writing = stage.race(async move { users.add_part_outside(OUTSIDER, TABLE, part, Growth::Append).await });
        user.run("drop", &stage.care(&["--drop=record=end"])).await;
        stage.end();
        writing.await;

        let commits = commits_of(stage.cluster.store.memory(), TABLE);
        stage.expect_rows(match &commits[..] {
            [_, _, last] if last == OUTSIDER => &["end", "the"],
            [_, _, _] => &["the"],
            _ => &["end", "end", "the"],
        });
    };
    Scenario::new("drop", story).job(copying("daily", DAILY).args(["--partition-by=record"]))
}

/// The rows of two inputs are merged into one part. One input is deleted and the other is corrected, so that the part is
/// rewritten while the outsider appends.
fn cut() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let only_new = stage.addition(0, Growth::OnlyNew);
        let store = stage.cluster.store.memory();
        let folder = &only_new.spec().inputs[0];
        let first_inputs: Vec<String> = names(store).into_iter().filter(|name| name.starts_with(folder)).collect();
        user.run("first", &only_new).await;

        let late = format!("{folder}late");
        write(store, &late, Arc::new("wrong\n".into())).await;
        user.run("second", &only_new).await;
        user.run("compaction", &stage.care(&[])).await;

        write(store, &late, Arc::new("mended\n".into())).await;
        for name in first_inputs.into_iter().flat_map(Name::new) {
            let _ = store.delete(&name, None).await;
        }

        stage.begin();
        let users = stage.users.clone();
        let part = Part { name: "part-00000".into(), lines: b"end\n".into() };
        let writing = stage.race(async move { users.add_part_outside(OUTSIDER, TABLE, part, Growth::Append).await });
        let mut redoing = only_new.clone();
        redoing.choices = Some(TableChoices { redo_changed: Some(true), ..TableChoices::default() });
        user.run("redo", &redoing).await;
        stage.end();
        writing.await;

        // The outsider's commit may have refused the first redo.
        user.run("again", &redoing).await;
        stage.expect_rows(&["arrived", "end", "mended"]);
    };
    Scenario::new("cut", story).job(copying("arriving", "arrived\n"))
}

/// A mirror has three inputs in one merged part. One is deleted, one is corrected, and a fourth arrives. The next job has
/// this `script`, which was 1 before.
fn mirror(name: &'static str, script: u64, mixes_inputs: bool) -> Scenario {
    let story = move |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let store = stage.cluster.store.memory();
        let mut following = stage.addition(0, Growth::OnlyNew);
        following.choices = Some(TableChoices { mirror: Some(1), mixes_inputs, ..TableChoices::default() });
        let folder = following.spec().inputs[0].clone();
        user.run("first", &following).await;

        write(store, &format!("{folder}deleted"), Arc::new("deleted\n".into())).await;
        write(store, &format!("{folder}edited"), Arc::new("wrong\n".into())).await;
        user.run("second", &following).await;
        // A mirror that is computed anew has only one part.
        if !mixes_inputs {
            user.run("compaction", &stage.care(&[])).await;
        }

        write(store, &format!("{folder}edited"), Arc::new("mended\n".into())).await;
        write(store, &format!("{folder}late"), Arc::new("the\n".into())).await;
        if let Ok(deleted) = Name::new(format!("{folder}deleted")) {
            let _ = store.delete(&deleted, None).await;
        }

        stage.begin();
        following.choices = Some(TableChoices { mirror: Some(script), mixes_inputs, ..TableChoices::default() });
        user.run("third", &following).await;
        stage.end();
        stage.expect_rows(&["arrived", "mended", "the"]);

        let commits = commits_of(store, TABLE);
        user.run("idle", &following).await;
        stage.expect(28, "the commits after a job without a change", commits_of(store, TABLE), commits);
    };
    Scenario::new(name, story).job(copying("arriving", "arrived\n"))
}

/// The first output of a set was appended and merged, and then its script died. The next run replaces these rows while
/// the outsider appends.
fn undo() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let plain = stage.addition(1, Growth::Append);
        let mut marked = stage.addition(0, Growth::Append);
        marked.mark = "set 1";
        user.run("first", &plain).await;
        user.run("died", &marked).await;
        user.run("compaction", &stage.care(&[])).await;

        stage.begin();
        let users = stage.users.clone();
        let appending = stage.race(async move { users.add_outside(OUTSIDER, &plain).await });
        marked.choices = Some(TableChoices { undo: Some(2), ..TableChoices::default() });
        user.run("again", &marked).await;
        stage.end();
        appending.await;

        stage.expect_rows(&["arrived", "end", "end", "the", "the"]);
    };
    Scenario::new("undo", story).job(copying("arriving", "arrived\n")).job(copying("daily", DAILY))
}

/// An input is corrected, and another arrives. A job with these choices meets an outsider that adds only new files. The
/// corrected input then has the row `kept`.
fn corrected(name: &'static str, choices: TableChoices, kept: &'static str) -> Scenario {
    let story = move |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let plain = stage.addition(0, Growth::OnlyNew);
        user.run("first", &plain).await;

        let store = stage.cluster.store.memory();
        let folder = &plain.spec().inputs[0];
        for file in names(store).iter().filter(|name| name.starts_with(folder)) {
            write(store, file, Arc::new("mended\n".into())).await;
        }
        write(store, &format!("{folder}late"), Arc::new("the\n".into())).await;

        stage.begin();
        let users = stage.users.clone();
        let outside = plain.clone();
        let adding = stage.race(async move { users.add_outside(OUTSIDER, &outside).await });
        let mut answering = plain.clone();
        answering.choices = Some(choices);
        user.run("second", &answering).await;
        stage.end();
        adding.await;

        user.run("third", &plain).await;
        stage.expect_rows(&[kept, "the"]);
    };
    Scenario::new(name, story).job(copying("arriving", "arrived\n"))
}
