//! Runs the attempts of a task: sends input to the user code, forwards its output, and retries after a failure. If the
//! last attempt fails too, builds the job's error.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use super::text::{LONGEST_LINE, Shape};
use super::{Attempt, Bad, Counters, Failed, Runner, Session, TakeFile, Wanted};
use crate::error::{CodeFailed, Error, last_words};
use crate::format::Format;
use crate::report::Context;
use crate::row::Batch;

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
    /// Serves the code's requests for byte ranges. Set only if the code opens its input files.
    pub(super) files: Option<&'w ReadWanted<'w>>,
    out: Vec<u8>,
    /// Length of the unfinished last line, in bytes; `None` for packed records.
    line: Option<usize>,
    given: u64,
    /// The task's name, and the counters and status last reported for it.
    task: String,
    told: (Counters, Option<String>),
}

pub(super) type ReadWanted<'r> = dyn Fn(Wanted) -> Result<Vec<u8>, Error> + 'r;

/// Receives the output of an attempt.
pub(crate) type Take<'t> = dyn FnMut(&[u8]) -> Result<(), Error> + 't;

fn check_running(context: &Context<'_>, halt: &AtomicBool) -> Result<(), Error> {
    let stops = context.stop.load(Ordering::Relaxed) || halt.load(Ordering::Relaxed);
    if stops { Err(Error::Interrupted) } else { Ok(()) }
}

impl<'w> Work<'w> {
    pub(crate) fn begin(
        runner: &'w dyn Runner,
        attempt: &Attempt<'w>,
        (context, halt, progress): (&'w Context<'w>, &'w AtomicBool, &'w dyn Fn(u64)),
        shape: &Shape,
    ) -> Result<Self, AttemptError> {
        check_running(context, halt)?;
        let session = runner.begin(attempt)?;
        let line = matches!(shape, Shape::Text(_)).then_some(0);
        let task = attempt.to_string();
        let (files, out, given, told) = Default::default();
        Ok(Self { session, context, halt, progress, files, out, line, given, task, told })
    }

    /// Runs before each call of the session. Fails if the job has stopped, waits while the session is paused, and
    /// serves a pending request for the bytes of a file.
    fn attend(&mut self) -> Result<(), Error> {
        check_running(self.context, self.halt)?;
        while self.session.pauses() {
            check_running(self.context, self.halt)?;
        }
        if let Some((wanted, read)) = self.session.wanted().zip(self.files) {
            self.session.supply(&read(wanted)?);
        }
        Ok(())
    }

    /// Reports the counters and the status if they have changed.
    fn tell(&mut self) {
        let Some((counters, status)) = self.session.so_far() else { return };
        if *counters != self.told.0 || status != self.told.1.as_deref() {
            self.context.observer.so_far(&self.task, counters, status);
            self.told = (counters.clone(), status.map(Into::into));
        }
    }

    fn hand_on(&mut self, least: usize, take: &mut Take<'_>) -> Result<(), AttemptError> {
        if self.out.len() >= least {
            if let Some(line) = &mut self.line {
                *line = match memchr::memrchr(b'\n', &self.out) {
                    Some(last) => self.out.len() - last - 1,
                    None => *line + self.out.len(),
                };
            }

            if self.line > Some(LONGEST_LINE) {
                let what = format!("it wrote a line of more than {} MiB", LONGEST_LINE >> 20);
                return Err(AttemptError::Code(Failed { what, words: Vec::new() }));
            }

            take(&self.out)?;
            self.out.clear();
        }
        Ok(())
    }

    /// Sends input to the code.
    pub(crate) fn give(&mut self, mut bytes: &[u8], take: &mut Take<'_>) -> Result<(), AttemptError> {
        while !bytes.is_empty() {
            self.attend()?;
            let n = self.session.exchange(bytes, &mut self.out).map_err(AttemptError::Code)?;
            self.given += n as u64;
            bytes = &bytes[n..];
            self.tell();
            (self.progress)(self.given);
            self.hand_on(BLOCK, take)?;
        }
        Ok(())
    }

    /// Offers a batch to the session without encoding it. See [`Session::take_batch`].
    pub(crate) fn give_batch(&mut self, batch: &Batch, take: &mut Take<'_>) -> Result<bool, AttemptError> {
        self.attend()?;
        let is_taken = self.session.take_batch(batch, &mut self.out)?;
        self.hand_on(BLOCK, take).map(|()| is_taken)
    }

    /// Waits for the code to end, after all input was sent. Then passes the files that it left to `files`.
    pub(crate) fn finish(&mut self, take: &mut Take<'_>, files: &mut TakeFile<'_>) -> Result<Counters, AttemptError> {
        loop {
            self.attend()?;
            let ended = self.session.finish(&mut self.out).map_err(AttemptError::Code)?;
            match &ended {
                // Report the final counters now, because the session no longer returns them.
                Some(counters) => self.context.observer.so_far(&self.task, counters, None),
                None => self.tell(),
            }

            self.hand_on(if ended.is_some() { 1 } else { BLOCK }, take)?;
            if let Some(counters) = ended {
                self.session.files(files)?;
                return Ok(counters);
            }
        }
    }

    /// See [`Session::next_input`].
    pub(crate) fn next_input(&mut self, name: &str, format: Format) {
        self.session.next_input(name, format);
    }

    /// See [`Session::has_enough`].
    pub(crate) fn has_enough(&self) -> bool {
        self.session.has_enough()
    }

    /// See [`Session::bad_records`].
    pub(crate) fn bad_records(&mut self) -> Vec<Bad> {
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

/// Retries a task until an attempt succeeds or `most` attempts have failed. `most` is `None` if the input can be read
/// only once, which rules out retries. `once` runs one attempt. On failure, it describes the position in the input in
/// its second argument, for the error message. `input` replays the attempt's input, so that it can be saved for
/// debugging.
pub(crate) fn until_done<'r, T>(
    runner: &'r dyn Runner,
    (mut attempt, most): (Attempt<'r>, Option<u32>),
    mut once: impl FnMut(&Attempt<'r>, &mut String) -> Result<T, AttemptError>,
    mut input: Option<impl FnMut(&mut dyn Write) -> Result<(), Error>>,
) -> Result<T, Error> {
    loop {
        let mut place = String::new();
        let failed = match once(&attempt, &mut place) {
            Ok(done) => return Ok(done),
            Err(AttemptError::Job(error)) => return Err(error),
            Err(AttemptError::Code(failed)) => failed,
        };
        let precaution = most.and_then(|_| runner.precaution(&attempt));
        attempt.id = attempt.id.wrapping_add(1);
        if let Some(precaution) = precaution {
            attempt.observer.note(&format!("{attempt} repeats its calls {precaution}: {}", failed.what));
            continue;
        }

        attempt.number += 1;
        let most = most.unwrap_or(1);
        if attempt.number < most {
            let what = &failed.what;
            let words = last_words(&failed.what, &failed.words);
            let number = attempt.number;
            attempt.observer.note(&format!("{attempt}: attempt {number} of {most} failed{place}: {what}{words}"));
            continue;
        }

        let again = input.as_mut().and_then(|input| runner.keep(&attempt, input));
        let Failed { what, words } = failed;
        let task = attempt.to_string();
        return Err(Error::Code(Box::new(CodeFailed { task, attempts: most, place, what, words, again })));
    }
}
