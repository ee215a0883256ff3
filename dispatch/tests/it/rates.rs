//! Rates, pauses and the waits of retries, as a service sees them.

use std::time::Duration;

use gristmill_dispatch::{Rate, Settings, Share};

use crate::machine::{Machine, Row};

/// When each call has started, in seconds, and its cost.
type Starts = Vec<(f64, f64)>;

fn paced(amount: f64, seconds: f64) -> Settings {
    let rate = Some(Rate { amount, seconds });
    Settings { is_concurrent: true, concurrency: Some(200), rate, max_pause: Some(60.0), ..Settings::default() }
}

fn rows(costs: impl IntoIterator<Item = f64>) -> Vec<Row> {
    costs.into_iter().map(|cost| Row { millis: 5, cost, ..Row::default() }).collect()
}

/// Runs one more task, and returns the starts of all calls so far.
fn run(machine: &mut Machine, rows: std::ops::Range<usize>, share: Option<Share>) -> Starts {
    machine.add_task(rows, 1, share);
    machine.run();
    machine.seen.iter().map(|seen| (seen.start.as_secs_f64(), machine.rows[seen.rows[0]].cost)).collect()
}

fn most_in_a_window(starts: &Starts, seconds: f64) -> f64 {
    let mut starts = starts.clone();
    starts.sort_by(|a, b| a.0.total_cmp(&b.0));

    let cost_from = |index: usize| -> f64 {
        let within = starts[index..].iter().take_while(|(time, _)| *time < starts[index].0 + seconds);
        within.map(|(_, cost)| cost).sum()
    };
    (0..starts.len()).map(cost_from).fold(0.0, f64::max)
}

fn per_second(starts: &Starts) -> f64 {
    let times = || starts.iter().map(|(time, _)| *time);
    let span = times().fold(0.0, f64::max) - times().fold(f64::MAX, f64::min);
    starts[1..].iter().map(|(_, cost)| cost).sum::<f64>() / span
}

#[test]
fn calls_nearly_reach_their_rate_and_never_exceed_it() {
    for (amount, seconds, interpreters) in [(100, 5.0, 1), (1, 60.0, 1), (1000, 1.0, 1), (3, 0.5, 1), (2, 1.0, 4)] {
        let rate = amount as f64;
        let mut machine = Machine::new(paced(rate, seconds), interpreters, rows(vec![1.0; 5 * amount]));
        let begun = machine.now.as_secs_f64();
        let starts = run(&mut machine, 0..3 * amount, None);
        assert!(starts[0].0 - begun < 0.001);
        assert!(per_second(&starts) > 0.95 * rate / seconds);

        // An idle time gives no right to a burst.
        machine.now += Duration::from_secs_f64(10.0 * seconds);
        let starts = run(&mut machine, 3 * amount..5 * amount, None);
        assert_eq!(most_in_a_window(&starts, seconds * 1.02), rate);
        assert!(most_in_a_window(&starts, seconds / 10.0) <= rate * 0.12 + 1.0);
    }
}

#[test]
fn an_interpreter_that_stalls_causes_no_burst() {
    let mut machine = Machine::new(paced(100.0, 1.0), 1, rows([1.0; 600]));
    machine.delays = vec![Duration::from_micros(200); 150];
    machine.delays[50] = Duration::from_millis(700);

    let starts = run(&mut machine, 0..600, None);
    assert_eq!(most_in_a_window(&starts, 1.02), 100.0);
    assert!(most_in_a_window(&starts, 0.1) <= 14.0);
}

#[test]
fn a_cost_and_a_rate_hold_together() {
    let dear = (0..600).map(|n| [100.0, 200.0, 900.0][n * n / 7 % 3]);
    let cheap = (0..600).map(|n| [0.0, 5.0][n / 3 % 2]);
    let settings = Settings { cost_rate: Some(Rate { amount: 10_000.0, seconds: 5.0 }), ..paced(100.0, 5.0) };
    let mut machine = Machine::new(settings, 1, rows(dear.chain(cheap)));
    assert!(per_second(&run(&mut machine, 0..600, None)) > 0.9 * 2000.0);

    let starts = run(&mut machine, 600..1200, None);
    assert!(most_in_a_window(&starts, 5.0) <= 10_000.0);
    assert_eq!(most_in_a_window(&starts.iter().map(|(time, _)| (*time, 1.0)).collect(), 5.0), 100.0);
}

#[test]
fn shares_that_pass_from_task_to_task_keep_the_rate() {
    for (amount, units, calls_per_task) in [(100.0, 1, 30), (2.0, 1, 1), (600.0, 3, 70)] {
        let mut starts = Starts::new();
        for _ in 0..units {
            let mut now = Duration::from_secs(1000);
            for _ in 0..20 {
                // Each task is on another worker, which knows nothing of the earlier calls.
                let mut machine = Machine::new(paced(amount, 5.0), 1, rows(vec![1.0; calls_per_task]));
                machine.now = now;
                starts.extend(run(&mut machine, 0..calls_per_task, Some(Share { held: 1, units })));
                now = machine.now;
            }
        }
        assert!(most_in_a_window(&starts, 5.0) <= amount);
        assert!(per_second(&starts) > 0.95 * amount / 5.0);
    }
}

/// After a first call that a service refuses: the seconds until its retry, and until the call after the next.
fn waits(settings: Settings, asked: f64) -> (f64, f64) {
    let mut rows = rows([1.0; 3]);
    rows[0] = Row { errors: 1, asked, ..Row::default() };
    rows[1].millis = 50;
    let settings = Settings { is_concurrent: true, concurrency: Some(2), retries: 1, ..settings };
    let mut machine = Machine::new(settings, 2, rows);
    run(&mut machine, 0..3, None);

    let first = machine.seen[0].start;
    let last_start = |row| machine.seen.iter().rfind(|seen| seen.rows == [row]).unwrap().start;
    ((last_start(0) - first).as_secs_f64(), (last_start(2) - first).as_secs_f64())
}

#[test]
fn a_service_pauses_its_refused_call_or_with_max_pause_all_interpreters() {
    let cases = [
        (None, 7.0, 7.0, 0.0),
        (None, 9999.0, 60.0, 0.0),
        (None, f64::NAN, 0.0, 0.0),
        (Some(60.0), 7.0, 7.0, 7.0),
        (Some(60.0), f64::INFINITY, 60.0, 60.0),
        (Some(5.0), 7.0, 5.0, 5.0),
        (Some(0.0), 7.0, 0.0, 0.0),
    ];
    for (max_pause, asked, of_retry, of_others) in cases {
        let (retry, others) = waits(Settings { max_pause, ..Settings::default() }, asked);
        assert!((of_retry..of_retry + 0.11).contains(&retry), "{max_pause:?} {asked}: {retry}");
        assert!((of_others..of_others + 0.11).contains(&others), "{max_pause:?} {asked}: {others}");
    }
}

#[test]
fn the_wait_doubles_with_each_retry_up_to_half_a_minute() {
    let settings = Settings { retries: 100, ..Settings::default() };
    let mut machine = Machine::new(settings, 1, vec![Row { errors: 40, ..Row::default() }]);
    let starts = run(&mut machine, 0..1, None);

    assert_eq!(starts.len(), 41);
    for (retry, [earlier, later]) in (0..).zip(starts.array_windows()) {
        let full = f64::min(0.1 * 2f64.powi(retry), 30.0);
        assert!((full / 2.0..full + 0.001).contains(&(later.0 - earlier.0)));
    }
}
