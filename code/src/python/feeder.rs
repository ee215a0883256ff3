//! Packs the input of a task into frames for the interpreter: lines, records or pairs in batches for a mapper.
//! `groups` packs those for a reducer.

use std::collections::VecDeque;

use gristmill_engine::app::Format;
use gristmill_engine::runner::{Attempt, BATCHES, Bad, Stage};
use gristmill_engine::steps::Pass;
use serde_json::json;

use super::groups::Groups;
use super::json::JsonRows;
use super::plan::{Read, Takes};
use super::probe::Probe;
use super::rows::{CsvRows, DatasetRows, Outlet, Router};

/// Bytes of lines or records in a frame.
pub(super) const BATCH: usize = 256 << 10;
/// Bytes that an interpreter turns into objects at a time, so that these stay in the processor's cache.
pub(super) const CACHED: usize = 16 << 10;
/// Longest record in bytes.
const LONGEST: usize = 256 << 20;
/// Error for a record that is too long.
const TOO_LONG: &str = "a record of its input exceeds 256 MiB";

/// The value of a record: how to read it, the original key if the record's key does not restore it, the number of
/// values, and the values.
pub(super) mod value {
    use super::super::marshal::Reader;

    const KEY: u8 = 1;
    const PICKLED: u8 = 2;
    /// Position of the side in the same byte, in bits.
    const SIDE: u8 = 2;

    /// Values of one key that were mapped together.
    pub(crate) struct Values<'v> {
        /// The original key, if the record's key does not restore it.
        pub(crate) key: Option<&'v [u8]>,
        /// Which source of a join they come from, below 64.
        pub(crate) side: usize,
        /// Whether the values are one pickled list.
        pub(crate) pickled: bool,
        /// Number of values.
        pub(crate) n: usize,
        /// The values in marshal's format.
        pub(crate) bytes: &'v [u8],
    }

    impl<'v> Values<'v> {
        pub(crate) fn write(&self, out: &mut Vec<u8>) {
            let key = if self.key.is_some() { KEY } else { 0 };
            out.push(key | (self.side as u8) << SIDE | if self.pickled { PICKLED } else { 0 });
            if let Some(key) = self.key {
                out.extend_from_slice(&(key.len() as u32).to_le_bytes());
                out.extend_from_slice(key);
            }
            out.extend_from_slice(&(self.n as u32).to_le_bytes());
            out.extend_from_slice(self.bytes);
        }

        pub(crate) fn read(bytes: &'v [u8]) -> Option<Self> {
            let mut reader = Reader(bytes);
            let how = reader.byte()?;
            let key = match how & KEY {
                0 => None,
                _ => {
                    let len = reader.len()?;
                    Some(reader.take(len)?)
                }
            };
            Some(Self {
                key,
                side: usize::from(how >> SIDE),
                pickled: how & PICKLED != 0,
                n: reader.len()?,
                bytes: reader.0,
            })
        }
    }
}

/// The job's settings for a task. Most are sent to the interpreter in the task's first frame.
#[derive(Clone, Copy)]
pub(super) struct Settings<'s> {
    pub(super) pass: Option<&'s Pass>,
    /// Whether the task reads the pairs of a dataset, and not records of the user's files.
    pub(super) reads_pairs: bool,
    /// Whether the job's output is rows, or the pairs of a dataset.
    pub(super) rows: bool,
    pub(super) pairs: bool,
    /// Path of the Dataset's plan; set for resident interpreters, which may still hold an earlier plan.
    pub(super) plan: Option<&'s str>,
    /// Maximum records that the task needs, with `--limit` or `take`.
    pub(super) room: Option<u64>,
    /// Whether it may offer pieces to helpers.
    pub(super) shares: bool,
    /// How a Dataset reads the task's input, and what its first function takes.
    pub(super) read: Option<&'s Read>,
    pub(super) takes: Takes,
    /// Whether only functions may skip records, and not the parsers.
    pub(super) is_strict: bool,
}

/// Packs the input of a task into frames.
pub(super) struct Feeder {
    kind: Kind,
    /// Input that does not fill a frame yet.
    batch: Vec<u8>,
    /// Has the finished frames.
    pub(super) router: Router,
    /// Bytes of input in each frame that the interpreter has not finished.
    pub(super) given: VecDeque<usize>,
    /// See [`Settings::is_strict`].
    pub(super) is_strict: bool,
}

enum Kind {
    Lines,
    Json(JsonRows),
    /// Length-prefixed records. Holds the offset of the first record in the batch that was not parsed yet.
    Records(usize),
    /// Length-prefixed blocks of CSV.
    Csv(CsvRows),
    /// Whole frames, with the rows of a Parquet file.
    Frames,
    Dataset(DatasetRows),
    Groups(Groups),
}

