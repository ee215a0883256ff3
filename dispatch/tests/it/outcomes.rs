//! Outcomes come in order and equal those of a plain loop, whatever fails.

use std::time::Duration;

use gristmill_dispatch::{Dispatcher, Failure, Helpers, Item, Outcome, Part, Report, Settings, TooManyFailures};
use gristmill_engine::job::sharing::Offers;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::machine::{Machine, Row};

const ALWAYS: u32 = u32::MAX;

/// The row's number if it has succeeded, and otherwise a word.
fn words(parts: &[Part<String>]) -> Vec<String> {
    let mut words = Vec::new();
    for part in parts {
        match &part.outcome {
            Outcome::Done(rows) => words.extend(rows.split(' ').map(String::from)),
            Outcome::Skipped { .. } => words.push("error".into()),
            Outcome::Failed(_) => words.push("error".into()),
            Outcome::Crashed(_) => words.push("crash".into()),
            other => panic!("{other:?}"),
        }
    }
    words
}

fn plain_loop(rows: &[Row], numbers: std::ops::Range<usize>, settings: &Settings) -> Vec<String> {
    let mut words = Vec::new();
    for number in numbers {
        let row = &rows[number];
        let word = if row.crashes == ALWAYS {
            "crash".into()
        } else if row.errors > settings.retries {
            "error".into()
        } else {
            number.to_string()
        };

        let ends = !settings.skips && word != number.to_string();
        words.push(word);
        if ends {
            break;
        }
    }
    words
}

fn row(most_errors: u32, crashes: bool) -> impl Strategy<Value = Row> {
    let errors = prop_oneof![8 => Just(0), 2 => 0..=most_errors, 1 => Just(ALWAYS)];
    let crash = if crashes { ALWAYS } else { 0 };
    let crashes = prop_oneof![20 => Just(0), 1 => Just(crash)];
    let millis = prop_oneof![0..3u64, 0..300u64];
    (millis, errors, crashes).prop_map(|(millis, errors, crashes)| Row { millis, errors, crashes, ..Row::default() })
}

fn settings() -> impl Strategy<Value = Settings> {
    (0..3u32, any::<bool>(), proptest::option::of(1..12u32)).prop_map(|(retries, skips, concurrency)| Settings {
        is_concurrent: concurrency.is_some_and(|calls| calls > 3),
        concurrency,
        retries,
        skips,
        ..Settings::default()
    })
}

/// Runs two tasks, and checks their outcomes.
fn check(settings: &Settings, interpreters: usize, item_rows: usize, rows: &[Row]) -> Machine {
    let mut machine = Machine::new(settings.clone(), interpreters, rows.into());
    let tasks = [0..rows.len() / 3, rows.len() / 3..rows.len()];
    for numbers in &tasks {
        machine.add_task(numbers.clone(), item_rows, None);
    }

    for (parts, numbers) in machine.run().iter().zip(tasks) {
        assert_eq!(words(parts), plain_loop(rows, numbers, settings));
    }
    machine
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn each_row_gets_the_attempts_of_a_plain_loop(
        settings in settings(),
        interpreters in 1..4usize,
        run_rows in 1..5usize,
        rows in vec(row(4, false), 0..60),
    ) {
        let run_rows = if settings.is_concurrent { 1 } else { run_rows };
        let machine = check(&settings, interpreters, run_rows, &rows);

        let limit = settings.concurrency.map_or(interpreters, |calls| calls as usize);
        prop_assert!(machine.most_in_flight() <= limit);
        for (number, row) in rows.iter().enumerate() {
            let attempts = row.errors.min(settings.retries) as usize + 1;
            let made = machine.attempts_for(number);
            prop_assert!(made == attempts || (made < attempts && !settings.skips));
        }
    }

    #[test]
    fn only_a_row_that_crashes_alone_fails(
        settings in settings(),
        interpreters in 1..4usize,
        run_rows in 1..5usize,
        rows in vec(row(0, true), 0..60),
    ) {
        let run_rows = if settings.is_concurrent { 1 } else { run_rows };
        check(&settings, interpreters, run_rows, &rows);
    }

    #[test]
    fn halving_finds_the_rows_that_fail(
        settings in settings(),
        interpreters in 1..4usize,
        batch_rows in 1..12usize,
        looks_ahead: bool,
        rows in vec(row(0, true), 0..60),
    ) {
        let settings = Settings { is_batched: true, skips: true, looks_ahead, ..settings };
        check(&settings, interpreters, batch_rows, &rows);
    }

    #[test]
    fn batches_that_go_ahead_keep_their_order_and_their_attempts(retries in 0..3u32, rows in vec(row(4, false), 0..60)) {
        let attempts = |looks_ahead| {
            let settings = Settings { is_batched: true, retries, looks_ahead, ..Settings::default() };
            let (machine, parts) = run(settings, 1, 3, rows.clone());
            (Vec::from_iter(machine.seen.into_iter().map(|seen| seen.rows)), parts)
        };
        prop_assert_eq!(attempts(true), attempts(false));
    }

    #[test]
    fn one_interpreter_gets_its_rows_in_order(retries in 0..3u32, run_rows in 1..5usize, rows in vec(row(4, false), 0..60)) {
        let mut machine = Machine::new(Settings { retries, skips: true, ..Settings::default() }, 1, rows.clone());
        machine.add_task(0..rows.len(), run_rows, None);
        machine.run();
        prop_assert!(machine.seen.is_sorted_by_key(|seen| seen.rows[0]));
    }
}

