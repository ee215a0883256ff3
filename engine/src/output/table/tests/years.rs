//! What happens to a table over the years. `logs` feeds `sales`, and that feeds `next`.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::world::{Job, Row, World};
use crate::output::table::{Action, Care, Changed, Choices, Dropped};

const LOGS: &str = "/p/logs/";
const SALES: &str = "/p/sales/";
const NEXT: &str = "/p/next/";
const COMPACT: Care = Care::Compact(100);

fn plain() -> Choices {
    Choices::default()
}

fn changed(answer: Changed) -> Choices {
    Choices { changed: Some(answer), ..plain() }
}

fn drop_day(day: u8) -> Care {
    Care::Drop(vec![format!("day={day}")])
}

/// Two nights, of which `next` has followed both. Each has added one row to day 1.
fn two_nights() -> World {
    let mut world = World::default();
    for night in [1, 2] {
        world.write(&format!("{LOGS}{night}"), &[(1, night)]);
        world.run(LOGS, SALES, &plain()).unwrap();
        world.run(SALES, NEXT, &plain()).unwrap();
    }
    world
}

fn last_action(world: &World, table: &str) -> (Action, usize) {
    let commit = world.table(table).unwrap().state().commits.pop().unwrap();
    (commit.action, commit.inputs)
}

#[track_caller]
fn assert_refused(result: Result<(), String>, way_out: &str) {
    assert!(result.as_ref().is_err_and(|why| why.contains(way_out)), "{result:?}");
}

#[test]
fn a_corrected_file_is_refused_accepted_or_redone() {
    let mut world = two_nights();
    world.write("/p/logs/1", &[(1, 10)]);
    assert_refused(world.run(LOGS, SALES, &plain()), "--changed redo");

    let mut accepting = world.clone();
    accepting.run(LOGS, SALES, &changed(Changed::Accept)).unwrap();
    accepting.run(LOGS, SALES, &plain()).unwrap();
    assert_eq!(accepting.rows(SALES), [(1, 1), (1, 2)]);

    world.run(LOGS, SALES, &changed(Changed::Redo)).unwrap();
    assert_eq!(world.rows(SALES), [(1, 2), (1, 10)]);
    assert_eq!(last_action(&world, SALES), (Action::Redo, 1), "the other night stays");
}

/// One night with two files. The second has a late row for day 1.
fn one_night(mixes: bool) -> World {
    let mut world = World::default();
    world.mixes = mixes;
    world.write("/p/logs/1", &[(1, 1), (1, 2)]);
    world.write("/p/logs/2", &[(2, 3), (1, 4)]);
    world.run(LOGS, SALES, &plain()).unwrap();
    world
}

#[test]
fn a_redo_needs_only_its_own_file_even_after_a_compaction() {
    let mut world = two_nights();
    let append = crate::output::table::Append::new(world.table(SALES).as_ref(), false);
    world.commit(&World::job(SALES, append, &[(1, 7)])).unwrap();
    world.take_care(SALES, &COMPACT).unwrap();

    world.files.remove("/p/logs/2");
    world.write("/p/logs/1", &[(1, 10)]);
    world.run(LOGS, SALES, &changed(Changed::Redo)).unwrap();
    assert_eq!(world.rows(SALES), [(1, 2), (1, 7), (1, 10)]);

    let commit = world.table(SALES).unwrap().state().commits.pop().unwrap();
    assert_eq!((commit.inputs, commit.added_rows, commit.removed_rows), (1, 1, 1));
}

#[test]
fn a_redo_needs_the_files_whose_rows_were_mixed_with_its_own() {
    let mut world = one_night(true);
    world.files.remove("/p/logs/2");
    world.write("/p/logs/1", &[(1, 10)]);
    assert_refused(world.run(LOGS, SALES, &changed(Changed::Redo)), "/p/logs/2, which is not among the inputs");
}

#[test]
fn ranges_that_an_earlier_release_has_dropped_are_not_redone() {
    let mut world = one_night(false);
    world.forget_ranges(SALES);
    world.write("/p/logs/1", &[(1, 10)]);
    assert_refused(world.run(LOGS, SALES, &changed(Changed::Redo)), "--overwrite and --only-new");
}

#[test]
fn a_file_that_has_lost_all_rows_is_redone_only_if_that_is_meant() {
    let mut world = one_night(false);
    world.write("/p/logs/1", &[]);
    assert_refused(world.run(LOGS, SALES, &changed(Changed::Redo)), "--allow-empty");

    world.run(LOGS, SALES, &Choices { allows_empty: true, ..changed(Changed::Redo) }).unwrap();
    assert_eq!(world.rows(SALES), [(1, 4), (2, 3)]);
}