impl Feeder {
    /// Starts the input of an attempt, with a frame that describes the task.
    pub(super) fn new(attempt: &Attempt<'_>, settings: &Settings<'_>, probe: Option<Probe>, outlet: Outlet) -> Self {
        let Settings { pass, reads_pairs, rows, pairs, plan, room, shares, read, takes, is_strict } = *settings;
        let (read, skip) = (read.cloned().unwrap_or_default(), if is_strict { 0 } else { attempt.skip_bad_records });
        let is_raw = read.is_raw;
        let datasets = pass.map_or(0, |pass| pass.reads.len());
        let kind = match (attempt.stage, attempt.format) {
            (Stage::Reduce, _) => Kind::Groups(Groups::new(datasets.max(1))),
            _ if reads_pairs => Kind::Dataset(DatasetRows::new(probe)),
            (_, Format::Lines) => Kind::Lines,
            (_, Format::Json) => Kind::Json(JsonRows::new(skip, read.columns)),
            (_, Format::Csv(csv)) => Kind::Csv(CsvRows::new(csv, read, skip)),
            (_, BATCHES) => Kind::Frames,
            _ => Kind::Records(0),
        };
        let name = attempt.split.map_or("", |split| split.name);
        let task = json!({
            "parsed": parsed(attempt.format), "shares": shares, "rows": rows, "skip": attempt.skip_bad_records,
            "name": name, "parts": attempt.reduces, "map_only": attempt.reduces == 0,
            "stage": attempt.stage.to_string(), "task": attempt.task, "attempt": attempt.id, "pass": pass,
            "pairs": pairs, "plan": plan, "room": room, "reads_file": attempt.stage == Stage::Map && !reads_pairs,
            "is_raw": is_raw, "maps": attempt.maps, "bytes": attempt.split.map_or(0, |split| split.len), "job": attempt.job,
        });
        let mut feeder =
            Self { kind, batch: Vec::new(), router: Router::new(takes, outlet), given: VecDeque::new(), is_strict };
        frame(b'T', &[task.to_string().as_bytes()], &mut feeder.router.frames);
        feeder
    }

    /// The input of a task that consists of these frames.
    pub(super) fn of_frames(frames: &[u8]) -> Self {
        let mut router = Router::new(Takes::Rows, Outlet::default());
        router.frames = frames.into();
        Self { kind: Kind::Frames, batch: Vec::new(), router, given: VecDeque::new(), is_strict: false }
    }

    /// Ends a file, and names the next. The interpreter refuses one whose format is another than that of the first.
    pub(super) fn next_input(&mut self, name: &str, format: Format, out: &mut Vec<u8>) -> Result<(), String> {
        match &mut self.kind {
            Kind::Csv(rows) => rows.next_input(),
            Kind::Records(at) => *at = 0,
            _ => {}
        }
        self.give(0, self.batch.len(), out)?;
        self.batch.clear();
        frame(b'I', &[json!({"name": name, "parsed": parsed(format)}).to_string().as_bytes()], &mut self.router.frames);
        Ok(())
    }

