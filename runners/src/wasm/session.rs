//! Runs a task in an instance of an app: passes it batches of records or pairs, and collects the pairs or lines that it
//! returns. This module also combines mapped pairs, and prefixes each with the number of its part.

use gristmill_engine::app::Format;
use gristmill_engine::job::Observer;
use gristmill_engine::runner::packed::{self, Records, pack};
use gristmill_engine::runner::{Attempt, Counters, Failed, Session, Stage};
use wasmtime::component::{Instance, TypedFunc};
use wasmtime::{Store, Trap};

use super::component::{App, HostState, one_line};
use gristmill_engine::sizes::Size;

/// Bytes of records that are mapped at a time.
const BATCH: usize = 1 << 20;
/// Bytes of pairs that are combined at a time.
const COMBINED: usize = 8 << 20;
/// Bytes of pairs that are reduced at a time.
const REDUCED: usize = 1 << 20;

/// The result of an app's function: bytes, or an error message.
type Returned = Result<Vec<u8>, String>;
type BeginFunction<'f> = TypedFunc<(&'f str, &'f str, &'f str), (Result<(), String>,)>;
type MapFunction<'f> = TypedFunc<(&'f [u8],), (Returned,)>;
type ReduceFunction<'f> = TypedFunc<(&'f [u8], bool), (Returned,)>;

/// A running task.
pub(super) struct Task<'t> {
    app: &'t App,
    store: Store<HostState>,
    instance: Instance,
    stage: Stage,
    lines: bool,
    name: String,
    observer: &'t dyn Observer,
    /// Number of parts in the job.
    parts: u32,
    /// Records that do not fill a batch yet.
    batch: Vec<u8>,
    /// Pairs that wait to be combined.
    pairs: Vec<u8>,
    records: Records,
    /// The last key in the reducer's batch, and the offset of that key's first pair.
    last_key: Vec<u8>,
    last_key_start: usize,
    taken: u64,
    done: u64,
}

impl<'t> Task<'t> {
    pub(super) fn begin(app: &'t App, attempt: &Attempt<'t>) -> Result<Self, Failed> {
        let mut store = app.store();
        store.set_epoch_deadline(app.ticks());
        let instance = app.instance.instantiate(&mut store);
        let instance = match instance {
            Ok(instance) => instance,
            Err(e) => return Err(failure(app, &store, &e, "its instance")),
        };
        let lines = attempt.format == Format::Lines;
        let mut task = Self {
            app,
            store,
            instance,
            stage: attempt.stage,
            lines,
            name: attempt.to_string(),
            observer: if attempt.number == 0 { attempt.observer } else { &() },
            parts: attempt.reduces,
            batch: Vec::new(),
            pairs: Vec::new(),
            records: Records::default(),
            last_key: Vec::new(),
            last_key_start: 0,
            taken: 0,
            done: 0,
        };

        let stage = attempt.stage.to_string();
        let input = attempt.split.map_or("", |split| split.name);
        let records = if lines { "lines" } else { "framed" };
        let begin: wasmtime::Result<BeginFunction<'_>> = task.instance.get_typed_func(&mut task.store, "begin");
        if let Ok(begin) = begin {
            let (returned,) = task.call("begin", |store| begin.call(store, (&stage, input, records)))?;
            returned.map_err(|what| failed(format!("begin failed: {}", one_line(&what))))?;
        } else {
            task.reject_if_exported("begin")?;
        }
        Ok(task)
    }

    /// Fails if the optional function `name` is exported. Called after a typed lookup has failed, so that a wrong
    /// signature is reported instead of being treated as a missing function.
    fn reject_if_exported(&mut self, name: &str) -> Result<(), Failed> {
        match self.instance.get_func(&mut self.store, name) {
            None => Ok(()),
            Some(_) => Err(failed(format!("the signature of its function {name} differs from docs/guides/wasm.md"))),
        }
    }

    /// Calls a function with its time limit, and logs its messages.
    fn call<T>(
        &mut self,
        name: &str,
        f: impl FnOnce(&mut Store<HostState>) -> wasmtime::Result<T>,
    ) -> Result<T, Failed> {
        self.store.set_epoch_deadline(self.app.ticks());
        let result = f(&mut self.store);

        let logged = std::mem::take(&mut self.store.data_mut().lines);
        for line in logged {
            self.observer.log(&self.name, &line);
        }
        result.map_err(|e| failure(self.app, &self.store, &e, name))
    }

