//! Test app for invariant 6. Each execution of a map emits a new random number, so the output reveals which execution
//! each reducer read.

use gristmill_engine::app::{App, Chunk, Emit, Output, Shuffle, Values};
use gristmill_engine::registry::Entry;
use openraft_rt::AsyncRuntime as _;
use rand::Rng as _;

use crate::harness::{Expected, Test};
use crate::runtime::SimRuntime;

pub(crate) const NAME: &str = "run-ids";

/// Number of keys emitted for each input chunk, enough for every partition to get some.
pub(crate) const KEYS: u32 = 16;

/// Write for each key which run of its map emitted it
#[derive(Clone, clap::Args)]
struct RunIds {}

impl App for RunIds {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Group;

    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        let run = SimRuntime::thread_rng().next_u64();
        let input = super::plain_name(chunk.input_name());
        for number in 0..KEYS {
            let key = format!("{input}@{}:{number}", chunk.offset());
            out.emit(key.as_bytes(), run);
        }
    }

    fn combine(&self, _: &mut u64, _: u64) -> bool {
        false
    }

    fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        for run in values.iter() {
            out.pair(key, run);
        }
    }
}

pub(crate) fn test() -> Test {
    Test::new(Entry::new::<RunIds>(NAME)).reference(|_| Expected::default())
}
