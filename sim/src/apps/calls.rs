//! Test app with slow calls, like a Python Dataset. It has the dispatcher call a function for each line, and saves the
//! results in the job's checkpoint. Each call takes virtual time, and is observed for invariant 26. A map shares its
//! calls with helpers. In a job with a `concurrency`, it instead makes them all, at its share of a rate and with a
//! retry. With `--remote`, only workers with the capability `LARGE` make them.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use gristmill_dispatch::{
    CallId, Dispatcher, Failure, Helpers, Item, LaneId, Outcome, Rate, Report, Returned, Settings, Share,
};
use gristmill_engine::error::Error;
use gristmill_engine::job::sharing::{Offers, Prepared, Remote, Sharing};
use gristmill_engine::job::{Context, Job, Journal};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::runner::{Attempt, AttemptError, Counters, Failed, Input, Runner, Session, Stage};
use gristmill_engine::scratch::Scratch as _;
use gristmill_engine::stats::functions::Function;
use openraft_rt::AsyncRuntime as _;
use rand::Rng as _;
use rand_pcg::Pcg64Mcg;

use super::{OUTAGE, lines, text_job};
use crate::cluster::{Cluster, LARGE};
use crate::harness::{Expected, Test};
use crate::invariants::number_of;
use crate::marks::sometimes;
use crate::observation::{Call, CallEvent, Observation};
use crate::random::below;
use crate::runtime::{SimRuntime, blocking, here, now};

/// The app's name. Pools treat an app named `python` as a program (user code), which only workers with `runs_programs`
/// may run.
pub(crate) const NAME: &str = "python";
/// Interval at which waiting code polls for a result and checks its stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Padding for an input line. In runs that shrink the size limit for offered work, such a line is too long to be
/// offered to helpers.
pub(crate) const LONG: &str = "a-record-with-more-bytes-than-the-smallest-bound-of-a-piece";
/// Marks a line whose call fails four times out of five.
pub(crate) const FLAKY: &str = "flaky";
/// The rate of a job with a `concurrency`, as the time between two of its calls.
pub(crate) const CALL_INTERVAL: Duration = Duration::from_millis(300);
pub(crate) const REMOTE: &str = "--remote";
/// The pieces that a worker holds for a remote function.
pub(crate) const REMOTE_PIECES: usize = 2;
/// What a remote function returns for a call that has failed.
const FAILED: &str = "failed";
const LINES_PER_FILE: u32 = 12;
/// The dispatcher's number for a map that makes its calls at a rate.
const OWN_INTERPRETER: usize = 0;

/// Builds the test. Each input line consists of the duration of its call (in units of `POLL_INTERVAL`), a word such as
/// `slow` or `flaky`, and a unique name.
pub(crate) fn without_input() -> Test {
    let entry = Entry::with_code(NAME, job, |_| Ok(Vec::new()));
    Test::new(entry).reference(|files| {
        let is_flaky = lines(files).any(|line| line.contains(FLAKY));
        let output: Expected = lines(files).map(|line| result_of(line) + "\t").collect();
        Expected { excuse: is_flaky.then_some(OUTAGE), ..output }
    })
}

/// The test with a random input.
pub(super) fn test(random: &mut Pcg64Mcg) -> Test {
    let mut test = without_input();
    for file in 0..1 + below(random, 2) {
        let line = |n| match below(random, 60) {
            0 => format!("1 {FLAKY} {file}.{n}\n"),
            1..4 => format!("1 {LONG} {file}.{n}\n"),
            4..7 => format!("{} slow {file}.{n}\n", 20 + below(random, 50)),
            _ => format!("{} quick {file}.{n}\n", 1 + below(random, 6)),
        };
        let content: String = (0..LINES_PER_FILE).map(line).collect();
        test = test.input("calls", content);
    }
    test
}

/// Call a function for each line
#[derive(clap::Args)]
struct Flags {
    /// Call it on other workers
    #[arg(long)]
    remote: bool,
}