#[test]
fn a_late_row_does_not_replace_its_day() {
    let replacing = Choices { replaces_partitions: true, ..plain() };
    let mut world = one_night(false);
    world.run("/p/logs/2", SALES, &replacing).unwrap();
    assert_eq!(world.rows(SALES), world.rows(LOGS));

    let append = world.offer("/p/logs/2", world.table(SALES).as_ref(), &replacing).finish_unrecorded();
    assert_refused(world.commit(&World::job(SALES, append, &world.rows("/p/logs/2"))), "added with /p/logs/1");
    assert_refused(one_night(true).run("/p/logs/2", SALES, &replacing), "added with /p/logs/1");
}

#[test]
fn a_mixed_row_that_moves_to_another_day_is_not_doubled() {
    let mut world = one_night(true);
    world.write("/p/logs/1", &[(3, 1)]);
    let replacing = Choices { replaces_partitions: true, ..plain() };
    assert_refused(world.run("/p/logs/1", SALES, &replacing), "--changed redo");
}

#[test]
fn an_input_is_dropped_only_with_those_that_share_its_rows() {
    let drop_inputs = |paths: &[&str]| Care::DropInputs(paths.iter().map(ToString::to_string).collect());
    let mut world = one_night(false);
    assert_refused(world.take_care(SALES, &drop_inputs(&["s/1"])), "it has no input 's/1'");
    world.take_care(SALES, &drop_inputs(&["logs/1"])).unwrap();
    world.run(LOGS, SALES, &plain()).unwrap();
    assert_eq!(world.rows(SALES), [(1, 4), (2, 3)]);

    let mut world = one_night(true);
    assert_refused(world.take_care(SALES, &drop_inputs(&["1"])), "from those of /p/logs/2");
    world.take_care(SALES, &drop_inputs(&["1", "/p/logs/2"])).unwrap();
    assert!(world.rows(SALES).is_empty());
}

#[test]
fn a_new_file_that_a_replacement_has_read_is_not_added_again() {
    let mut world = two_nights();
    world.write("/p/logs/3", &[(3, 3)]);
    let replacing = Choices { replaces_partitions: true, ..plain() };
    let append = world.offer(LOGS, world.table(SALES).as_ref(), &replacing).finish_unrecorded();
    world.commit(&World::job(SALES, append, &world.rows(LOGS))).unwrap();

    assert_refused(world.run(LOGS, SALES, &plain()), "--changed accept");
    world.run(LOGS, SALES, &changed(Changed::Accept)).unwrap();
    assert_eq!(world.rows(SALES), world.rows(LOGS));
}

#[test]
fn a_new_file_does_not_replace_a_day_that_has_rows_of_other_files() {
    let mut world = two_nights();
    let replacing = Choices { replaces_partitions: true, ..plain() };
    world.files.remove("/p/logs/1");
    world.write("/p/logs/3", &[(1, 3)]);
    assert_refused(world.run(LOGS, SALES, &replacing), "which were added with /p/logs/1");
}

#[test]
fn a_copy_is_refused_until_its_owner_says_what_it_is() {
    let mut world = two_nights();
    world.relocate(LOGS, "/q/logs/", true);
    assert_refused(world.run("/q/logs/", SALES, &plain()), "--moved yes");

    for (is_moved, rows) in [(true, 2), (false, 4)] {
        let mut world = world.clone();
        world.run("/q/logs/", SALES, &Choices { moved: Some(is_moved), ..plain() }).unwrap();
        world.run("/q/logs/", SALES, &plain()).unwrap();
        assert_eq!(world.rows(SALES).len(), rows);
    }
}

#[test]
fn another_source_may_have_files_of_the_same_names_and_sizes() {
    let mut world = two_nights();
    world.write("/p/other/1", &[(1, 3)]);
    world.run("/p/other/", SALES, &plain()).unwrap();
    assert_eq!(world.rows(SALES), [(1, 1), (1, 2), (1, 3)]);
}

#[test]
fn the_folder_of_a_new_day_is_no_copy() {
    let mut world = World::default();
    for day in 1..4 {
        world.write(&format!("/p/{day}/always"), &[(0, 0)]);
        world.write(&format!("/p/{day}/first"), &[(day, 1)]);
        world.write(&format!("/p/{day}/second"), &[(day, 2)]);
        world.run(&format!("/p/{day}/"), SALES, &plain()).unwrap();
        if day == 1 {
            world.forget_new_fields(SALES);
        }
    }
    assert_eq!(world.rows(SALES).len(), 9);
}

