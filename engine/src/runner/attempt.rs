//! Runs the attempts of a task: sends input to the user code, forwards its output, and retries after a failure. If the
//! last attempt fails too, builds the job's error.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::processed::Processed;
use super::text::{LONGEST_LINE, Shape};
use super::{Attempt, BadRecord, Counters, Failed, RangeRequest, Runner, Session, TakeFile};
use crate::error::{CodeFailed, Error, Message, stderr_suffix};
use crate::format::Format;
use crate::input::PartitionCell;
use crate::report::Context;
use crate::row::Batch;
use crate::scratch::Scratch;

/// Output is passed on in blocks of at least this many bytes.
const BLOCK: usize = 256 << 10;

/// Why an attempt ended early.
#[derive(Debug)]
pub enum AttemptError {
    /// The code failed. The task may be retried.
    Code(Failed),
    /// Anything else. The job fails.
    Job(Error),
}

impl From<Failed> for AttemptError {
    fn from(failed: Failed) -> Self {
        Self::Code(failed)
    }
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        Self::Job(error)
    }
}

/// A running session with its pending output.
pub(crate) struct Work<'w> {
    session: Box<dyn Session + 'w>,
    context: &'w Context<'w>,
    /// Set once another task has failed the job.
    halt: &'w AtomicBool,
    /// Receives the total number of input bytes sent to the code so far.
    progress: &'w dyn Fn(u64),
    /// Learns how far the code is with its input. Set only for a mapper.
    pub(super) processed: Option<&'w Processed<'w>>,
    /// Length of the whole input, in bytes. Set only for a reducer.
    pub(super) reducer_input_len: Option<u64>,
    /// Serves the code's requests for byte ranges. Set only if the code opens its input files.
    pub(super) files: Option<&'w ReadWanted<'w>>,
    out: Vec<u8>,
    /// Length of the unfinished last line, in bytes; `None` for packed records.
    line_len: Option<usize>,
    given: u64,
    /// The task's name, and the counters and status last reported for it.
    pub(super) task: String,
    reported_counters: Counters,
    reported_status: Option<String>,
}

pub(super) type ReadWanted<'r> = dyn Fn(RangeRequest) -> Result<Vec<u8>, Error> + 'r;

/// Receives the output of an attempt.
pub(crate) type Take<'t> = dyn FnMut(&[u8]) -> Result<(), Error> + 't;

fn check_running(context: &Context<'_>, halt: &AtomicBool) -> Result<(), Error> {
    if context.stop.load(Ordering::Relaxed) || halt.load(Ordering::Relaxed) {
        return Err(Error::Interrupted);
    }
    Ok(())
}

impl<'w> Work<'w> {
    pub(crate) fn begin(
        runner: &'w dyn Runner,
        attempt: &Attempt<'w>,
        context: &'w Context<'w>,
        halt: &'w AtomicBool,
        progress: &'w dyn Fn(u64),
        shape: &Shape,
    ) -> Result<Self, AttemptError> {
        check_running(context, halt)?;
        let session = runner.begin(attempt)?;
        let line_len = match shape {
            Shape::Text(_) => Some(0),
            Shape::Packed => None,
        };

        Ok(Self {
            session,
            context,
            halt,
            progress,
            processed: None,
            reducer_input_len: None,
            files: None,
            out: Vec::new(),
            line_len,
            given: 0,
            task: attempt.to_string(),
            reported_counters: Counters::new(),
            reported_status: None,
        })
    }

    /// Runs before each call of the session. Fails if the job has stopped, waits while the session is paused, and
    /// serves a pending request for the bytes of a file.
    fn serve_session(&mut self) -> Result<(), Error> {
        check_running(self.context, self.halt)?;
        while self.session.pauses() {
            check_running(self.context, self.halt)?;
        }

        if let Some(wanted) = self.session.wanted()
            && let Some(read) = self.files
        {
            let bytes = read(wanted)?;
            self.session.supply(&bytes);
        }
        Ok(())
    }

    /// Reports the counters and the status if they have changed.
    fn report_counters(&mut self) {
        let Some((counters, status)) = self.session.so_far() else { return };
        if *counters != self.reported_counters || status != self.reported_status.as_deref() {
            self.context.observer.so_far(&self.task, counters, status);
            self.reported_counters = counters.clone();
            self.reported_status = status.map(Into::into);
        }
    }

    fn flush(&mut self, min_bytes: usize, take: &mut Take<'_>) -> Result<(), AttemptError> {
        if self.out.len() < min_bytes {
            return Ok(());
        }

        if let Some(line_len) = &mut self.line_len {
            *line_len = match memchr::memrchr(b'\n', &self.out) {
                Some(last) => self.out.len() - last - 1,
                None => *line_len + self.out.len(),
            };
            if *line_len > LONGEST_LINE {
                let what = format!("it wrote a line of more than {} MiB", LONGEST_LINE >> 20);
                return Err(AttemptError::Code(Failed { what: what.into(), words: Vec::new() }));
            }
        }

        take(&self.out)?;
        self.out.clear();
        Ok(())
    }

    /// Sends input to the code.
    pub(crate) fn give(&mut self, mut bytes: &[u8], take: &mut Take<'_>) -> Result<(), AttemptError> {
        while !bytes.is_empty() {
            self.serve_session()?;
            let taken = self.session.exchange(bytes, &mut self.out).map_err(AttemptError::Code)?;
            self.given += taken as u64;
            bytes = &bytes[taken..];
            self.report_counters();
            self.report_processed();
            (self.progress)(self.given);
            self.flush(BLOCK, take)?;
        }
        Ok(())
    }