    /// Calls a function that takes and returns bytes.
    fn call_with_bytes(&mut self, name: &str, bytes: &[u8]) -> Result<Vec<u8>, Failed> {
        let function: MapFunction<'_> = match self.instance.get_typed_func(&mut self.store, name) {
            Ok(function) => function,
            Err(_) => {
                self.reject_if_exported(name)?;
                return Err(failed(format!("it has no function {name}")));
            }
        };
        let (returned,) = self.call(name, |store| function.call(store, (bytes,)))?;
        returned.map_err(|what| failed(format!("{name} failed: {}", one_line(&what))))
    }

    /// The offset in `input` at which the current batch ends, or `None` if `input` does not fill the batch. A batch
    /// ends with the first record that brings it to `BATCH` bytes, regardless of how the input is chunked.
    fn batch_end(&self, input: &[u8]) -> Option<usize> {
        if !self.lines {
            // Framed records arrive whole, one at a time.
            let fills_batch = self.batch.len() + input.len() >= BATCH;
            return if fills_batch { Some(input.len()) } else { None };
        }
        let from = (BATCH - 1).saturating_sub(self.batch.len());
        let newline = memchr::memchr(b'\n', input.get(from..)?)?;
        Some(from + newline + 1)
    }

    fn map(&mut self, records: &[u8], out: &mut Vec<u8>) -> Result<(), Failed> {
        let pairs = self.call_with_bytes("map", records)?;
        self.done += records.len() as u64;
        self.mapped(pairs, out)
    }

    /// Collects mapped pairs to be combined, or passes them on.
    fn mapped(&mut self, pairs: Vec<u8>, out: &mut Vec<u8>) -> Result<(), Failed> {
        if self.parts == 0 || !self.app.has_combine {
            return self.emit(pairs, out);
        }
        self.pairs.extend_from_slice(&pairs);
        if self.pairs.len() > COMBINED { self.combine(out) } else { Ok(()) }
    }

    /// Combines the pending pairs.
    fn combine(&mut self, out: &mut Vec<u8>) -> Result<(), Failed> {
        let pairs = std::mem::take(&mut self.pairs);
        let mut entries = Vec::new();
        each_pair(&pairs, |key, value| entries.push((key, value)))?;

        // The sort is stable: values of a key stay in their order.
        entries.sort_by_key(|(key, _)| *key);
        let mut sorted = Vec::with_capacity(pairs.len());
        for (key, value) in &entries {
            pack(key, value, &mut sorted);
        }

        let combined = self.call_with_bytes("combine", &sorted)?;
        self.emit(combined, out)
    }

    /// Appends pairs to the task's output, each prefixed with the number of its part. In a map-only job, appends them
    /// as lines.
    fn emit(&self, pairs: Vec<u8>, out: &mut Vec<u8>) -> Result<(), Failed> {
        match self.parts {
            0 => return each_pair(&pairs, |key, value| line(key, value, out)),
            // With a single part, the part number is empty, so the pairs need only be validated.
            1 if out.is_empty() => {
                each_pair(&pairs, |_, _| ())?;
                *out = pairs;
                return Ok(());
            }
            _ => {}
        }

        let mut numbered = Vec::new();
        each_pair(&pairs, |key, value| {
            numbered.clear();
            let part = packed::part_of(key, self.parts);
            packed::number(part, self.parts, &mut numbered);
            numbered.extend_from_slice(key);
            pack(&numbered, value, out);
        })
    }

    /// Reduces the current batch. `key_continues` says whether pairs of its last key will follow.
    fn reduce(&mut self, key_continues: bool, out: &mut Vec<u8>) -> Result<(), Failed> {
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() {
            return Ok(());
        }
        if !self.app.has_reduce {
            return each_pair(&batch, |key, value| line(key, value, out));
        }

        let function: ReduceFunction<'_> = match self.instance.get_typed_func(&mut self.store, "reduce") {
            Ok(function) => function,
            Err(_) => {
                self.reject_if_exported("reduce")?;
                return Err(failed("it has no function reduce".into()));
            }
        };
        let returned = self.call("reduce", |store| function.call(store, (&batch[..], key_continues)));
        let location = || format!(", at or before key '{}'", key_text(&self.last_key));
        let (returned,) = returned.map_err(|failed| Failed { what: failed.what + location(), ..failed })?;
        let lines = returned.map_err(|what| failed(format!("reduce failed: {}{}", one_line(&what), location())))?;
        out.extend_from_slice(&lines);
        Ok(())
    }

    /// Adds whole pairs to the batch to be reduced.
    fn add(&mut self, pairs: &[u8], out: &mut Vec<u8>) -> Result<(), Failed> {
        let last = std::mem::take(&mut self.last_key);
        let mut result = Ok(());

        // `copied` is the offset of the first pair not yet copied to the batch, `offset` is the offset of the current
        // pair, and `previous_key` is the previous pair's key.
        let mut copied = 0;
        let mut offset = 0;
        let mut previous_key = &last[..];
        packed::each(pairs, |key, value| {
            if result.is_err() {
                return;
            }

            let pending_bytes = self.batch.len() + offset - copied;
            let is_same_key = key == previous_key && pending_bytes > 0;
            if pending_bytes > REDUCED {
                self.batch.extend_from_slice(&pairs[copied..offset]);
                copied = offset;
                self.last_key = previous_key.into();
                result = self.reduce_full_batch(is_same_key, out);
            }

            if !is_same_key {
                self.last_key_start = self.batch.len() + offset - copied;
                previous_key = key;
            }
            offset += packed::HEAD + key.len() + value.len();
        });

        self.batch.extend_from_slice(&pairs[copied..]);
        self.last_key = previous_key.into();
        result
    }

    /// Reduces a full batch. If `key_continues`, the pairs of the last key are held back for the next batch, unless
    /// they fill the whole batch.
    fn reduce_full_batch(&mut self, key_continues: bool, out: &mut Vec<u8>) -> Result<(), Failed> {
        let rest = if key_continues { self.batch.split_off(self.last_key_start) } else { Vec::new() };
        let is_key_split = self.batch.is_empty();
        if is_key_split {
            self.batch = rest;
            self.reduce(is_key_split, out)?;
        } else {
            self.reduce(is_key_split, out)?;
            self.batch = rest;
        }

        self.last_key_start = 0;
        Ok(())
    }
}