#[test]
fn a_follower_reads_nothing_after_a_compaction_of_what_it_has() {
    let mut world = two_nights();
    world.take_care(SALES, &COMPACT).unwrap();
    assert!(world.begin(SALES, NEXT, &plain()).unwrap().append.reads_nothing());
    assert!(world.begin_care(SALES, &COMPACT).unwrap().append.has_nothing_new());
}

#[test]
fn a_follower_must_choose_after_a_drop() {
    let mut world = two_nights();
    world.take_care(SALES, &drop_day(1)).unwrap();
    assert_refused(world.run(SALES, NEXT, &plain()), "version 3 of its input /p/sales (drop)");

    for (answer, rows) in [(Changed::Accept, 2), (Changed::Redo, 0)] {
        let mut world = world.clone();
        world.run(SALES, NEXT, &changed(answer)).unwrap();
        world.run(SALES, NEXT, &plain()).unwrap();
        assert_eq!(world.rows(NEXT).len(), rows);
    }
}

#[test]
fn a_rebuild_must_choose_about_dropped_partitions() {
    let mut world = two_nights();
    world.take_care(SALES, &drop_day(1)).unwrap();
    let rebuild = Choices { rebuilds: true, ..plain() };
    assert_refused(world.run(LOGS, SALES, &rebuild), "--dropped skip");

    world.run(LOGS, SALES, &Choices { dropped: Some(Dropped::Restore), ..rebuild }).unwrap();
    world.run(LOGS, SALES, &rebuild).unwrap();
    assert_eq!(world.rows(SALES), world.rows(LOGS));
}

#[test]
fn tables_of_an_earlier_release_double_nothing() {
    let mut world = two_nights();
    world.take_care(SALES, &COMPACT).unwrap();
    world.forget_new_fields(SALES);
    world.forget_new_fields(NEXT);
    assert_refused(world.run(SALES, NEXT, &plain()), "no longer has parts that were already added");

    world.relocate("/p/", "/q/", false);
    world.write("/q/logs/3", &[(1, 3)]);
    world.run("/q/logs/", "/q/sales/", &plain()).unwrap();
    assert_eq!(world.rows("/q/sales/"), world.rows("/q/logs/"));

    world.write("/q/logs/1", &[(1, 1)]);
    assert_refused(world.run("/q/logs/", "/q/sales/", &plain()), "--changed accept");
}

#[derive(Clone, Debug)]
enum Step {
    /// Writes a file, new or not, with rows of these days.
    Write(u8, Vec<u8>),
    Touch(u8),
    /// Deletes a file after a night has added it.
    Delete(u8),
    /// Reads a file again, and replaces the partitions that it has rows for.
    Replace(u8),
    Relocate {
        is_copy: bool,
    },
    /// Begins a job. It commits after this many further steps.
    Begin(Work, usize),
}

#[derive(Clone, Copy, Debug)]
enum Work {
    Night,
    Follow,
    Rebuild,
    RebuildNext,
    CompactSales,
    CompactNext,
    Drop(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let work = prop_oneof![
        6 => Just(Work::Night),
        4 => Just(Work::Follow),
        1 => Just(Work::Rebuild),
        1 => Just(Work::RebuildNext),
        3 => Just(Work::CompactSales),
        2 => Just(Work::CompactNext),
        1 => (0..4_u8).prop_map(Work::Drop),
    ];
    prop_oneof![
        6 => (0..12_u8, prop::collection::vec(0..4_u8, 0..3)).prop_map(|(file, days)| Step::Write(file, days)),
        1 => (0..12_u8).prop_map(Step::Touch),
        3 => (0..12_u8).prop_map(Step::Delete),
        2 => (0..12_u8).prop_map(Step::Replace),
        1 => any::<bool>().prop_map(|is_copy| Step::Relocate { is_copy }),
        12 => (work, prop_oneof![Just(0), 0..4_usize]).prop_map(|(work, delay)| Step::Begin(work, delay)),
    ]
}

/// The owner of two tables, whose scripts answer all questions in the same way.
#[derive(Default)]
struct Owner {
    world: World,
    home: usize,
    rows_written: u32,
    dropped: BTreeSet<u8>,
    /// The rows of the files that were deleted.
    deleted: BTreeMap<u8, Vec<Row>>,
    /// The jobs that have begun, each with the number of steps until it commits.
    running: Vec<(usize, Work, Job)>,
}

impl Owner {
    fn path(&self, name: &str) -> String {
        format!("/{}/{name}", self.home)
    }

