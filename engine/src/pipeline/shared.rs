//! State that the threads of a run share: work to do, results, and the first error.
//!
//! It is separate from [`Pipeline`](super::Pipeline) and independent of the app's type, so that its code is compiled only once.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::bad::BadRecords;
use super::seen::Seen;
use super::{Finished, MAX_IN_MEMORY};
use crate::error::Error;
use crate::exec::{Exec, in_order};
use crate::format::chunk::Chunk;
use crate::input::load::{Content, Loaded, Loader};
use crate::input::source::InputSource;
use crate::input::spans::Spans;
use crate::knob;
use crate::options::Options;
use crate::output::commit::{part_name, totals};
use crate::output::part::Spare;
use crate::output::rows::Columns;
use crate::output::{Output, PartSummary};
use crate::report::{Context, Report};
use crate::scratch::Scratch;
use crate::spill::runs::Runs;
use crate::stats::heavy::HeavyKey;
use crate::stats::intake::Intake;
use crate::stats::{BadRecord, Tally};
use crate::sync::lock;

pub(crate) struct Shared<'r> {
    pub(super) options: &'r Options,
    pub(super) context: &'r Context<'r>,
    pub(super) source: &'r dyn InputSource,
    pub(super) parts: u32,
    /// For a sorting job, the first key of each part except the first, if already known.
    pub(super) splitters: Option<&'r [Vec<u8>]>,
    /// Number of records to keep, if the app keeps only those with the highest scores.
    pub(super) top: Option<usize>,
    /// The names of the columns, if the app must write rows.
    pub(super) columns: Option<&'static [&'static str]>,
    pub(super) spans: Spans,
    pub(crate) runs: Runs,
    pub(super) bad: BadRecords,
    pub(super) spare: Spare,
    /// The first error. It stops all threads.
    failed: Mutex<Option<Error>>,
    stop: AtomicBool,
    input_bytes: AtomicU64,
    /// Whether the app has taken a record without rejecting it.
    has_records: AtomicBool,
    tally: Mutex<Tally>,
    heaviest: Mutex<Vec<HeavyKey>>,
}

impl<'r> Shared<'r> {
    pub(crate) fn new(
        options: &'r Options,
        context: &'r Context<'r>,
        source: &'r dyn InputSource,
        parts: u32,
        top: Option<usize>,
        scratch: Arc<dyn Scratch>,
    ) -> Self {
        Self {
            options,
            context,
            source,
            parts,
            splitters: None,
            top,
            columns: None,
            spans: Spans::new(source.units(), context.exec.threads()),
            runs: Runs::new(scratch, parts),
            bad: BadRecords::new(options.skip_bad_records),
            spare: Spare::default(),
            failed: Mutex::new(None),
            stop: AtomicBool::new(false),
            input_bytes: AtomicU64::new(0),
            has_records: AtomicBool::new(false),
            tally: Mutex::default(),
            heaviest: Mutex::default(),
        }
    }

    /// Bytes that each thread may hold during the map phase.
    pub(super) fn share(&self) -> usize {
        let map_memory = self.options.memory * 6 / 10;
        let total = map_memory.min(knob!(MAX_IN_MEMORY, 16 << 10, 512 << 10));
        (total / self.context.exec.threads() as u64) as usize
    }

    /// Whether the input fits into the page cache, so that pairs can refer to it without using the job's memory.
    pub(super) fn is_cached(&self) -> bool {
        self.source.known_bytes() <= self.options.page_cache
    }

    fn fail(&self, error: Error) {
        // Store the error before setting `stop`. Once `stop` is set, other threads fail with `Interrupted`, and that
        // error must not be stored first.
        lock(&self.failed).get_or_insert(error);
        self.stop.store(true, Ordering::Relaxed);
    }

    pub(super) fn stopped(&self) -> bool {
        if self.context.stop.load(Ordering::Relaxed) {
            self.fail(Error::Interrupted);
        }
        self.stop.load(Ordering::Relaxed)
    }

    /// The first error, if there was one.
    pub(super) fn outcome(&self) -> Result<(), Error> {
        if let Some(error) = lock(&self.failed).take() {
            return Err(error);
        }
        self.bad.outcome()
    }