fn job(flags: Flags, _: Files<'_>) -> Result<Box<dyn Job>, String> {
    let mut calls = Calls::default();
    if flags.remote {
        calls.remotes.push(Remote { requires: vec![LARGE.into()], ..Remote::default() });
    }
    Ok(Box::new(text_job(calls)))
}

pub(crate) fn result_of(line: &str) -> String {
    line.to_uppercase()
}

impl Call {
    fn report(&self, event: CallEvent) {
        if let Some(cluster) = Cluster::current() {
            cluster.network.observe(|| Observation::Call(self.clone(), event));
        }
    }

    /// Makes the call. Returns `None` if it is stopped or fails.
    fn make(&self, is_helper: bool, stop: &AtomicBool) -> Option<String> {
        let intervals: u32 = self.line.split(' ').next()?.parse().ok()?;
        self.report(CallEvent::Begins { is_helper });
        let is_complete = sleep_unless_stopped(intervals, stop);
        self.report(CallEvent::Ends { is_helper });
        if !is_complete {
            return None;
        }

        if self.line.contains(FLAKY) && !SimRuntime::thread_rng().next_u32().is_multiple_of(5) {
            return None;
        }
        Some(result_of(&self.line))
    }
}

/// Returns whether the sleep lasted for all `intervals`.
fn sleep_unless_stopped(intervals: u32, stop: &AtomicBool) -> bool {
    for _ in 0..intervals {
        if stop.load(Relaxed) {
            return false;
        }
        if blocking::sleep(POLL_INTERVAL).is_err() {
            return false;
        }
    }
    true
}

#[derive(Default)]
struct Calls {
    offers: Offers,
    remotes: Vec<Remote>,
}

impl Sharing for Calls {
    fn offers(&self) -> &Offers {
        &self.offers
    }

    fn prepare_helper(&self, _: &Path, _: &Context<'_>) -> bool {
        true
    }

    fn compute(&self, piece: &[u8], context: &Context<'_>) -> Vec<u8> {
        let (job, map, attempt, line) = serde_json::from_slice(piece).expect("a mapper has offered this piece");
        let call = Call { job, map, attempt, line };
        let is_helper = true;
        let failure = if self.remotes.is_empty() { "" } else { FAILED };
        call.make(is_helper, context.stop).unwrap_or(failure.into()).into()
    }

    fn remotes(&self) -> &[Remote] {
        &self.remotes
    }

    fn prepare_remote(&self, _: usize, _: usize, _: &Path, _: &Context<'_>) -> Result<Prepared, Error> {
        Ok(Prepared { pieces: REMOTE_PIECES, is_built: true })
    }
}

impl Runner for Calls {
    fn prepare(&self, _: &Path, _: &Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    fn has(&self, stage: Stage) -> bool {
        stage == Stage::Map
    }

    fn attempts(&self, _: Stage) -> u32 {
        1
    }

    fn begin<'r>(&'r self, attempt: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        Ok(Box::new(Mapper::new(self, attempt)))
    }

    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }

    fn sharing(&self) -> Option<&dyn Sharing> {
        Some(self)
    }
}

struct Mapper<'m> {
    attempt: Attempt<'m>,
    journal: Option<Arc<dyn Journal>>,
    /// Input lines that have not been submitted yet.
    input: String,
    dispatcher: Dispatcher<String>,
    lane: LaneId,
    /// `None` with a share of a rate.
    helpers: Option<Helpers<'m>>,
    is_remote: bool,
    /// The calls whose outcomes have not been taken, and the number of those before them.
    submitted: VecDeque<Call>,
    taken: u64,
    results: BTreeSet<String>,
}

