//! Observes the engine during an attempt: its progress, counters and figures go into the polls, and its messages into the log.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use gristmill_engine::error::Message;
use gristmill_engine::job::{CheckpointStore, Journal, LiveCounters, Observer, Phase};
use gristmill_engine::stats::counters::to_bits;
use gristmill_engine::stats::functions::{Figures, TaskFigures};
use gristmill_engine::sync::lock;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::FunctionFigures;
use gristmill_proto::v1::log_line::Kind as LineKind;

use super::attempt_table::{Controls, Share};
use super::journal::StoredJournal;
use super::tasklog::TaskLog;
use crate::control::figures;
use crate::control::limits::{COUNTER_BYTES, COUNTERS};
use crate::node::NOTE;
use crate::node::env::Env;
use crate::node::secrets::Mask;

/// Converts counters to messages, and masks secrets in their names. Sums counters whose masked names are equal.
pub(super) fn on_wire(counters: BTreeMap<String, u64>, mask: &Mask) -> impl Iterator<Item = wire::Counter> + use<> {
    let mut masked = BTreeMap::<String, u64>::new();
    for (name, value) in counters {
        let sum = masked.entry(mask.text(&name).into()).or_default();
        *sum = sum.wrapping_add(value);
    }
    masked.into_iter().map(|(name, value)| wire::Counter { name, value })
}

/// Converts the engine's progress into parts per million of the whole task.
pub(super) struct Meter {
    log: TaskLog,
    journal: Option<Arc<StoredJournal>>,
    checkpoint: Option<Arc<dyn CheckpointStore>>,
    share: Share,
    wall_ms: Box<dyn Fn() -> u64 + Send + Sync>,
    progress: Arc<AtomicU32>,
    counters: Arc<Mutex<Vec<wire::Counter>>>,
    so_far: Mutex<LiveCounters>,
    processed_ppm: Arc<Mutex<Option<u32>>>,
    functions: Arc<Mutex<Vec<FunctionFigures>>>,
    /// The figures of each slice or small file that this attempt has mapped. `functions` holds their sum.
    reported_figures: Mutex<TaskFigures>,
    /// The range of the task's overall progress that this meter covers, in parts per million.
    span_ppm: Range<u32>,
    total: AtomicU64,
    done: AtomicU64,
    processed: AtomicU64,
    /// Whether user code has reported an exception. Later log lines are marked as its traceback.
    has_failed: AtomicBool,
}

impl Meter {
    pub(super) fn new<E: Env>(env: &E, controls: &Controls, span_ppm: Range<u32>) -> Self {
        let env = env.clone();
        Self {
            log: controls.log.clone(),
            journal: controls.journal.clone(),
            checkpoint: controls.checkpoint.clone(),
            share: controls.share,
            wall_ms: Box::new(move || env.wall_ms()),
            progress: controls.progress.clone(),
            counters: controls.counters.clone(),
            so_far: Mutex::default(),
            processed_ppm: controls.processed_ppm.clone(),
            functions: controls.functions.clone(),
            reported_figures: Mutex::default(),
            span_ppm,
            total: AtomicU64::new(0),
            done: AtomicU64::new(0),
            processed: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
        }
    }

    /// Adds `n` units of work to `sum`, and returns the task's progress for that sum.
    fn ppm_after(&self, sum: &AtomicU64, n: u64) -> u32 {
        let total = self.total.load(Relaxed).max(1);
        let Range { start, end } = self.span_ppm;
        let done_before = sum.fetch_add(n, Relaxed);
        let done = (done_before + n).min(total);
        let ppm = u64::from(start) + u64::from(end - start) * done / total;
        ppm as u32
    }
}

impl Observer for Meter {
    fn phase(&self, phase: Phase, total: u64) {
        // Progress ignores the final sorting and writing of a map, which take little time compared to reading the
        // input.
        if self.total.load(Relaxed) == 0 || phase == Phase::Map {
            self.total.store(total.max(1), Relaxed);
        }
    }

    fn advance(&self, n: u64) {
        self.progress.fetch_max(self.ppm_after(&self.done, n), Relaxed);
    }

    fn processed(&self, n: u64) {
        *lock(&self.processed_ppm) = Some(self.ppm_after(&self.processed, n));
    }

    fn reduced(&self, _: &str, fraction: f64) {
        let Range { start, end } = self.span_ppm;
        let gained_ppm = f64::from(end - start) * fraction.clamp(0.0, 1.0);
        *lock(&self.processed_ppm) = Some(start + gained_ppm as u32);
    }

    fn functions(&self, task: &str, reported: Figures) {
        let mut reported_figures = lock(&self.reported_figures);
        reported_figures.update(task, reported);

        let mask = self.log.mask();
        let mut functions = figures::messages(&reported_figures.total());
        for function in &mut functions {
            function.name = mask.cut_text(&function.name);
            for detail in function.lines.iter_mut().chain(&mut function.errors).chain(&mut function.answers) {
                detail.name = mask.cut_text(&detail.name);
                detail.example = mask.cut_text(&detail.example);
            }
        }
        *lock(&self.functions) = functions;
    }

    fn note(&self, message: &str) {
        self.warning(message, "");
    }

    fn advise(&self, message: &Message) {
        self.log.append_note((self.wall_ms)(), &(Message::from(NOTE) + message));
    }

    fn warning(&self, text: &str, data: &str) {
        self.log.append_as(LineKind::Note, (self.wall_ms)(), &format!("{NOTE}{text}"), data);
    }

    fn exception(&self, _: &str, _: u32, data: &str) {
        self.log.set_exception(data);
        self.has_failed.store(true, Relaxed);
    }

    fn log(&self, _: &str, line: &str) {
        let kind = if self.has_failed.load(Relaxed) { LineKind::Traceback } else { LineKind::Printed };
        self.log.append_as(kind, (self.wall_ms)(), line, "");
    }

    fn journal(&self) -> Option<Arc<dyn Journal>> {
        Some(self.journal.clone()?)
    }

    fn checkpoint_store(&self) -> Option<Arc<dyn CheckpointStore>> {
        self.checkpoint.clone()
    }

    fn share(&self) -> Option<(u32, u32)> {
        let Share { held, total } = self.share;
        if held > 0 { Some((held, total)) } else { None }
    }

    fn so_far(&self, task: &str, counted: &BTreeMap<String, i64>, status: Option<&str>) {
        let mut so_far = lock(&self.so_far);
        let before = so_far.status.clone();

        // A map and its combiner report separately, so `so_far` merges their reports.
        so_far.update(task, counted, status);

        // Every poll repeats the live counters, so send at most `COUNTERS` of them, and only those with a short name
        // and no negative value. The rest are reported when the attempt ends.
        let masked = on_wire(to_bits(so_far.counters()), &self.log.mask());
        let is_live = |counter: &wire::Counter| counter.name.len() <= COUNTER_BYTES && counter.value.cast_signed() >= 0;
        let shown = masked.filter(is_live).take(COUNTERS);
        *lock(&self.counters) = shown.collect();

        if so_far.status != before
            && let Some((_, status)) = &so_far.status
        {
            self.log("", &format!("status: {status}"));
        }
    }
}