    /// Adds input, and returns how many bytes were taken. What needs no interpreter is appended to `out`.
    ///
    /// # Errors
    /// Fails if a record is too long or invalid.
    pub(super) fn push(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, String> {
        match &mut self.kind {
            Kind::Groups(groups) => {
                return groups.push(bytes, &mut self.router.frames).map(|()| bytes.len()).ok_or_else(|| DAMAGED.into());
            }
            Kind::Dataset(rows) => return rows.push(bytes, &mut self.router, out),
            Kind::Frames => {
                self.router.frames.extend_from_slice(bytes);
                return Ok(bytes.len());
            }
            Kind::Lines | Kind::Json(_) | Kind::Records(_) | Kind::Csv(_) => {}
        }
        self.batch.extend_from_slice(bytes);
        let mut from = 0;
        while let Some(whole) = self.complete_batch(from) {
            self.give(from, from + whole, out)?;
            from += whole;
        }
        self.batch.drain(..from);
        if self.batch.len() > LONGEST { Err(TOO_LONG.into()) } else { Ok(bytes.len()) }
    }

    /// Length of the next batch after `from`, if it is complete. A batch ends with the first record that ends at or
    /// after the batch's size, however the input arrives. So each attempt maps the same batches.
    fn complete_batch(&mut self, from: usize) -> Option<usize> {
        let rest = &self.batch[from..];
        match &mut self.kind {
            Kind::Lines | Kind::Json(_) => Some(BATCH + memchr::memchr(b'\n', rest.get(BATCH - 1..)?)?),
            Kind::Records(at) => {
                // The offset of the next record is known from the last call.
                while *at < BATCH {
                    *at += 4 + u32::from_le_bytes(*rest.get(*at..)?.first_chunk()?) as usize;
                }
                let whole = (*at <= rest.len()).then_some(*at)?;
                *at = 0;
                Some(whole)
            }
            Kind::Csv(_) => {
                Some(4 + u32::from_le_bytes(*rest.first_chunk()?) as usize).filter(|len| *len <= rest.len())
            }
            Kind::Dataset(_) | Kind::Groups(_) | Kind::Frames => None,
        }
    }

    /// Adds a frame with a range of the batch.
    fn give(&mut self, from: usize, to: usize, out: &mut Vec<u8>) -> Result<(), String> {
        if from < to {
            match &mut self.kind {
                Kind::Csv(rows) => rows.push(&self.batch[from + 4..to], &mut self.router, out)?,
                Kind::Json(rows) => rows.push(&self.batch[from..to], &mut self.router, out)?,
                Kind::Lines => frame(b'L', &[&self.batch[from..to]], &mut self.router.frames),
                _ => frame(b'R', &[&self.batch[from..to]], &mut self.router.frames),
            }
            self.given.push_back(to - from);
        }
        Ok(())
    }

    /// Adds frames with the rest of the input, and the end.
    ///
    /// # Errors
    /// Fails if a dataset ends within a record.
    pub(super) fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        match &mut self.kind {
            Kind::Groups(groups) => groups.finish(&mut self.router.frames),
            Kind::Dataset(rows) => rows.finish(&mut self.router, out)?,
            Kind::Lines | Kind::Json(_) | Kind::Records(_) => self.give(0, self.batch.len(), out)?,
            Kind::Csv(_) | Kind::Frames => {}
        }
        self.end();
        Ok(())
    }

    /// Appends the frame that ends the task. Buffered input is not sent.
    pub(super) fn end(&mut self) {
        frame(b'F', &[], &mut self.router.frames);
    }

    /// Takes the records that could not be parsed.
    pub(super) fn bad_records(&mut self) -> Vec<Bad> {
        match &mut self.kind {
            Kind::Json(rows) => std::mem::take(&mut rows.bad),
            Kind::Csv(rows) => std::mem::take(&mut rows.bad),
            _ => Vec::new(),
        }
    }

    /// A note for the user about the whole input.
    pub(super) fn note(&self) -> Option<String> {
        match &self.kind {
            Kind::Csv(rows) => rows.note.map(Into::into),
            Kind::Groups(groups) => groups.types.note(),
            Kind::Dataset(rows) => {
                rows.probe.as_ref().map_or(self.router.note.map(Into::into), |probe| probe.types.note())
            }
            Kind::Lines | Kind::Json(_) | Kind::Records(_) | Kind::Frames => None,
        }
    }
}

/// How an interpreter names the format of records that this program has parsed.
fn parsed(format: Format) -> &'static str {
    match format {
        Format::Csv(_) => "csv",
        Format::Json => "json",
        BATCHES => "parquet",
        _ => "",
    }
}

/// Error for invalid records. Only this program writes them, so they were damaged.
pub(super) const DAMAGED: &str = "the stored copy of its input is damaged";

/// Appends a frame.
pub(super) fn frame(kind: u8, payload: &[&[u8]], out: &mut Vec<u8>) {
    let len: usize = payload.iter().map(|part| part.len()).sum();
    out.extend_from_slice(&(len as u32).to_le_bytes());
    out.push(kind);
    payload.iter().for_each(|part| out.extend_from_slice(part));
}

/// Longest frame that is accepted from an interpreter, in bytes.
const LONGEST_FRAME: usize = 1 << 30;

/// A frame from an interpreter.
pub(super) struct Frame<'f> {
    pub(super) kind: u8,
    pub(super) payload: &'f [u8],
    /// Length of the whole frame in bytes.
    pub(super) len: usize,
}

/// The first frame; `Ok(None)` if it is incomplete.
pub(super) fn first(bytes: &[u8]) -> Result<Option<Frame<'_>>, &'static str> {
    let Some(([a, b, c, d, kind], rest)) = bytes.split_first_chunk() else { return Ok(None) };
    let len = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
    if len > LONGEST_FRAME {
        return Err("it returned more than 1 GiB in one piece");
    }
    Ok(rest.get(..len).map(|payload| Frame { kind: *kind, payload, len: 5 + len }))
}