impl<'m> Mapper<'m> {
    fn new(calls: &'m Calls, attempt: &Attempt<'m>) -> Self {
        let offers = calls.remotes.first().map_or(&calls.offers, |remote| &remote.offers);
        let is_remote = !calls.remotes.is_empty();
        let share = attempt.observer.share().map(|(held, units)| Share { held, units });
        let mut settings = Settings { is_remote, ..Settings::default() };
        if share.is_some() {
            settings.rate = Some(Rate { amount: 1.0, seconds: CALL_INTERVAL.as_secs_f64() });
            settings.retries = 1;
        }

        let mut dispatcher = Dispatcher::new(settings, attempt.id.into());
        let lane = dispatcher.open(share, now());
        let mut helpers = None;
        if share.is_some() {
            dispatcher.set_max_interpreters(1);
            dispatcher.join(OWN_INTERPRETER);
        } else {
            helpers = Some(Helpers::new(offers, lane));
        }

        Self {
            attempt: *attempt,
            journal: attempt.observer.journal(),
            input: String::new(),
            dispatcher,
            lane,
            helpers,
            is_remote,
            submitted: VecDeque::new(),
            taken: 0,
            results: BTreeSet::new(),
        }
    }

    /// The results that earlier attempts have saved, as lines.
    fn saved(&self) -> Option<String> {
        let cluster = Cluster::current()?;
        let scratch = cluster.machine(here()).scratch()?;
        let journal = self.journal.as_ref()?;
        let file = scratch.map(journal.earlier().to_str()?).ok()?;
        String::from_utf8(file.bytes().into()).ok()
    }

    fn submit(&mut self, line: &str) {
        let saved = self.saved().unwrap_or_default();
        if saved.lines().any(|result| result == result_of(line)) {
            sometimes("a saved call is reused");
            self.results.insert(result_of(line) + "\n");
            return;
        }

        let job = number_of(self.attempt.job).unwrap_or(0);
        let Attempt { task: map, id: attempt, .. } = self.attempt;
        let call = Call { job, map, attempt, line: line.into() };
        call.report(CallEvent::IsSubmitted);
        self.submitted.push_back(call);

        let argument = serde_json::json!([job, map, attempt, line]).to_string();
        self.dispatcher.submit(self.lane, Item { argument, rows: 1, is_saved: false });
    }

    /// Does one step of work, or sleeps if there is none. Returns `None` on failure.
    fn advance(&mut self) -> Option<()> {
        let has_worked = if self.helpers.is_some() { self.share_calls()? } else { self.make_paced_call()? };
        if !has_worked {
            blocking::sleep(POLL_INTERVAL).ok()?;
        }

        for part in self.dispatcher.take_results(self.lane).parts {
            let call = self.submitted.pop_front()?;
            self.taken += 1;
            let result = match part.outcome {
                Outcome::Done(result) => result,
                Outcome::Own if self.results.contains(&(result_of(&call.line) + "\n")) => continue,
                Outcome::Own => self.make(&call)?,
                _ => return None,
            };
            assert_eq!(result, result_of(&call.line), "the dispatcher keeps the order of a lane");
        }
        Some(())
    }

    /// Keeps the results of helpers, or else takes a call back and makes it. Returns whether it did either.
    fn share_calls(&mut self) -> Option<bool> {
        let helpers = self.helpers.as_mut()?;
        let encode = |call: &gristmill_dispatch::Call<String>| Ok(call.attempts[0].argument.clone().into());
        let Ok(()) = helpers.offer::<_, Infallible>(&mut self.dispatcher, now(), encode);

        let returned = helpers.take_returned();
        if !returned.is_empty() {
            sometimes("a helper's result arrives");
            return returned.into_iter().try_for_each(|returned| self.accept(returned)).map(|()| true);
        }

        if self.is_remote {
            if helpers.take_losses().is_some() {
                sometimes("a remote call is offered again");
            }
            return Some(false);
        }

        let Some(items) = helpers.take_back(&mut self.dispatcher, now()) else {
            sometimes("a task waits for its helpers");
            return Some(false);
        };
        self.make(&self.call_of(items.start)?)?;
        Some(true)
    }

