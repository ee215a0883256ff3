//! Test app with a random graph of steps. Each step's result maps words to numbers. Some steps fail or reject records.
//! Others add random noise that later steps remove, which works only if they all read the output of the same execution
//! of the noisy step.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use gristmill_engine::chain::{self, Chain, Input, Pairs, Rounds, Source};
use gristmill_engine::registry::Entry;
use openraft_rt::AsyncRuntime as _;
use rand::Rng as _;
use rand_pcg::Pcg64Mcg;

use super::{CHANGING, OUTAGE, lines, words};
use crate::cluster::Cluster;
use crate::harness::{Expected, Files, Test};
use crate::marks::sometimes;
use crate::random::below;
use crate::runtime::SimRuntime;

/// Maximum number of rounds of a repeated step.
const ROUNDS: u64 = 4;
/// Counts the numbers that a round changes. Repetition stops after a round that leaves it at zero. Its name sorts after
/// all names in `COUNTERS`.
const SHRUNK: &str = "shrunk";
/// Names of 130 filler counters, which is more than a running attempt reports.
static COUNTERS: LazyLock<Vec<String>> = LazyLock::new(|| (0..130).map(|n| format!("counter-{n}")).collect());

type Dataset = chain::Dataset<u64>;
type Out<'o> = Pairs<'o, u64>;
type Numbers = BTreeMap<String, u64>;

/// An operation on the result of the previous step. A `usize` field is the index of an earlier step whose result is the
/// second input.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Sums the numbers of words that share their first three bytes.
    Merge,
    InnerJoin(usize),
    LeftJoin(usize),
    LookUp(usize),
    /// Adds the counts of the job's input again, by a sorted join.
    Reread,
    /// Repeatedly divides large numbers by 4, until a round leaves the counter `SHRUNK` at zero.
    UntilZero,
    /// Repeatedly divides large numbers by 4, until a round's result equals that of the previous round.
    UntilStable,
    /// Adds a random salt to each number, and also emits the salt under another key, with or without a shuffle. Two
    /// more steps read the result, and subtract the salt.
    Salt {
        shuffles: bool,
    },
    /// Fails this many times, then copies its input.
    Fail(Arc<AtomicU64>),
    /// Fails while the cluster's service is down, and otherwise copies its input. Only scenarios have this step.
    CallService,
    /// Rejects some pairs as bad records.
    Reject,
}

impl Step {
    /// Draws a random step to follow `before` earlier steps.
    fn draw(random: &mut Pcg64Mcg, before: usize) -> Self {
        let candidates = before.max(2) as u64 - 1;
        let other = below(random, candidates) as usize;
        let variant = below(random, 8);
        match below(random, 13) {
            0 if before > 1 => Self::InnerJoin(other),
            1 if before > 1 => Self::LeftJoin(other),
            2 if before > 1 => Self::LookUp(other),
            0..=2 => Self::Merge,
            3 | 4 => Self::Reread,
            5 => Self::UntilZero,
            6 => Self::UntilStable,
            7..=9 => Self::Salt { shuffles: variant < 3 },
            10 | 11 => Self::Fail(Arc::new((3 + variant).into())),
            _ => Self::Reject,
        }
    }

