//! Packs the input of a task into frames for the interpreter: lines, records or pairs in batches for a mapper.
//! `groups` packs those for a reducer.

use std::collections::VecDeque;

use gristmill_engine::app::Format;
use gristmill_engine::format::records;
use gristmill_engine::runner::{Attempt, BATCHES, Bad, Stage};
use gristmill_engine::steps::Pass;
use serde_json::json;

use super::groups::Groups;
use super::json::JsonRows;
use super::marshal::{begin, mark};
use super::pairs;
use super::probe::Probe;
use super::rows::CsvRows;

/// Bytes of lines or records in a frame.
const BATCH: usize = 256 << 10;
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
}

/// Packs the input of a task into frames.
pub(super) struct Feeder {
    kind: Kind,
    /// Input that does not fill a frame yet.
    batch: Vec<u8>,
    /// Finished frames.
    pub(super) frames: Vec<u8>,
    /// Bytes of input in each frame that the interpreter has not finished.
    pub(super) given: VecDeque<usize>,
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
    /// The pairs of a dataset. Holds the number of pairs in the batch, and the lookup of a broadcast join.
    Pairs(records::Reader, usize, Option<Probe>),
    Groups(Groups),
}

impl Feeder {
    /// Starts the input of an attempt, with a frame that describes the task.
    pub(super) fn new(attempt: &Attempt<'_>, settings: &Settings<'_>, probe: Option<Probe>) -> Self {
        let Settings { pass, reads_pairs, rows, pairs, plan, room, shares } = *settings;
        let datasets = pass.map_or(0, |pass| pass.reads.len());
        let kind = match (attempt.stage, attempt.format) {
            (Stage::Reduce, _) => Kind::Groups(Groups::new(datasets.max(1))),
            _ if reads_pairs => Kind::Pairs(records::Reader::default(), 0, probe),
            (_, Format::Lines) => Kind::Lines,
            (_, Format::Json) => Kind::Json(JsonRows::new(attempt.skip_bad_records)),
            (_, Format::Csv(csv)) => Kind::Csv(CsvRows::new(csv)),
            (_, BATCHES) => Kind::Frames,
            _ => Kind::Records(0),
        };
        let name = attempt.split.map_or("", |split| split.name);
        let task = json!({
            "parsed": parsed(attempt.format), "shares": shares, "rows": rows, "skip": attempt.skip_bad_records,
            "name": name, "parts": attempt.reduces, "map_only": attempt.reduces == 0,
            "stage": attempt.stage.to_string(), "task": attempt.task, "attempt": attempt.id, "pass": pass,
            "pairs": pairs, "plan": plan, "room": room, "reads_file": attempt.stage == Stage::Map && !reads_pairs,
        });
        let mut feeder = Self { kind, batch: Vec::new(), frames: Vec::new(), given: VecDeque::new() };
        frame(b'T', &[task.to_string().as_bytes()], &mut feeder.frames);
        feeder
    }

    /// The input of a task that consists of these frames.
    pub(super) fn of_frames(frames: &[u8]) -> Self {
        Self { kind: Kind::Frames, batch: Vec::new(), frames: frames.into(), given: VecDeque::new() }
    }

    /// Ends a file, and names the next. The interpreter refuses one whose format is another than that of the first.
    pub(super) fn next_input(&mut self, name: &str, format: Format) {
        match &mut self.kind {
            Kind::Csv(rows) => rows.next_input(),
            Kind::Records(at) => *at = 0,
            _ => {}
        }
        self.give(0, self.batch.len());
        self.batch.clear();
        frame(b'I', &[json!({"name": name, "parsed": parsed(format)}).to_string().as_bytes()], &mut self.frames);
    }

