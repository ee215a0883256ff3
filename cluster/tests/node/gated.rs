//! An app that blocks where a test wants it to, and counts the maps, records and reducers that it ran. Each test has
//! its own gate, which the flag `--gate` selects.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use gristmill_engine::app::{App, Chunk, Emit, Output, Shuffle, Values};
use gristmill_engine::job::AppJob;
use gristmill_engine::registry::Entry;

/// Switches and counters that a test shares with its app.
#[derive(Default)]
pub struct Gate {
    /// Whether maps block.
    pub holds_maps: AtomicBool,
    /// Number of records that are mapped before maps block.
    pub mapped_before: AtomicU64,
    /// Whether a map has blocked.
    pub has_held_a_map: AtomicBool,
    /// Whether reducers block.
    pub holds_reducers: AtomicBool,
    /// Whether the app panics when it reads its flags.
    pub hopeless: AtomicBool,
    /// Maps that have begun.
    pub maps: AtomicU64,
    /// Records that were mapped.
    pub records: AtomicU64,
    /// Reducers that have begun.
    pub reducers: AtomicU64,
}

/// One gate for each test.
pub static GATES: LazyLock<[Gate; 7]> = LazyLock::new(Default::default);

fn wait(holds: impl Fn() -> bool) {
    while holds() {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Count the first words of lines
#[derive(Clone, clap::Args)]
struct Gated {
    /// Index of the test's gate
    #[arg(long)]
    gate: usize,
}

impl App for Gated {
    type Value = u64;
    const SHUFFLE: Shuffle = Shuffle::Fold;

    fn map<E: Emit<u64>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        let gate = &GATES[self.gate];
        gate.maps.fetch_add(1, SeqCst);
        let holds = || gate.holds_maps.load(SeqCst) && gate.records.load(SeqCst) >= gate.mapped_before.load(SeqCst);
        gate.has_held_a_map.fetch_or(holds(), SeqCst);
        wait(holds);
        for line in chunk.records() {
            gate.records.fetch_add(1, SeqCst);
            out.emit(line.split(|byte| *byte == b' ').next().unwrap_or_default(), 1);
        }
    }

    fn combine(&self, total: &mut u64, n: u64) -> bool {
        *total += n;
        true
    }

    fn reduce<V: Values<u64>>(&self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        let gate = &GATES[self.gate];
        gate.reducers.fetch_add(1, SeqCst);
        wait(|| gate.holds_reducers.load(SeqCst));
        out.pair(key, values.iter().sum());
    }
}

pub fn entry() -> Entry {
    Entry::with::<Gated>("gated", |app| {
        assert!(!GATES[app.gate].hopeless.load(SeqCst), "the app panics");
        Ok(Box::new(AppJob(app)))
    })
}