    fn report_processed(&self) {
        let fraction = self.session.processed_fraction();
        if let Some(processed) = self.processed
            && let Some(fraction) = fraction
        {
            processed.reach(fraction);
        }

        if let Some(input_len) = self.reducer_input_len {
            // Code that does not say how far it is has at most a pipe's worth of input left to work on.
            let finished_bytes = self.given as f64 * fraction.unwrap_or(1.0);
            self.context.observer.reduced(&self.task, finished_bytes / input_len.max(1) as f64);
        }
    }

    /// Offers a batch to the session without encoding it. See [`Session::take_batch`].
    pub(crate) fn give_batch(&mut self, batch: &Batch, take: &mut Take<'_>) -> Result<bool, AttemptError> {
        self.serve_session()?;
        let is_taken = self.session.take_batch(batch, &mut self.out)?;
        self.flush(BLOCK, take)?;
        Ok(is_taken)
    }

    /// Waits for the code to end, after all input was sent. Then passes the files that it left to `files`.
    pub(crate) fn finish(&mut self, take: &mut Take<'_>, files: &mut TakeFile<'_>) -> Result<Counters, AttemptError> {
        loop {
            self.serve_session()?;
            let ended = self.session.finish(&mut self.out).map_err(AttemptError::Code)?;
            let Some(counters) = ended else {
                self.report_counters();
                self.report_processed();
                self.flush(BLOCK, take)?;
                continue;
            };

            // Report the final counters now, because the session no longer returns them.
            self.context.observer.so_far(&self.task, &counters, None);
            let min_bytes = 1;
            self.flush(min_bytes, take)?;
            self.session.files(files)?;
            return Ok(counters);
        }
    }

    /// See [`Session::set_memory`].
    pub(crate) fn set_memory(&mut self, bytes: u64) {
        self.session.set_memory(bytes);
    }

    /// See [`Session::set_first_keys`].
    pub(crate) fn set_first_keys(&mut self, first_keys: &[Vec<u8>]) {
        self.session.set_first_keys(first_keys);
    }

    /// See [`Session::set_position`].
    pub(crate) fn set_position(&mut self, position: u64, total: u64) {
        self.session.set_position(position, total);
    }

    /// See [`Session::set_scratch`].
    pub(crate) fn set_scratch(&mut self, scratch: &Arc<dyn Scratch>) {
        self.session.set_scratch(scratch);
    }

    /// See [`Session::trace_inputs`].
    pub(crate) fn trace_inputs(&mut self) {
        self.session.trace_inputs();
    }

    /// See [`Session::file_ends`].
    pub(crate) fn file_ends(&mut self) -> Vec<super::FileEnd> {
        self.session.file_ends()
    }

    /// See [`Session::heaviest`].
    pub(crate) fn heaviest(&mut self) -> super::Heaviest {
        self.session.heaviest()
    }

    /// See [`Session::next_input`].
    pub(crate) fn next_input(&mut self, name: &str, format: Format) {
        self.session.next_input(name, format);
    }

    /// See [`Session::set_partition`].
    pub(crate) fn set_partition(&mut self, cells: Vec<PartitionCell>) {
        if !cells.is_empty() {
            self.session.set_partition(cells);
        }
    }

    /// See [`Session::has_enough`].
    pub(crate) fn has_enough(&self) -> bool {
        self.session.has_enough()
    }

    /// See [`Session::bad_records`].
    pub(crate) fn bad_records(&mut self) -> Vec<BadRecord> {
        self.session.bad_records()
    }

    /// Bytes of input that the code was given.
    pub(crate) fn given(&self) -> u64 {
        self.given
    }

    /// Bytes of input that the code has read.
    pub(crate) fn read(&self) -> u64 {
        self.given.saturating_sub(self.session.unread())
    }
}

/// Retries a task until an attempt succeeds or `max_attempts` attempts have failed. `max_attempts` is `None` if the
/// input can be read only once, which rules out retries. `run_attempt` runs one attempt. On failure, it describes the
/// position in the input in its second argument, for the error message. `input` replays the attempt's input, so that it
/// can be saved for debugging.
pub(crate) fn until_done<'r, T>(
    runner: &'r dyn Runner,
    mut attempt: Attempt<'r>,
    max_attempts: Option<u32>,
    mut run_attempt: impl FnMut(&Attempt<'r>, &mut Message) -> Result<T, AttemptError>,
    mut input: Option<impl FnMut(&mut dyn Write) -> Result<(), Error>>,
) -> Result<T, Error> {
    loop {
        let mut place = Message::default();
        let failed = match run_attempt(&attempt, &mut place) {
            Ok(done) => return Ok(done),
            Err(AttemptError::Job(error)) => return Err(error),
            Err(AttemptError::Code(failed)) => failed,
        };

        let precaution = if max_attempts.is_some() { runner.precaution(&attempt) } else { None };
        attempt.id = attempt.id.wrapping_add(1);
        if let Some(precaution) = precaution {
            let note = Message::from(format!("{attempt} repeats its calls {precaution}: "));
            attempt.observer.advise(&(note + failed.what));
            continue;
        }

        attempt.number += 1;
        let max_attempts = max_attempts.unwrap_or(1);
        if attempt.number < max_attempts {
            let reason = &failed.what;
            let stderr = stderr_suffix(reason, &failed.words);
            let number = attempt.number;
            let note = Message::from(format!("{attempt}: attempt {number} of {max_attempts} failed{place}: "));
            attempt.observer.advise(&(note + reason + stderr));
            continue;
        }

        let again = input.as_mut().and_then(|input| runner.keep(&attempt, input));
        let Failed { what, words } = failed;
        let task = attempt.to_string();
        let failure = CodeFailed { task, attempts: max_attempts, place, what, words, again };
        return Err(Error::Code(Box::new(failure)));
    }
}