fn rows_with(count: usize, number: usize, odd: Row) -> Vec<Row> {
    let mut rows = vec![Row { millis: 10, ..Row::default() }; count];
    rows[number] = odd;
    rows
}

fn concurrent(calls: u32) -> Settings {
    Settings { is_concurrent: true, concurrency: Some(calls), ..Settings::default() }
}

fn run(settings: Settings, interpreters: usize, item_rows: usize, rows: Vec<Row>) -> (Machine, Vec<Part<String>>) {
    let count = rows.len();
    let mut machine = Machine::new(settings, interpreters, rows);
    machine.add_task(0..count, item_rows, None);
    let parts = machine.run().remove(0);
    (machine, parts)
}

#[test]
fn a_model_does_not_wait_for_its_next_batch() {
    let gaps = |looks_ahead| {
        let settings = Settings { is_batched: true, looks_ahead, ..Settings::default() };
        let mut machine = Machine::new(settings, 1, vec![Row { millis: 100, ..Row::default() }; 20]);
        machine.delays = vec![Duration::from_millis(30)];
        machine.add_task(0..20, 1, None);
        machine.run();
        machine.seen.windows(2).filter(|calls| calls[0].end < calls[1].start).count()
    };

    // A task submits its second batch only once the first has shown the size of a result.
    assert_eq!([gaps(false), gaps(true)], [19, 1]);
}

#[test]
fn a_remote_call_is_offered_until_a_helper_makes_it() {
    let offers = Offers::default();
    let mut dispatcher = Dispatcher::new(Settings { is_remote: true, ..Settings::default() }, 1);
    let lane = dispatcher.open(None, Duration::ZERO);
    dispatcher.submit(lane, Item { argument: "row".into(), rows: 1, is_saved: false });
    let mut helpers = Helpers::new(&offers, lane);

    for report in [Report::Started, Report::Failed { asked: 0.0, then: Failure::Crashed("crash".into()) }] {
        offer(&mut helpers, &mut dispatcher);
        let (ticket, _) = offers.take(usize::MAX).unwrap();
        offers.finish(ticket, Some(Vec::new()));

        let call = helpers.take_returned().remove(0).call;
        dispatcher.report(call, report, Duration::ZERO);
        dispatcher.report(call, Report::Ended { seconds: 0.0 }, Duration::ZERO);
    }
    assert_eq!(outcomes(&mut dispatcher, lane), [Outcome::Crashed("crash".into())]);
}

#[test]
fn many_helpers_get_one_call_each_until_the_size_of_a_result_is_known() {
    let offers = Offers::default();
    offers.set_helpers(6);
    let (mut dispatcher, lane) = dispatcher_with(0, 0);
    offer(&mut Helpers::new(&offers, lane), &mut dispatcher);

    let mut submitted = 0;
    while !dispatcher.demand(lane).is_full {
        dispatcher.submit(lane, Item { argument: String::new(), rows: 1, is_saved: false });
        submitted += 1;
    }
    assert_eq!(submitted, 7);
}

#[test]
fn a_halved_batch_is_saved_as_one_call() {
    let settings = Settings { is_batched: true, skips: true, ..concurrent(4) };
    let (machine, _) = run(settings, 2, 4, rows_with(12, 6, Row { errors: ALWAYS, ..Row::default() }));
    assert_eq!(machine.joined, [["4 5", "skipped 6", "7"]]);
}

