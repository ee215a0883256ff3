//! Test app with slow calls, like a Python Dataset. It calls a function for each line, offers the calls to helpers,
//! waits for their results, and saves the results in the job's checkpoint. Each call takes virtual time, and is
//! observed for invariant 26. In a job with a `concurrency`, each map instead makes its own calls, at its share of a
//! rate.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use gristmill_engine::error::Error;
use gristmill_engine::job::sharing::{Next, Offers, Sharing};
use gristmill_engine::job::{Context, Job, Journal};
use gristmill_engine::registry::{Entry, Files};
use gristmill_engine::runner::{Attempt, AttemptError, Counters, Failed, Input, Runner, Session, Stage};
use gristmill_engine::scratch::Scratch as _;
use gristmill_engine::stats::functions::Function;
use openraft_rt::AsyncRuntime as _;
use rand::Rng as _;
use rand_pcg::Pcg64Mcg;

use super::{OUTAGE, lines, text_job};
use crate::cluster::Cluster;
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
const LINES_PER_FILE: u32 = 12;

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
struct Flags {}

fn job(_: Flags, _: Files<'_>) -> Result<Box<dyn Job>, String> {
    Ok(Box::new(text_job(Calls::default())))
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
struct Calls(Offers);

impl Sharing for Calls {
    fn offers(&self) -> &Offers {
        &self.0
    }

    fn prepare_helper(&self, _: &Path, _: &Context<'_>) -> bool {
        true
    }

    fn compute(&self, piece: &[u8], context: &Context<'_>) -> Vec<u8> {
        let (job, map, attempt, line) = serde_json::from_slice(piece).expect("a mapper has offered this piece");
        let call = Call { job, map, attempt, line };
        let is_helper = true;
        call.make(is_helper, context.stop).unwrap_or_default().into()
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
        Ok(Box::new(Mapper {
            offers: &self.0,
            attempt: *attempt,
            journal: attempt.observer.journal(),
            input: String::new(),
            tickets: VecDeque::new(),
            offered: VecDeque::new(),
            results: BTreeSet::new(),
            pace: attempt.observer.share().map(Pace::new),
        }))
    }

    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }

    fn sharing(&self) -> Option<&dyn Sharing> {
        Some(self)
    }
}

/// The calls of a map that holds a share of its job's rate. Like `_calls/rates.py`, it waits before each call, even
/// the first, because another map may have used the share a moment ago.
struct Pace {
    interval: Duration,
    last_call: Duration,
    waiting: VecDeque<Call>,
}

impl Pace {
    fn new((held, total): (u32, u32)) -> Self {
        Self { interval: CALL_INTERVAL * total / held, last_call: now(), waiting: VecDeque::new() }
    }

    /// The next call, if it may begin now.
    fn take_due(&mut self) -> Option<Call> {
        if now() < self.last_call + self.interval {
            return None;
        }
        self.last_call = now();
        self.waiting.pop_front()
    }
}

struct Mapper<'m> {
    offers: &'m Offers,
    attempt: Attempt<'m>,
    journal: Option<Arc<dyn Journal>>,
    /// Input lines that have not been offered to helpers yet.
    input: String,
    tickets: VecDeque<u64>,
    /// The calls that were offered to helpers, in the same order as `tickets`.
    offered: VecDeque<Call>,
    results: BTreeSet<String>,
    pace: Option<Pace>,
}

impl Mapper<'_> {
    /// The results that earlier attempts have saved, as lines.
    fn saved(&self) -> Option<String> {
        let cluster = Cluster::current()?;
        let scratch = cluster.machine(here()).scratch()?;
        let journal = self.journal.as_ref()?;
        let file = scratch.map(journal.earlier().to_str()?).ok()?;
        String::from_utf8(file.bytes().into()).ok()
    }

    fn offer(&mut self, line: &str) {
        let saved = self.saved().unwrap_or_default();
        if saved.lines().any(|result| result == result_of(line)) {
            sometimes("a saved call is reused");
            self.results.insert(result_of(line) + "\n");
            return;
        }

        let job = number_of(self.attempt.job).unwrap_or(0);
        let Attempt { task: map, id: attempt, .. } = self.attempt;
        let call = Call { job, map, attempt, line: line.into() };
        if let Some(pace) = &mut self.pace {
            pace.waiting.push_back(call);
            return;
        }

        let piece = serde_json::json!([job, map, attempt, line]).to_string();
        self.offers.offer(piece.as_bytes().into(), &mut self.tickets);
        self.offered.push_back(call);
    }

    fn has_calls_left(&self) -> bool {
        let has_paced_calls = self.pace.as_ref().is_some_and(|pace| !pace.waiting.is_empty());
        has_paced_calls || !self.tickets.is_empty()
    }

    /// Does one step of work: collects a helper's result, makes a call itself, or sleeps if neither is possible.
    /// Returns `None` on failure.
    fn advance(&mut self) -> Option<()> {
        if let Some(pace) = &mut self.pace {
            return match pace.take_due() {
                Some(call) => self.complete(&call, None),
                None => blocking::sleep(POLL_INTERVAL).ok(),
            };
        }

        let (next, ..) = self.offers.next(&mut self.tickets, 1);
        let (call, helper_result) = match next {
            Next::Nothing => {
                sometimes("a task waits for its helpers");
                return blocking::sleep(POLL_INTERVAL).ok();
            }
            Next::Own(position) => (self.offered.remove(position)?, None),
            Next::Result(result) => {
                sometimes("a helper's result arrives");
                let call = self.offered.pop_front()?;
                let result = String::from_utf8(result).ok();
                (call, result.filter(|result| !result.is_empty()))
            }
        };
        self.complete(&call, helper_result)
    }

    /// Makes a call, unless a helper has made it, and keeps its result. Returns `None` on failure.
    fn complete(&mut self, call: &Call, helper_result: Option<String>) -> Option<()> {
        let is_helper = false;
        let never_stop = AtomicBool::new(false);
        let mut result = match helper_result {
            Some(result) => result,
            None => call.make(is_helper, &never_stop)?,
        };
        result.push('\n');

        if let Some(journal) = &self.journal {
            journal.append(result.as_bytes()).ok()?;
        }
        call.report(CallEvent::IsKept);
        self.results.insert(result);
        Some(())
    }
}

impl Session for Mapper<'_> {
    fn exchange(&mut self, input: &[u8], _: &mut Vec<u8>) -> Result<usize, Failed> {
        self.input += &String::from_utf8_lossy(input);
        Ok(input.len())
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        let input = std::mem::take(&mut self.input);
        for line in input.lines() {
            self.offer(line);
        }

        let rows_in = self.results.len() as u64;
        let function = Function { name: NAME.into(), step: 1, position: 1, rows_in, ..Function::default() };
        self.attempt.observer.functions("", vec![function].into());
        if !self.has_calls_left() {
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
        self.offers.withdraw(&self.tickets);
    }
}