    fn choices() -> Choices {
        Choices { moved: Some(true), dropped: Some(Dropped::Skip), allows_empty: true, ..changed(Changed::Redo) }
    }

    /// Cancels the running jobs, and adds all files as they are now.
    fn catch_up(&mut self) {
        self.running.clear();
        self.world.commit(&self.begin(Work::Night).unwrap()).unwrap();
    }

    fn begin(&self, work: Work) -> Result<Job, String> {
        let [logs, sales, next] = ["logs/", "sales/", "next/"].map(|name| self.path(name));
        let choices = Self::choices();
        match work {
            Work::Night => self.world.begin(&logs, &sales, &choices),
            Work::Follow => self.world.begin(&sales, &next, &changed(Changed::Redo)),
            Work::Rebuild => self.world.begin(&logs, &sales, &Choices { rebuilds: true, ..choices }),
            Work::RebuildNext => self.world.begin(&sales, &next, &Choices { rebuilds: true, ..plain() }),
            Work::CompactSales => self.world.begin_care(&sales, &COMPACT),
            Work::CompactNext => self.world.begin_care(&next, &COMPACT),
            Work::Drop(day) => self.world.begin_care(&sales, &drop_day(day)),
        }
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Write(file, days) => {
                let rows: Vec<Row> = days.iter().copied().zip(self.rows_written..).collect();
                self.rows_written += rows.len() as u32;
                self.world.write(&self.path(&format!("logs/{file}")), &rows);
                self.deleted.remove(file);
            }
            Step::Touch(file) => {
                let name = self.path(&format!("logs/{file}"));
                if let Some((rows, _)) = self.world.files.get(&name).cloned() {
                    self.world.write(&name, &rows);
                }
            }
            // Rows that were mixed need all of their files.
            Step::Delete(_) | Step::Replace(_) if self.world.mixes => {}
            Step::Delete(file) => {
                self.catch_up();
                if let Some((rows, _)) = self.world.files.remove(&self.path(&format!("logs/{file}"))) {
                    self.deleted.insert(*file, rows);
                }
            }
            Step::Replace(file) => {
                self.catch_up();
                let replacing = Choices { replaces_partitions: true, ..Self::choices() };
                self.world.run(&self.path(&format!("logs/{file}")), &self.path("sales/"), &replacing).unwrap();
            }
            Step::Begin(Work::Rebuild, _) if !self.deleted.is_empty() => {}
            Step::Relocate { is_copy } => {
                // A move is recognised by a file that has not changed since the last night.
                self.world.write(&self.path("logs/unchanged"), &[(9, u32::MAX)]);
                self.catch_up();

                let old = self.path("");
                self.home += 1;
                self.world.relocate(&old, &self.path(""), *is_copy);
            }
            Step::Begin(work, delay) => match self.begin(*work) {
                Ok(job) => self.running.push((*delay, *work, job)),
                Err(why) => assert!(why.contains("no such table") || why.contains("no partition"), "{why}"),
            },
        }
        self.commit_due_jobs();
    }

    fn commit_due_jobs(&mut self) {
        for (delay, work, job) in std::mem::take(&mut self.running) {
            if delay > 0 {
                self.running.push((delay - 1, work, job));
                continue;
            }

            match (self.world.commit(&job), work) {
                (Ok(()), Work::Drop(day)) => drop(self.dropped.insert(day)),
                (Ok(()), _) => {}
                (Err(why), _) => assert!(why.ends_with("run this job again"), "{why}"),
            }
        }
    }

    /// Checks what a night would now leave in both tables, without changing them.
    fn check(&self) {
        let mut owner = Self { world: self.world.clone(), home: self.home, ..Self::default() };
        for work in [Work::Night, Work::Follow] {
            owner.world.commit(&owner.begin(work).unwrap()).unwrap();
        }

        let mut expected = self.world.rows(&self.path("logs/"));
        expected.extend(self.deleted.values().flatten());
        expected.sort_unstable();
        expected.retain(|(day, _)| !self.dropped.contains(day));
        assert_eq!(owner.world.rows(&self.path("sales/")), expected);
        assert_eq!(owner.world.rows(&self.path("next/")), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn both_tables_hold_what_one_job_over_all_inputs_gives(
        steps in prop::collection::vec(step(), 1..40),
        mixes in prop::bool::weighted(0.3),
    ) {
        let mut owner = Owner::default();
        owner.world.mixes = mixes;
        for step in &steps {
            owner.take(step);
            owner.check();
        }
    }
}