#[test]
fn one_crash_needs_no_retry_and_repeats_only_the_calls_in_flight() {
    let (machine, parts) = run(concurrent(8), 1, 1, rows_with(100, 50, Row { crashes: 1, ..Row::default() }));
    assert_eq!(words(&parts).len(), 100);
    assert!(machine.seen.len() <= 108);
}

#[test]
fn an_interpreter_that_overruns_a_time_limit_is_replaced() {
    for settings in [Settings::default(), concurrent(4)] {
        let settings = Settings { timeout: Some(1.0), skips: true, ..settings };
        let (machine, parts) = run(settings, 1, 1, rows_with(3, 1, Row { hangs: true, ..Row::default() }));
        assert_eq!(words(&parts), ["0", "crash", "2"]);
        assert_eq!(machine.attempts_for(1), 2);
    }
}

#[test]
fn later_calls_fill_the_slot_of_a_retry_that_waits() {
    let rows = rows_with(200, 0, Row { errors: 1, asked: 5.0, ..Row::default() });
    let (machine, _) = run(Settings { retries: 1, ..concurrent(4) }, 1, 1, rows);
    assert_eq!(machine.seen.last().unwrap().rows, [0]);
    assert_eq!(machine.most_in_flight(), 4);
}

#[test]
fn no_call_begins_behind_one_that_has_failed() {
    let mut rows = rows_with(200, 1, Row { errors: 1, ..Row::default() });
    rows[0].millis = 60_000;
    let (machine, parts) = run(concurrent(4), 1, 1, rows);
    assert_eq!(words(&parts), ["0", "error"]);
    assert_eq!(machine.seen.len(), 4);
}

#[test]
fn a_wrong_key_stops_all_interpreters_after_a_few_calls() {
    for settings in [Settings::default(), concurrent(200)] {
        let settings = Settings { skips: true, retries: 1, max_failures: Some(0.05), ..settings };
        let (machine, parts) = run(settings, 16, 1, vec![Row { millis: 10, errors: ALWAYS, ..Row::default() }; 3000]);

        let Outcome::Stopped(TooManyFailures { failed, .. }) = parts.last().unwrap().outcome else {
            panic!("{parts:?}")
        };
        assert_eq!(failed, 6);
        assert!(machine.seen.len() <= 2 * (6 + 10));
    }
}

#[test]
fn a_quick_function_stops_at_the_failure_that_is_one_too_many() {
    let mut rows = vec![Row::default(); 20_000];
    rows.resize(30_000, Row { errors: ALWAYS, ..Row::default() });
    let (machine, _) = run(Settings { skips: true, max_failures: Some(0.001), ..Settings::default() }, 1, 1, rows);
    assert_eq!(machine.seen.len(), 20_021);
}

#[test]
fn a_time_limit_runs_only_while_the_function_may_be_stuck() {
    let is_overdue_after = |settings: Settings, reports: &[(u64, Report<String>)]| {
        let mut dispatcher = Dispatcher::new(Settings { timeout: Some(1.0), ..settings }, 0);
        dispatcher.set_max_interpreters(1);
        dispatcher.join(0);
        let lane = dispatcher.open(None, Duration::ZERO);
        dispatcher.submit(lane, Item { argument: String::new(), rows: 1, is_saved: false });

        let call = dispatcher.next_calls(0, Duration::ZERO).calls.remove(0);
        for (second, report) in reports {
            dispatcher.report(call.id, report.clone(), Duration::from_secs(*second));
        }
        dispatcher.is_overdue(0, Duration::from_secs(100))
    };

    assert!(!is_overdue_after(Settings::default(), &[]));
    assert!(is_overdue_after(Settings::default(), &[(0, Report::Started)]));
    assert!(!is_overdue_after(Settings::default(), &[(0, Report::Started), (1, Report::Returned)]));

    assert!(is_overdue_after(concurrent(4), &[]));
    assert!(!is_overdue_after(concurrent(4), &[(99, Report::Started)]));
    assert!(is_overdue_after(concurrent(4), &[(98, Report::Stuck), (99, Report::Started)]));
}

fn dispatcher_with(items: usize, interpreters: usize) -> (Dispatcher<String>, gristmill_dispatch::LaneId) {
    let mut dispatcher = Dispatcher::new(Settings { retries: 1, ..Settings::default() }, 0);
    dispatcher.set_max_interpreters(interpreters);
    let lane = dispatcher.open(None, Duration::ZERO);
    for number in 0..items {
        dispatcher.submit(lane, Item { argument: number.to_string(), rows: 1, is_saved: false });
    }
    (dispatcher, lane)
}