    fn add(&self, chain: &mut Chain, name: &str, input: Input, results: &[Dataset]) -> Dataset {
        let last = results[results.len() - 1];
        match self.clone() {
            Self::Merge => sum(chain, name, last.map(|word, n, out: &mut Out<'_>| out.emit(beginning(word), n))),
            Self::InnerJoin(other) => chain.inner_join(name, last, results[other], |word, a, b, out: &mut Out<'_>| {
                out.emit(word, joined(a, Some(b)));
            }),
            Self::LeftJoin(other) => chain.left_join(name, last, results[other], |word, a, b, out: &mut Out<'_>| {
                out.emit(word, joined(a, b));
            }),
            Self::LookUp(other) => {
                let looked_up = last.map_with(results[other], |word, n, table, out: &mut Out<'_>| {
                    out.emit(word, joined(n, table.get(word)));
                });
                chain.map(name, looked_up)
            }
            Self::Reread => chain.join(name, last, ones(input), |word, before, ones, out: &mut Out<'_>| {
                out.emit(word, before.iter().chain(ones.iter()).sum());
            }),
            Self::UntilZero => shrink(chain, name, last, Rounds::until_zero(SHRUNK, ROUNDS), &COUNTERS),
            Self::UntilStable => shrink(chain, name, last, Rounds::until(|a: u64, b: u64| a == b, ROUNDS), &[]),
            Self::Salt { shuffles } => salt(chain, name, last, shuffles),
            Self::CallService => {
                let copied = last.map(|word, n, out: &mut Out<'_>| {
                    if Cluster::current().is_some_and(|cluster| cluster.is_service_down.load(Relaxed)) {
                        std::panic::resume_unwind(Box::new(OUTAGE));
                    }
                    out.emit(word, n);
                });
                chain.map(name, copied)
            }
            Self::Fail(failures) => {
                let copied = last.map(move |word, n, out: &mut Out<'_>| {
                    let decremented = failures.try_update(Relaxed, Relaxed, |remaining| remaining.checked_sub(1));
                    if decremented.is_ok() {
                        // Unlike `panic!`, `resume_unwind` does not print a message.
                        std::panic::resume_unwind(Box::new(OUTAGE));
                    }
                    out.emit(word, n);
                });
                chain.map(name, copied)
            }
            Self::Reject => {
                let accepted = last.map(|word, n, out: &mut Out<'_>| {
                    if is_bad(n) {
                        out.bad_record(word, "unlucky");
                    } else {
                        out.emit(word, n);
                    }
                });
                chain.map(name, accepted)
            }
        }
    }

    /// Computes the step's expected result from those of the earlier steps. `results[0]` has the word counts of the
    /// input.
    fn reference(&self, results: &[Numbers]) -> Numbers {
        let pairs = results[results.len() - 1].clone().into_iter();
        match *self {
            Self::Merge => {
                let shorten = |word: &str| String::from_utf8_lossy(beginning(word.as_bytes())).into_owned();
                added(pairs.map(|(word, n)| (shorten(&word), n)))
            }
            Self::Reread => added(pairs.chain(results[0].clone())),
            Self::InnerJoin(other) => {
                let join = |(word, n): (String, u64)| {
                    let other_number = *results[other].get(&word)?;
                    Some((word, joined(n, Some(other_number))))
                };
                pairs.filter_map(join).collect()
            }
            Self::LeftJoin(other) | Self::LookUp(other) => {
                let join = |(word, n): (String, u64)| {
                    let other_number = results[other].get(&word).copied();
                    (word, joined(n, other_number))
                };
                pairs.map(join).collect()
            }
            Self::UntilZero | Self::UntilStable => {
                let after_all_rounds = |start| (0..ROUNDS).fold(start, |n, _| shrunk(n));
                pairs.map(|(word, n)| (word, after_all_rounds(n))).collect()
            }
            Self::Salt { .. } | Self::Fail(_) | Self::CallService => pairs.collect(),
            Self::Reject => pairs.filter(|(_, n)| !is_bad(*n)).collect(),
        }
    }
}

fn beginning(word: &[u8]) -> &[u8] {
    &word[..word.len().min(3)]
}

fn joined(a: u64, b: Option<u64>) -> u64 {
    3 * a + b.unwrap_or(1)
}

fn shrunk(n: u64) -> u64 {
    if n < 16 { n } else { n / 4 }
}

fn is_bad(n: u64) -> bool {
    n % 13 == 5
}

fn added(pairs: impl Iterator<Item = (String, u64)>) -> Numbers {
    let mut sums = Numbers::new();
    for (word, n) in pairs {
        *sums.entry(word).or_default() += n;
    }
    sums
}

