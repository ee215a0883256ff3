//! Randomly shrinks [knobs](gristmill_engine::knob), the limits and timeouts that the simulator can override. Each knob
//! has its own random stream.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use gristmill_engine::knob::{self, Knob, Small};

use crate::random::{Stream, below, stream};

/// Knobs that are always shrunk in a run that uses knobs. They limit the number and the duration of tiny tasks, and
/// keep timeouts shorter than a run.
const ALWAYS: [&str; 6] =
    ["MAX_TASKS", "MAX_CHOSEN_PARTS", "MIN_CHARGED_BYTES", "SET_ASIDE", "LONGEST_SECONDS", "STUCK"];

/// Knobs of the simulator's own settings that only scenarios set.
const NEVER: [&str; 2] = ["SWEEP_INTERVAL", "LOG_HEARTBEAT"];

/// Runs `work` with knob values drawn from `seed`, or with the defaults if `seed` is `None`. Sizes are scaled to an
/// input of `input` bytes. Also returns the shrunk knobs that `work` has read, as `NAME = value`.
pub(crate) fn with<R>(seed: Option<u64>, input: u64, work: impl FnOnce() -> R) -> (R, Vec<String>) {
    let read = Rc::<RefCell<BTreeMap<Knob, Option<u64>>>>::default();
    let draw = seed.map(|seed| -> knob::Draw {
        let read = read.clone();
        Rc::new(move |knob| {
            let mut read = read.borrow_mut();
            *read.entry(knob).or_insert_with(|| draw(seed, input, knob))
        })
    });
    let result = knob::with(draw, work);
    let shrunk = read.take().into_iter().filter_map(|(knob, value)| Some(format!("{} = {}", knob.name, value?)));
    (result, shrunk.collect())
}

/// Runs `work` with these values of knobs, by name. All other knobs keep their defaults.
pub(crate) fn with_values<R>(values: Vec<(&'static str, u64)>, work: impl FnOnce() -> R) -> R {
    let values = BTreeMap::from_iter(values);
    knob::with(Some(Rc::new(move |knob| values.get(knob.name).copied())), work)
}

fn draw(seed: u64, input: u64, Knob { name, small }: Knob) -> Option<u64> {
    if NEVER.contains(&name) {
        return None;
    }

    let number = name.bytes().fold(0_u64, |number, byte| number.wrapping_mul(257).wrapping_add(byte.into()));
    let mut random = stream(seed, Stream::Knobs, number);
    let mut roll = |n| below(&mut random, n);

    // Shrink sizes more often than other knobs, because the others matter only if there are many chunks, tasks and
    // parts.
    match small {
        Small::InputBy(max_divisor) => {
            if roll(8) == 0 {
                return None;
            }

            let divisor = 1 + roll(max_divisor);
            Some((input / divisor).max(1))
        }
        Small::Between(min, max) => {
            if !ALWAYS.contains(&name) && roll(2) != 0 {
                return None;
            }

            let offset = roll(max - min + 1);
            let shift = 2 * roll(2);
            Some(min + (offset >> shift))
        }
    }
}