    fn accept(&mut self, Returned { call: id, result, .. }: Returned) -> Option<()> {
        let result = String::from_utf8(result).ok()?;
        if self.is_remote {
            sometimes("a remote function's result arrives");
            if result == FAILED || result.is_empty() {
                return None;
            }
        }
        if let Some(call) = self.submitted.iter().find(|call| result_of(&call.line) == result) {
            self.keep(&call.clone(), &result)?;
            self.dispatcher.report(id, Report::Done { rows: 1, result }, now());
        }
        self.end(id);
        Some(())
    }

    /// Returns whether a call was due.
    fn make_paced_call(&mut self) -> Option<bool> {
        let Some(due) = self.dispatcher.next_calls(OWN_INTERPRETER, now()).calls.pop() else { return Some(false) };
        let attempt = due.attempts.first()?;
        self.dispatcher.report(due.id, Report::Started, now());
        let report = match self.make(&self.call_of(attempt.item)?) {
            Some(result) => Report::Done { rows: 1, result },
            None if attempt.may_retry => Report::Failed { asked: 0.0, then: Failure::Retry },
            None => Report::Failed { asked: 0.0, then: Failure::Fatal(OUTAGE.into()) },
        };
        self.dispatcher.report(due.id, report, now());
        self.end(due.id);
        Some(true)
    }

    /// Each call counts as slow, so that the dispatcher hands them out one by one.
    fn end(&mut self, call: CallId) {
        self.dispatcher.report(call, Report::Ended { seconds: POLL_INTERVAL.as_secs_f64() }, now());
    }

    fn call_of(&self, item: u64) -> Option<Call> {
        self.submitted.get((item - self.taken) as usize).cloned()
    }

    /// Makes a call, and keeps its result. Returns `None` on failure.
    fn make(&mut self, call: &Call) -> Option<String> {
        let is_helper = false;
        let never_stop = AtomicBool::new(false);
        let result = call.make(is_helper, &never_stop)?;
        self.keep(call, &result)?;
        Some(result)
    }

    fn keep(&mut self, call: &Call, result: &str) -> Option<()> {
        let line = format!("{result}\n");
        if let Some(journal) = &self.journal {
            journal.append(line.as_bytes()).ok()?;
            if self.is_remote {
                journal.hurry();
            }
        }
        call.report(CallEvent::IsKept);
        self.results.insert(line);
        Some(())
    }
}

impl Session for Mapper<'_> {
    fn exchange(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<usize, Failed> {
        self.input += &String::from_utf8_lossy(input);
        Ok(input.len())
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        // As a Dataset does, it reads no further while a remote function has enough to do.
        let input = std::mem::take(&mut self.input);
        let mut lines = input.split_inclusive('\n');
        while !(self.is_remote && self.dispatcher.demand(self.lane).is_full)
            && let Some(line) = lines.next()
        {
            self.submit(line.trim_end_matches('\n'));
        }
        self.input = lines.collect();
        if !self.input.is_empty() && self.submitted.len() > 1 {
            sometimes("a map waits for its remote function");
        }

        let rows_in = self.results.len() as u64;
        let function = Function { name: NAME.into(), step: 1, position: 1, rows_in, ..Function::default() };
        self.attempt.observer.functions("", vec![function].into());
        if self.submitted.is_empty() {
            out.extend(self.results.iter().flat_map(|result| result.bytes()));
            return Ok(Some(Counters::new()));
        }

        match self.advance() {
            Some(()) => Ok(None),
            None => Err(Failed { what: OUTAGE.into(), words: Vec::new() }),
        }
    }
}

impl Drop for Mapper<'_> {
    fn drop(&mut self) {
        if let Some(helpers) = &mut self.helpers {
            helpers.withdraw(&mut self.dispatcher, now());
        }
    }
}
