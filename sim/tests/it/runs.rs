//! Whole runs: seeds give the same trace in another process and break no invariant.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use gristmill_sim::case::{Case, broken_invariants};
use gristmill_sim::plan::{Fault, Target, Timed};

/// The number of seeds that the next test runs. `gristmill-sim campaign` runs more.
fn seeds() -> u64 {
    if std::env::var_os("GRISTMILL_THOROUGH").is_some() { 12 } else { 2 }
}

/// Seeds per process.
const BLOCK: u64 = 2;

/// Output of another process for these seeds. `GRISTMILL_SIM` may name another build, whose traces must be the same.
fn traces(from: u64, count: u64) -> String {
    let other = std::env::var_os("GRISTMILL_SIM").unwrap_or(env!("CARGO_BIN_EXE_gristmill-sim").into());
    let of = format!("run --swarm --seed {from} --count {count}");
    let run = Command::new(&other).args(of.split(' ')).output().expect("the program starts");
    String::from_utf8_lossy(&run.stdout).into_owned()
}

#[test]
fn seeds_break_no_invariant_and_give_the_same_trace_in_another_process() {
    let next = AtomicU64::new(0);
    let look = || {
        while let Some(from) = Some(next.fetch_add(BLOCK, Relaxed)).filter(|from| *from < seeds()) {
            let traces = traces(from, BLOCK);
            for seed in from..from + BLOCK {
                let outcome = Case::from_seed(seed, true, false).run();
                let again = format!("again: gristmill-sim run --swarm --seed {seed}");
                assert!(outcome.violations.is_empty(), "{:#?}\n{again}", outcome.violations);
                assert!(traces.contains(&format!("seed {seed}: trace {:016x}", outcome.hash)), "{traces}\n{again}");
            }
        }
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        (0..threads).for_each(|_| drop(scope.spawn(look)));
    });
    assert!(next.into_inner() >= seeds());
}

/// A quick form of a campaign's completeness check. All runs have the auditor, and the test stops once every feature
/// has been used.
#[test]
#[ignore = "slow"]
fn runs_use_every_call_field_command_and_setting() {
    let mut unused = BTreeSet::from_iter(gristmill_sim::marks::features());
    for seed in 0..300 {
        let mut case = Case::from_seed(seed, true, false);
        (case.plan.auditor, case.plan.pool) = (true, seed % 2 == 0);
        let outcome = case.run();
        assert!(outcome.violations.is_empty(), "seed {seed}: {:#?}", outcome.violations);
        unused.retain(|feature| !outcome.marks.contains(feature));
        if unused.is_empty() {
            return;
        }
    }
    panic!("no run uses {unused:?}; extend src/workload, or give a reason in EXCEPTIONS.md");
}

#[test]
#[ignore = "slow"]
fn a_cluster_of_dozens_of_workers_breaks_no_invariant() {
    let (outcome, _) = gristmill_sim::scale::run(1, 30, 400, Default::default);
    assert!(outcome.violations.is_empty(), "{:#?}", outcome.violations);
    assert_eq!(outcome.jobs, (20, 20));
}

#[test]
#[ignore = "slow"]
fn a_part_that_is_damaged_before_its_upload_is_written_again() {
    for seed in 0..3 {
        let mut case = Case::from_seed(seed, true, false);
        let damage = |after| Timed { at: 0, fault: Fault::Point { point: "output-damaged".into(), after } };
        case.plan.faults = [1, 2, 3, 4].map(damage).into();
        case.plan.is_old = false;
        let outcome = case.run();
        assert!(outcome.events.iter().any(|event| event.what.ends_with("is damaged")), "seed {seed}");
        assert!(outcome.violations.is_empty(), "seed {seed}: {:#?}", outcome.violations);
    }
}

/// Each case once broke an invariant and is named after its bug.
#[test]
#[ignore = "slow"]
fn saved_cases_break_no_invariant() {
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("cases")).into_iter().flatten() {
        let file = entry.expect("the folder is readable").path();
        let case = Case::read(&file).unwrap();
        assert_eq!(broken_invariants(&case.run()), [] as [u8; 0], "{}: {}", file.display(), case.about);
    }
}

#[test]
#[ignore = "slow"]
fn removing_a_fault_does_not_change_earlier_events() {
    let with = Case::from_seed(1, false, false);
    let mut without = with.clone();
    without.plan.faults.retain(|timed| timed.at < 3_000);
    let (with, without) = (with.run(), without.run());
    let before = |events: &[gristmill_sim::run::Event]| -> Vec<_> {
        events.iter().filter(|event| event.at.as_millis() < 2_900).cloned().collect()
    };
    assert_eq!(before(&with.events), before(&without.events));
}

#[test]
fn no_fault_begins_after_all_have_ended() {
    let mut case = Case::from_seed(1, false, false);
    let late =
        |n| Fault::InStep { step: 1, after: n * 20, fault: Box::new(Fault::Pause { who: Target::W(0), time: 1 }) };
    case.plan.faults = (0..=case.plan.time / 20).map(|n| Timed { at: 0, fault: late(n) }).collect();
    let events = case.run().events;
    let last = |text: &str| events.iter().rposition(|event| event.what.starts_with(text)).unwrap();
    assert!(last("step 1 began") < last("all faults end"));
}

#[test]
fn saved_cases_round_trip() {
    let mut case = Case::from_seed(7, true, false);
    case.plan.faults.push(Timed { at: 1, fault: Fault::Pause { who: Target::Leader, time: 5 } });
    let file = std::env::temp_dir().join(format!("gristmill-sim-case-{}.json", std::process::id()));
    case.write(&file).unwrap();
    assert_eq!(Case::read(&file).unwrap(), case);
    std::fs::remove_file(file).unwrap();
}