impl Session for Task<'_> {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        if self.stage == Stage::Reduce {
            self.taken += input.len() as u64;
            let mut records = std::mem::take(&mut self.records);
            let result = records.push(input, |pairs| self.add(pairs, out));
            self.records = records;
            result?;
            return Ok(input.len());
        }

        // Take at most one batch, so that the caller can pass on output and check whether the job was stopped.
        let end = self.batch_end(input);
        let n = end.unwrap_or(input.len());
        self.taken += n as u64;
        if end.is_some() && self.batch.is_empty() {
            self.map(&input[..n], out)?;
            return Ok(n);
        }

        self.batch.extend_from_slice(&input[..n]);
        if end.is_some() {
            let mut batch = std::mem::take(&mut self.batch);
            self.map(&batch, out)?;
            batch.clear();
            self.batch = batch;
        } else if self.batch.len() > packed::MAX_INPUT_RECORD {
            return Err(failed(format!("a record of its input exceeds {} MiB", packed::MAX_INPUT_RECORD >> 20)));
        }
        Ok(n)
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        if self.stage == Stage::Reduce {
            let key_continues = false;
            self.reduce(key_continues, out)?;
        } else if !self.batch.is_empty() {
            let batch = std::mem::take(&mut self.batch);
            self.map(&batch, out)?;
        }

        match self.instance.get_typed_func::<(), (Returned,)>(&mut self.store, "finish") {
            Ok(finish) => {
                let (returned,) = self.call("finish", |store| finish.call(store, ()))?;
                let output = returned.map_err(|what| failed(format!("finish failed: {}", one_line(&what))))?;
                match self.stage {
                    Stage::Reduce => out.extend_from_slice(&output),
                    _ => self.mapped(output, out)?,
                }
            }
            Err(_) => self.reject_if_exported("finish")?,
        }

        if !self.pairs.is_empty() {
            self.combine(out)?;
        }

        let counters = std::mem::take(&mut self.store.data_mut().counters);
        Ok(Some(counters))
    }

    fn so_far(&self) -> Option<(&Counters, Option<&str>)> {
        let state = self.store.data();
        Some((&state.counters, state.status.as_deref()))
    }

    fn unread(&self) -> u64 {
        self.taken - self.done.min(self.taken)
    }
}

/// Calls `f` with each pair that an app returned.
fn each_pair<'p>(pairs: &'p [u8], f: impl FnMut(&'p [u8], &'p [u8])) -> Result<(), Failed> {
    match packed::each(pairs, f) {
        [] => Ok(()),
        rest => Err(failed(format!(
            "its result is invalid from byte {} on: expected a pair of key and value",
            pairs.len() - rest.len()
        ))),
    }
}

/// A line of the output.
fn line(key: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(key);
    out.push(b'\t');
    out.extend_from_slice(value);
    out.push(b'\n');
}

fn key_text(key: &[u8]) -> String {
    const MAX_SHOWN_BYTES: usize = 60;
    let shown = &key[..key.len().min(MAX_SHOWN_BYTES)];
    shown.escape_ascii().to_string()
}

fn failed(what: String) -> Failed {
    Failed { what: what.into(), words: Vec::new() }
}

/// Builds the error for a call that trapped, timed out or failed in the host.
fn failure(app: &App, store: &Store<HostState>, e: &wasmtime::Error, name: &str) -> Failed {
    let state = store.data();
    let limit = Size(app.limits.memory);
    let what = match (e.downcast_ref::<Trap>(), state.denied) {
        (Some(Trap::Interrupt), _) => {
            format!("{name} took more than {} s, the limit of a call (--timeout)", app.limits.time.as_secs())
        }
        (trap, Some(wanted)) => {
            let trap = trap.map_or(String::new(), |trap| format!(", and trapped: {trap}"));
            format!("{name} needed {} of memory; the limit is {limit} (--task-memory){trap}", Size(wanted as u64))
        }
        (Some(Trap::HostcallFuelExhausted), None) => {
            format!("{name} passed too much data; a call may return at most 128 MiB")
        }
        (Some(trap), None) => format!("{name} trapped: {trap}"),
        (None, None) => format!("{name}: {}", one_line(&format!("{e:#}"))),
    };

    let status = state.status.as_ref().map_or(String::new(), |status| format!(" (its last status: {status})"));
    Failed { what: (what + &status).into(), words: Vec::new() }
}