fn ones(input: Input) -> Source<u64> {
    input.map(|chunk, out: &mut Out<'_>| chunk.words(|word| out.emit(word, 1)))
}

fn sum(chain: &mut Chain, name: &str, source: Source<u64>) -> Dataset {
    chain.fold(name, source, |sum, n| *sum += n, |word, sum, out: &mut Out<'_>| out.emit(word, sum))
}

fn shrink(chain: &mut Chain, name: &str, start: Dataset, rounds: Rounds<u64>, counters: &'static [String]) -> Dataset {
    let round = move |word: &[u8], n, out: &mut Out<'_>| {
        sometimes("a step repeats until it converges");
        if shrunk(n) != n {
            for counter in counters.iter().map(String::as_str).chain([SHRUNK]) {
                out.count(counter, 1);
            }
        }
        out.emit(word, shrunk(n));
    };
    chain.repeat(start, rounds, |chain, before| chain.map(name, before.map(round)))
}

fn salt(chain: &mut Chain, name: &str, numbers: Dataset, shuffles: bool) -> Dataset {
    let salted = numbers.map(|word, n, out: &mut Out<'_>| {
        sometimes("a step is nondeterministic");
        let salt = u64::from(SimRuntime::thread_rng().next_u32());
        out.emit(&[b"+", word].concat(), n + salt);
        out.emit(&[b"-", word].concat(), salt);
    });
    let salt_step = format!("{name}-salt");
    let salted = if shuffles { sum(chain, &salt_step, salted) } else { chain.map(&salt_step, salted) };
    let [plus, minus] = [b"+", b"-"].map(|sign| {
        salted.map(move |key, n, out: &mut Out<'_>| {
            if let Some(word) = key.strip_prefix(sign) {
                out.emit(word, n);
            }
        })
    });

    let plus = chain.map(&format!("{name}-plus"), plus);
    chain.join(name, plus, minus, |word, plus, minus, out: &mut Out<'_>| {
        let salted_sum: u64 = plus.iter().sum();
        let salt_sum: u64 = minus.iter().sum();
        out.emit(word, salted_sum.wrapping_sub(salt_sum) % (1 << 32));
    })
}

fn name_of(step: usize) -> String {
    format!("step-{step}")
}

fn reference(steps: &[Step], files: &Files) -> Expected {
    let occurrences = lines(files).flat_map(words).map(|word| (word.into(), 1));
    let mut results = vec![added(occurrences)];
    let mut bad_records = 0;
    for step in steps {
        results.push(step.reference(&results));
        if let (Step::Reject, [.., before, after]) = (step, &results[..]) {
            bad_records += (before.len() - after.len()) as u64;
        }
    }

    let as_lines = |numbers: &Numbers| Expected::from_iter(numbers.iter().map(|(word, n)| format!("{word}\t{n}")));
    let mut kept = BTreeMap::new();
    for (step, result) in results[..steps.len()].iter().enumerate() {
        if let Some(lines) = as_lines(result).lines {
            kept.insert(name_of(step), lines);
        }
    }

    let may_fail = steps.iter().any(|step| matches!(step, Step::Fail(_) | Step::CallService));
    let output = as_lines(&results[steps.len()]);
    Expected { bad_records, excuse: may_fail.then_some(OUTAGE), steps: kept, ..output }
}

pub(super) fn test(random: &mut Pcg64Mcg) -> Test {
    let count = 2 + below(random, 3) as usize;
    with_steps((1..=count).map(|before| Step::draw(random, before)).collect())
}

/// A job that counts the words of the input [`CHANGING`], and then has these steps.
pub(crate) fn with_steps(steps: Arc<[Step]>) -> Test {
    let built = steps.clone();
    let described = format!("{steps:?}");
    let build = move |_: Flags, chain: &mut Chain| {
        let input = chain.input(CHANGING);
        let mut results = vec![sum(chain, &name_of(0), ones(input))];
        for step in built.iter() {
            let name = name_of(results.len());
            let result = step.add(chain, &name, input, &results);
            results.push(result);
        }
    };
    let entry = Entry::chain("random-steps", build);
    Test::new(entry).args([described]).reference(move |files| reference(&steps, files))
}

/// Count words, and change the counts in several steps
#[derive(clap::Args)]
struct Flags {
    /// The steps, for those who read the events of a run
    _description: String,
}