fn outcomes(dispatcher: &mut Dispatcher<String>, lane: gristmill_dispatch::LaneId) -> Vec<Outcome<String>> {
    dispatcher.take_results(lane).parts.into_iter().map(|part| part.outcome).collect()
}

#[test]
fn a_crash_is_not_retried_once_some_of_its_results_are_taken() {
    let now = Duration::ZERO;
    for is_taken in [false, true] {
        let (mut dispatcher, lane) = dispatcher_with(1, 1);
        dispatcher.join(0);
        let call = dispatcher.next_calls(0, now).calls.remove(0);
        dispatcher.report(call.id, Report::More("page".into()), now);
        if is_taken {
            assert_eq!(outcomes(&mut dispatcher, lane), [Outcome::More("page".into())]);
        }

        dispatcher.crash(0, &"crashed".into(), "crashed", now);
        let expected = if is_taken { vec![Outcome::Crashed("crashed".into())] } else { vec![] };
        assert_eq!(outcomes(&mut dispatcher, lane), expected);
        assert_eq!(dispatcher.waiting_count(), usize::from(!is_taken));
        assert_eq!(dispatcher.result_bytes(), 0);
    }
}

#[test]
fn results_that_wait_for_a_slow_call_are_bounded() {
    let now = Duration::ZERO;
    let mut dispatcher = Dispatcher::new(concurrent(2), 0);
    dispatcher.set_max_interpreters(1);
    dispatcher.join(0);
    let lane = dispatcher.open(None, now);
    for _ in 0..100 {
        dispatcher.submit(lane, Item { argument: String::new(), rows: 1, is_saved: false });
    }

    // The first call never ends.
    let mut calls = dispatcher.next_calls(0, now).calls.split_off(1);
    while let Some(call) = calls.pop() {
        dispatcher.report(call.id, Report::Done { rows: 1, result: "x".repeat(10 << 20) }, now);
        dispatcher.report(call.id, Report::Ended { seconds: 0.0 }, now);
        calls = dispatcher.next_calls(0, now).calls;
    }
    assert_eq!(dispatcher.result_bytes(), 70 << 20);
}

fn offer(helpers: &mut Helpers<'_>, dispatcher: &mut Dispatcher<String>) {
    let encode = |call: &gristmill_dispatch::Call<String>| Ok::<_, ()>(call.attempts[0].argument.clone().into());
    helpers.offer(dispatcher, Duration::ZERO, encode).unwrap();
}

#[test]
fn a_task_makes_the_calls_that_no_helper_has_made() {
    let now = Duration::ZERO;
    let offers = Offers::default();
    let (mut dispatcher, lane) = dispatcher_with(3, 0);
    let mut helpers = Helpers::new(&offers, lane);
    offer(&mut helpers, &mut dispatcher);

    let [refused, made] = [(); 2].map(|()| offers.take(usize::MAX).unwrap().0);
    offers.finish(made, Some(b"result".into()));
    offers.finish(refused, Some(Vec::new()));
    assert_eq!(helpers.take_back(&mut dispatcher, now), Some(2..3));

    for returned in helpers.take_returned() {
        if !returned.result.is_empty() {
            dispatcher.report(returned.call, Report::Done { rows: 1, result: "result".into() }, now);
        }
        dispatcher.report(returned.call, Report::Ended { seconds: 1.0 }, now);
    }
    assert_eq!(outcomes(&mut dispatcher, lane), [Outcome::Own, Outcome::Done("result".into()), Outcome::Own]);
}

#[test]
fn an_interpreter_keeps_its_order_if_no_helper_comes() {
    let now = Duration::ZERO;
    let offers = Offers::default();
    let (mut dispatcher, lane) = dispatcher_with(9, 1);
    dispatcher.join(0);
    let mut helpers = Helpers::new(&offers, lane);

    for number in 0..9 {
        helpers.take_back_next(&mut dispatcher, now);
        offer(&mut helpers, &mut dispatcher);
        assert_eq!(helpers.has_offers(), number < 8);

        let call = dispatcher.next_calls(0, now).calls.remove(0);
        assert_eq!(call.attempts[0].item, number);
        dispatcher.report(call.id, Report::Done { rows: 1, result: String::new() }, now);
        dispatcher.report(call.id, Report::Ended { seconds: 1.0 }, now);
    }
}