    /// Adds input. Returns how many bytes were taken: a join stops after a batch, because a pair may have many matches.
    ///
    /// # Errors
    /// Fails if a record is too long or invalid.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Result<usize, &'static str> {
        match &mut self.kind {
            Kind::Groups(groups) => return groups.push(bytes, &mut self.frames).map(|()| bytes.len()).ok_or(DAMAGED),
            Kind::Pairs(reader, n, probe) => {
                let (mut taken, mut prepared, before) = (0, 0, self.frames.len());
                while taken < bytes.len() && self.frames.len() < before + BATCH {
                    if let Some(probe) = probe.as_mut().filter(|_| taken >= prepared) {
                        prepared += probe.look_ahead(&bytes[taken..]);
                    }
                    let block = if probe.is_some() { records::first(&bytes[taken..]) } else { bytes };
                    let add = |record: &[u8]| {
                        let (key, value) = pairs::split(record)?;
                        match probe {
                            Some(probe) => *n += usize::from(probe.join(key, value, &mut self.batch)),
                            None => {
                                self.batch.extend_from_slice(record);
                                *n += 1;
                            }
                        }
                        if self.batch.len() >= CACHED {
                            give_pairs(n, probe.is_some(), &mut self.batch, &mut self.frames);
                        }
                        Some(())
                    };
                    reader.push(block, add).ok_or(DAMAGED)?;
                    taken += block.len();
                }
                return Ok(taken);
            }
            Kind::Frames => {
                self.frames.extend_from_slice(bytes);
                return Ok(bytes.len());
            }
            Kind::Lines | Kind::Json(_) | Kind::Records(_) | Kind::Csv(_) => {}
        }
        self.batch.extend_from_slice(bytes);
        let mut from = 0;
        while let Some(whole) = self.complete_batch(from) {
            self.give(from, from + whole);
            from += whole;
        }
        self.batch.drain(..from);
        if self.batch.len() > LONGEST { Err(TOO_LONG) } else { Ok(bytes.len()) }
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
            Kind::Pairs(..) | Kind::Groups(_) | Kind::Frames => None,
        }
    }

    /// Adds a frame with a range of the batch.
    fn give(&mut self, from: usize, to: usize) {
        if from < to {
            match &mut self.kind {
                Kind::Csv(rows) => rows.push(&self.batch[from + 4..to], &mut self.frames),
                Kind::Json(rows) => rows.push(&self.batch[from..to], &mut self.frames),
                Kind::Lines => frame(b'L', &[&self.batch[from..to]], &mut self.frames),
                _ => frame(b'R', &[&self.batch[from..to]], &mut self.frames),
            }
            self.given.push_back(to - from);
        }
    }

    /// Adds frames with the rest of the input, and the end.
    ///
    /// # Errors
    /// Fails if a dataset ends within a record.
    pub(super) fn finish(&mut self) -> Result<(), &'static str> {
        match &mut self.kind {
            Kind::Groups(groups) => groups.finish(&mut self.frames),
            Kind::Pairs(reader, ..) if !reader.is_complete() => return Err(DAMAGED),
            Kind::Pairs(_, n, probe) => give_pairs(n, probe.is_some(), &mut self.batch, &mut self.frames),
            Kind::Lines | Kind::Json(_) | Kind::Records(_) => self.give(0, self.batch.len()),
            Kind::Csv(_) | Kind::Frames => {}
        }
        self.end();
        Ok(())
    }

    /// Appends the frame that ends the task. Buffered input is not sent.
    pub(super) fn end(&mut self) {
        frame(b'F', &[], &mut self.frames);
    }

    /// Takes the records that could not be parsed.
    pub(super) fn bad_records(&mut self) -> Vec<Bad> {
        if let Kind::Json(rows) = &mut self.kind { std::mem::take(&mut rows.bad) } else { Vec::new() }
    }

    /// A note for the user about the whole input.
    pub(super) fn note(&self) -> Option<String> {
        match &self.kind {
            Kind::Csv(rows) => rows.note.map(Into::into),
            Kind::Groups(groups) => groups.types.note(),
            Kind::Pairs(.., probe) => probe.as_ref()?.types.note(),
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

/// Moves a batch of `n` pairs into a frame.
fn give_pairs(n: &mut usize, has_matches: bool, batch: &mut Vec<u8>, frames: &mut Vec<u8>) {
    let (mut head, (kind, items)) = (Vec::new(), if has_matches { (b'J', 3) } else { (b'M', 2) });
    begin(mark::LIST, items * std::mem::take(n), &mut head);
    frame(kind, &[&head, batch], frames);
    batch.clear();
}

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
