//! Test app whose map kills its worker at the start of each input, like a task that runs out of memory.

use std::cell::Cell;

use gristmill_engine::app::{App, Chunk, Emit, Output, Shuffle, Values};
use gristmill_engine::registry::Entry;

use crate::harness::{Expected, Test};

thread_local! {
    static KILL_REQUESTED: Cell<bool> = const { Cell::new(false) };
}

/// Whether this app's map has just run on this thread, in which case the caller must kill the worker. Resets the flag.
pub(crate) fn take_kill_request() -> bool {
    KILL_REQUESTED.take()
}

/// Kill the worker
#[derive(Clone, clap::Args)]
struct Killer {}

impl App for Killer {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Group;

    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, _: &mut E) {
        if chunk.offset() == 0 {
            KILL_REQUESTED.set(true);
        }
    }

    fn combine(&self, _: &mut u64, _: u64) -> bool {
        false
    }

    fn reduce<V: Values<u64>>(&self, _: &[u8], _: &mut V, _: &mut Output<'_>) {}
}

/// Error text of this app's job. No other job may fail with it.
pub(crate) const FAILURE: &str = "keeps killing its workers";

pub(crate) fn test() -> Test {
    Test::new(Entry::new::<Killer>("killer")).reference(|_| Expected { excuse: Some(FAILURE), ..Expected::default() })
}
