//! Small runs of the model: the same seed gives the same run, and killed workers and missing backups cost time.

use super::figures::svg;
use super::*;

/// Forty of the paper's machines with a proportionally smaller job.
fn few(reduces: u32) -> (Machines, Work) {
    let machines = Machines { count: 40, start: 5.0, ramp: 5.0, core: 400.0, bad: 0.05, ..MACHINES };
    let work = Work { input: 20_000.0, maps: 300, reduces, shuffled: 1.0, written: 1.0, backups: true };
    (machines, work)
}

#[test]
fn the_same_seed_gives_the_same_run_and_all_data_is_moved() {
    let (machines, work) = few(90);
    let result = run(&machines, &work, None, 7);
    assert_eq!(result, run(&machines, &work, None, 7));
    assert_ne!(result.total, run(&machines, &work, None, 8).total);
    let sum = |of: fn(&Rates) -> f64| result.rates.iter().map(of).sum::<f64>();
    // Backup attempts transfer some data a second time, so allow up to 30% extra.
    for (moved, least) in [(sum(|r| r.input), 20_000.0), (sum(|r| r.shuffle), 20_000.0), (sum(|r| r.output), 20_000.0)]
    {
        assert!(moved > least * 0.99 && moved < least * 1.3, "{moved} of {least}");
    }
    assert!(result.mapped < result.fetched && result.fetched < result.total);
}

#[test]
fn maps_of_killed_workers_run_again() {
    let (machines, work) = few(90);
    let calm = run(&machines, &work, None, 7);
    let kill = Kill { at: calm.mapped, workers: 10 };
    let result = run(&machines, &work, Some(kill), 7);
    assert!(result.total > calm.total, "{} s and {} s", result.total, calm.total);
    let read = |result: &RunResult| result.rates.iter().map(|r| r.input).sum::<f64>();
    assert!(read(&result) > read(&calm) * 1.1, "the lost maps read their input again");
}

#[test]
fn jobs_take_longer_without_backup_tasks() {
    let (machines, work) = few(60);
    let with = run(&machines, &work, None, 7);
    let without = run(&machines, &Work { backups: false, ..work }, None, 7);
    assert!(with.again > 0 && without.again == 0);
    assert!(without.total > with.total, "{} s and {} s", without.total, with.total);
}

#[test]
fn overhead_grows_with_segments_and_delays_a_job() {
    let (machines, work) = few(90);
    let of_reduce = |maps| Work { maps, ..work }.overhead(&machines).1;
    assert!(machines.task < of_reduce(300) && of_reduce(300) < of_reduce(3000));
    let total = |task| run(&Machines { task, bad: 0.0, ..machines }, &work, None, 7).total;
    assert!(total(5.0) > total(0.0) + 10.0);
}

#[test]
fn figures_show_the_curve_and_the_published_time() {
    let (machines, work) = few(90);
    let result = run(&machines, &work, None, 7);
    for experiment in Experiment::ALL {
        let text = svg(experiment, &result);
        let count = |tag: &str| text.matches(tag).count();
        assert!(text.starts_with("<svg") && text.ends_with("</svg>\n"));
        assert_eq!(count("<text"), count("</text>"));
        assert_eq!(count("<polyline"), if experiment == Experiment::Grep { 1 } else { 3 });
        assert!(count("<line") > 0 && text.contains(&format!("{:.0}", experiment.published())));
    }
}