    /// Runs the work of one thread. An error or a panic stops the job.
    pub(super) fn guarded(
        &self,
        phase: &'static str,
        place: &dyn Fn() -> String,
        work: &mut dyn FnMut() -> Result<(), Error>,
    ) {
        match catch_unwind(AssertUnwindSafe(work)) {
            Ok(Ok(())) => {}
            // This thread's user code was interrupted because another thread's user code failed. Ignore it: that thread
            // is about to store the real error.
            Ok(Err(Error::Interrupted)) if !self.stopped() => {}
            Ok(Err(e)) => self.fail(e),
            Err(panic) => self.fail(Error::Panic { phase, place: place(), message: panic_message(&*panic) }),
        }
    }

    /// Runs `work(0)` to `work(n - 1)` on the threads of `exec`, started in this order, until one fails. `place(i)`
    /// describes item `i` in error messages.
    pub(super) fn each(
        &self,
        exec: &dyn Exec,
        n: usize,
        phase: &'static str,
        place: &(dyn Fn(usize) -> String + Sync),
        work: &(dyn Fn(usize) -> Result<(), Error> + Sync),
    ) -> Result<(), Error> {
        in_order(exec, n, &|i| {
            if !self.stopped() {
                self.guarded(phase, &|| place(i), &mut || work(i));
            }
        });
        self.outcome()
    }

    /// Calls `complete` for each of `n` parts, on all threads. Returns the summaries of the parts.
    pub(super) fn complete(
        &self,
        n: usize,
        phase: &'static str,
        complete: &(dyn Fn(usize) -> Result<PartSummary, Error> + Sync),
    ) -> Result<Vec<PartSummary>, Error> {
        let parts = Mutex::new(vec![PartSummary::default(); n]);
        self.each(self.context.exec, n, phase, &|part| part_name(part, None), &|part| {
            let summary = complete(part)?;
            lock(&parts)[part] = summary;
            Ok(())
        })?;
        Ok(parts.into_inner().unwrap_or_else(PoisonError::into_inner))
    }

    /// Loads a unit and maps its chunks. If the app panics, returns an error that names the input and the offset.
    pub(super) fn map_unit(
        &self,
        unit: u64,
        loader: &mut Loader,
        map: &mut dyn FnMut(&Loaded<'_>) -> Result<Tally, Error>,
    ) -> Result<(), Error> {
        if self.bad.are_before(unit) {
            return Ok(());
        }

        let result = self.source.load(unit, loader, self.context.stop, &mut |loaded| {
            if let Content::Damage(reason) = loaded.content {
                let damage = BadRecord { at: 0, reason: reason.into(), record: Vec::new() };
                self.bad.add(unit, &loaded.chunk, vec![damage]);
                return Ok(());
            }

            let mapped = catch_unwind(AssertUnwindSafe(|| map(loaded)));
            let tally = mapped.unwrap_or_else(|panic| {
                let place = format!("{} after byte {}", loaded.chunk.input_name(), loaded.chunk.offset());
                Err(Error::Panic { phase: "map", place, message: panic_message(&*panic) })
            })?;

            let bytes = match loaded.chunk.typed {
                Some(rows) => rows.bytes() as u64,
                None => loaded.chunk.bytes().len() as u64,
            };
            self.input_bytes.fetch_add(bytes, Ordering::Relaxed);
            self.context.observer.advance(bytes);
            self.look_for_records(loaded, &tally);
            self.add_tally(unit, tally, loaded);
            let skips_rest = self.bad.are_before_end(unit, &loaded.chunk);
            if skips_rest || self.stopped() { Err(Error::Interrupted) } else { Ok(()) }
        });

        self.take_bad_records(unit);
        match result {
            // The rest of this unit was skipped, because an earlier bad record fails the job. Do not stop the other
            // threads: earlier units must still be mapped.
            Err(Error::Interrupted) if !self.stopped() => Ok(()),
            result => result.map(|_| ()),
        }
    }

    /// Adds the bad records that the source found in a unit.
    pub(super) fn take_bad_records(&self, unit: u64) {
        let mut records = self.source.bad_records(unit).into_iter().peekable();
        while let Some((input, name, first)) = records.next() {
            let mut bad = vec![first];
            while let Some((.., record)) = records.next_if(|(next_input, ..)| *next_input == input) {
                bad.push(record);
            }
            let chunk = Chunk::new(&[], self.source.format(), input, name);
            self.bad.add(unit, &chunk, bad);
        }
    }

    /// Makes this a task of a cluster's job. The job then enforces the limit on bad records, not the task.
    pub(crate) fn of_task(self) -> Self {
        Self { bad: self.bad.of_task(), ..self }
    }

    fn look_for_records(&self, loaded: &Loaded<'_>, tally: &Tally) {
        if self.has_records.load(Ordering::Relaxed) {
            return;
        }

        let bad = tally.bad.len() as u64;
        let mut seen = Seen::default();
        seen.add_chunk(loaded, bad);
        if seen.intake(bad) == Intake::Records {
            self.has_records.store(true, Ordering::Relaxed);
        }
    }

    /// What the app has found in the input.
    fn intake(&self, report: &Report) -> Intake {
        let has_bad_records = report.bad_records > 0;
        // An app may reject parts of every record, and still use the other parts.
        let has_used_bad_records = has_bad_records && (report.emitted > 0 || report.output_records > 0);
        if self.has_records.load(Ordering::Relaxed) || has_used_bad_records {
            Intake::Records
        } else if has_bad_records {
            Intake::Unreadable
        } else {
            Intake::Empty
        }
    }

    /// Adds the bad records and counters of a chunk to the totals.
    fn add_tally(&self, unit: u64, mut tally: Tally, loaded: &Loaded<'_>) {
        if !tally.bad.is_empty() {
            let bad = std::mem::take(&mut tally.bad);
            self.bad.add(unit, &loaded.chunk, bad);
        }
        if tally.emitted > 0 || !tally.counters.is_empty() {
            lock(&self.tally).absorb(tally);
        }
    }

    /// Adds the heaviest keys and the counters in a reducer's `out` to the job's totals. Returns the reducer's error,
    /// if it set one.
    pub(super) fn collect(&self, part: usize, out: &mut Output<'_>) -> Result<(), Error> {
        if !out.heaviest.is_empty() {
            let heaviest = std::mem::take(&mut out.heaviest);
            heaviest.add_to(part as u32, &mut lock(&self.heaviest));
        }

        let tally = std::mem::take(&mut out.tally);
        lock(&self.tally).absorb(tally);

        match out.failed.take() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// An output for reducers to write into, with a recycled buffer.
    pub(super) fn output(&self) -> Output<'_> {
        let separator = self.source.format().separator();
        let mut out = Output::new(self.source.names(), separator, self.top, &*self.runs.scratch);
        out.buf = self.spare.get();
        out.columns = self.columns.map(|names| Columns::new(names, self.source.format()));
        out
    }

    /// Reports the notes about the inputs, and returns the result. All parts must be complete.
    pub(super) fn finished(&self, parts: Vec<PartSummary>) -> Result<Finished, Error> {
        for note in &self.source.notes() {
            self.context.observer.advise(note);
        }

        let tally = lock(&self.tally);
        let (spilled_runs, spilled_bytes) = self.runs.spilled();
        let mut report = Report {
            inputs: self.source.names().len() as u64,
            input_bytes: self.input_bytes.load(Ordering::Relaxed),
            emitted: tally.emitted,
            output_records: parts.iter().map(|p| p.records).sum(),
            output_bytes: parts.iter().map(|p| p.bytes).sum(),
            parts,
            counters: totals(tally.counters.iter().map(|(name, n)| (name.to_string(), *n))),
            bad_records: self.bad.count(),
            spilled_runs,
            spilled_bytes,
            heaviest: lock(&self.heaviest).clone(),
            steps: Vec::new(),
        };
        if self.source.is_job_input() {
            self.intake(&report).mark(&mut report.counters);
        }

        let bad = self.bad.lines().map_err(|e| Error::write("list", "the bad records")(e.into()))?;
        Ok(Finished { report, bad })
    }
}

pub(super) fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = if let Some(text) = panic.downcast_ref::<&str>() {
        text
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.as_str()
    } else {
        "no message"
    };
    text.lines().next().unwrap_or_default().into()
}
