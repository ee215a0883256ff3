//! Packs the input of a task into frames for the interpreter. A mapper gets batches of lines, records or pairs.
//! `groups` builds the frames for a reducer.

use std::collections::VecDeque;
use std::sync::Arc;

use gristmill_engine::app::Format;
use gristmill_engine::error::Message;
use gristmill_engine::order::{SortedPart, Step, Ties};
use gristmill_engine::row::Batch;
use gristmill_engine::runner::packed::MAX_INPUT_RECORD;
use gristmill_engine::runner::{Attempt, BATCHES, BadRecord, Session as _, Stage};
use gristmill_engine::scratch::Scratch;
use gristmill_engine::stats::heavy::Heaviest;
use gristmill_engine::totals::Results;
use serde_json::json;

use super::csv::CsvRows;
use super::dataset::DatasetRows;
use super::description::{Description, Settings, parsed_format_name};
use super::groups::Groups;
use super::join::Joiner;
use super::json::JsonRows;
use super::partition::Partition;
use super::probe::Probe;
use super::router::Router;
use super::text::TextRecords;
use crate::python::codec::pairs::DAMAGED;
use crate::python::frame::{self, BATCH, Down};
use crate::python::output::outlet::Outlet;
use crate::python::plan::Takes;

/// Error for a record that is too long.
const TOO_LONG: &str = "a record of its input exceeds 256 MiB; open_files of a Dataset reads files of any size";

/// The join state of a task whose step is a join.
pub(crate) enum Joining {
    /// The lookups for a join of pairs.
    Pairs(Probe),
    ByName(Box<Joiner>),
}

/// Packs the input of a task into frames.
pub(crate) struct Feeder {
    kind: Kind,
    /// Input that does not fill a frame yet.
    batch: Vec<u8>,
    /// Checks the records of `Kind::Lines` and `Kind::Records`.
    texts: TextRecords,
    /// Holds the finished frames.
    pub(crate) router: Router,
    /// For each frame that the interpreter has not finished yet, the number of input bytes that it covers.
    pub(crate) frame_input_lens: VecDeque<usize>,
    /// See [`Settings::is_strict`].
    pub(crate) is_strict: bool,
}

enum Kind {
    Lines,
    Json(JsonRows),
    /// Length-prefixed records. The number is the offset in `batch` of the first record that has not been scanned yet.
    Records(usize),
    /// Length-prefixed blocks of CSV.
    Csv(Box<CsvRows>),
    /// Whole frames, with the rows of a Parquet file.
    Frames,
    Dataset(Box<DatasetRows>),
    Groups(Groups),
    Join(Box<Joiner>),
    /// A part of a sort, and the reader of its result.
    Sort(Box<SortedPart>, Box<DatasetRows>),
}

impl Feeder {
    /// Starts the input of an attempt, with a frame that describes the task.
    pub(crate) fn new(
        attempt: &Attempt<'_>,
        settings: &Settings<'_>,
        joining: Option<Joining>,
        outlet: Outlet,
    ) -> Self {
        let Settings { pass, reads_pairs, read, takes, is_strict, .. } = *settings;
        let read = read.cloned().unwrap_or_default();
        let skip = if is_strict { 0 } else { attempt.skip_bad_records };
        let is_binary = read.is_raw || matches!(attempt.format, Format::Fixed(_));
        let datasets = pass.map_or(0, |pass| pass.reads.len());
        let kind = match (joining, attempt.format) {
            (Some(Joining::ByName(joiner)), _) => Kind::Join(joiner),
            _ if attempt.stage == Stage::Reduce => Kind::Groups(Groups::new(datasets.max(1))),
            (Some(Joining::Pairs(probe)), _) => Kind::Dataset(Box::new(DatasetRows::new(Some(probe)))),
            _ if reads_pairs => Kind::Dataset(Box::new(DatasetRows::new(None))),
            (_, Format::Lines) => Kind::Lines,
            (_, Format::Json) => Kind::Json(JsonRows::new(skip, read.columns)),
            (_, Format::Csv(csv)) => Kind::Csv(Box::new(CsvRows::new(csv, read, skip))),
            (_, BATCHES) => Kind::Frames,
            _ => Kind::Records(0),
        };

        let description = Description::new(attempt, settings).to_json();
        let mut feeder = Self {
            kind,
            batch: Vec::new(),
            texts: TextRecords::new(skip, is_binary),
            router: Router::new(takes, outlet),
            frame_input_lens: VecDeque::new(),
            is_strict,
        };
        frame::append(Down::Task, &[&description], &mut feeder.router.frames);
        feeder
    }

    /// Makes the feeder read its dataset as totals.
    pub(crate) fn read_totals(&mut self, results: Results) {
        self.kind = Kind::Dataset(Box::new(DatasetRows::of_totals(results)));
    }

    /// Makes the feeder of a reducer sort its blocks.
    pub(crate) fn read_sorted(&mut self, ties: Ties) {
        self.kind = Kind::Sort(SortedPart::new(ties).into(), Box::default());
    }

    /// Bounds the bytes with which it sorts or combines rows.
    pub(crate) fn set_memory(&mut self, bytes: u64) {
        self.router.outlet.set_memory(usize::try_from(bytes).unwrap_or(usize::MAX));
        match &mut self.kind {
            Kind::Sort(part, _) => part.set_memory(bytes),
            Kind::Join(joiner) => joiner.set_memory(bytes),
            _ => {}
        }
    }

    pub(crate) fn set_scratch(&mut self, scratch: &Arc<dyn Scratch>) {
        match &mut self.kind {
            Kind::Sort(part, _) => part.set_scratch(scratch),
            Kind::Join(joiner) => joiner.set_scratch(scratch),
            _ => {}
        }
    }

    /// Whether the frames so far hold records, or will as soon as there are any.
    pub(crate) fn needs_interpreter(&self) -> bool {
        match &self.kind {
            Kind::Json(_) | Kind::Csv(_) | Kind::Frames | Kind::Join(_) | Kind::Sort(..) => !self.router.is_bypassing(),
            Kind::Dataset(rows) => rows.probe.is_some() || !self.router.is_bypassing(),
            Kind::Lines | Kind::Records(_) | Kind::Groups(_) => true,
        }
    }

    /// A feeder whose whole input is these ready-made frames.
    pub(crate) fn of_frames(frames: &[u8]) -> Self {
        let mut router = Router::new(Takes::Rows, Outlet::default());
        router.frames = frames.into();
        Self {
            kind: Kind::Frames,
            texts: TextRecords::default(),
            batch: Vec::new(),
            router,
            frame_input_lens: VecDeque::new(),
            is_strict: false,
        }
    }

    /// Ends the current file and announces the next one. The interpreter rejects a file whose format differs from the
    /// first file's.
    pub(crate) fn next_input(&mut self, name: &str, format: Format, out: &mut Vec<u8>) -> Result<(), Message> {
        if matches!(self.kind, Kind::Join(_)) {
            // The rows of a join belong to no file.
            return Ok(());
        }
        if matches!(self.kind, Kind::Frames) != (format == BATCHES) {
            self.router.end_bypass();
        }

        match &mut self.kind {
            // The parts of a dataset are no files of the user.
            Kind::Dataset(_) => return Ok(()),
            Kind::Csv(rows) => rows.next_input(),
            Kind::Records(scanned) => *scanned = 0,
            _ => {}
        }

        self.emit(0, self.batch.len(), out)?;
        self.batch.clear();

        let mut file = json!({"name": name, "parsed": parsed_format_name(format)});
        let file_ends = &mut self.router.outlet.file_ends;
        if file_ends.are_wanted {
            file_ends.files += 1;
            let files = file_ends.files;
            if self.needs_interpreter() {
                file["earlier_files"] = files.into();
            } else {
                self.router.outlet.end_files(files, out)?;
            }
        }

        frame::append(Down::NextFile, &[file.to_string().as_bytes()], &mut self.router.frames);
        Ok(())
    }

    /// Sets the cells that folders add to the rows of the current file, before its first row.
    pub(crate) fn set_partition(&mut self, partition: Partition) {
        match &mut self.kind {
            Kind::Csv(rows) => rows.partition = partition,
            Kind::Json(rows) => rows.partition = partition,
            _ => {}
        }
    }

    /// Takes a batch of a Parquet file without the interpreter. Returns false if it must be encoded and pushed instead.
    pub(crate) fn take_batch(&mut self, batch: &Batch, out: &mut Vec<u8>) -> Result<bool, Message> {
        match &mut self.kind {
            Kind::Join(joiner) => joiner.take_batch(batch, &mut self.router, out),
            _ => self.router.take_batch(batch, out),
        }
    }

    /// How much of `input` to push if there is `room` for so many bytes. Ready-made frames are not cut: a limit may end
    /// the input at any time, and the interpreter would wait for the rest.
    pub(crate) fn len_to_take(&self, input: &[u8], room: usize) -> usize {
        let takes_all = room > 0 && matches!(self.kind, Kind::Frames);
        if takes_all { input.len() } else { input.len().min(room) }
    }

    /// Adds input, and returns how many bytes were consumed. Records that need no interpreter are appended to `out`.
    ///
    /// # Errors
    /// Fails if a record is too long or invalid.
    pub(crate) fn push(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Message> {
        match &mut self.kind {
            Kind::Groups(groups) => {
                groups.push(bytes, &mut self.router.frames).ok_or(DAMAGED)?;
                return Ok(bytes.len());
            }
            Kind::Dataset(rows) => return rows.push(bytes, &mut self.router, out),
            Kind::Join(joiner) => return joiner.push(bytes, &mut self.router, out),
            Kind::Sort(part, rows) => {
                part.push(bytes, |batch| rows.add(batch, &mut self.router, out))?;
                return Ok(bytes.len());
            }
            Kind::Frames => {
                self.router.frames.extend_from_slice(bytes);
                return Ok(bytes.len());
            }
            Kind::Lines | Kind::Json(_) | Kind::Records(_) | Kind::Csv(_) => {}
        }

        self.batch.extend_from_slice(bytes);
        let mut start = 0;
        while let Some(len) = self.complete_batch(start) {
            self.emit(start, start + len, out)?;
            start += len;
        }

        self.batch.drain(..start);
        if self.batch.len() > MAX_INPUT_RECORD { Err(TOO_LONG.into()) } else { Ok(bytes.len()) }
    }

    /// Length of the batch that starts at `start`, if it is complete. A batch ends with the record that brings it to
    /// `BATCH` bytes, regardless of how the input was chunked, so that every attempt maps the same batches.
    fn complete_batch(&mut self, start: usize) -> Option<usize> {
        let rest = &self.batch[start..];
        match &mut self.kind {
            Kind::Lines | Kind::Json(_) => {
                let newline = memchr::memchr(b'\n', rest.get(BATCH - 1..)?)?;
                Some(BATCH + newline)
            }
            Kind::Records(scanned) => {
                // Resume the scan at the offset where the last call stopped.
                while *scanned < BATCH {
                    let len = rest.get(*scanned..)?.first_chunk()?;
                    *scanned += 4 + u32::from_le_bytes(*len) as usize;
                }
                if *scanned > rest.len() {
                    return None;
                }
                Some(std::mem::take(scanned))
            }
            Kind::Csv(_) => {
                let len = 4 + u32::from_le_bytes(*rest.first_chunk()?) as usize;
                if len <= rest.len() { Some(len) } else { None }
            }
            Kind::Dataset(_) | Kind::Groups(_) | Kind::Join(_) | Kind::Sort(..) | Kind::Frames => None,
        }
    }

    /// Emits a frame for `self.batch[start..end]`.
    fn emit(&mut self, start: usize, end: usize, out: &mut Vec<u8>) -> Result<(), Message> {
        if start < end {
            match &mut self.kind {
                Kind::Csv(rows) => rows.push(&self.batch[start + 4..end], &mut self.router, out)?,
                Kind::Json(rows) => rows.push(&self.batch[start..end], &mut self.router, out)?,
                other => {
                    let kind = if matches!(other, Kind::Lines) { Down::Lines } else { Down::Records };
                    self.texts.push(kind, &self.batch[start..end], &mut self.router, &mut self.frame_input_lens);
                    return Ok(());
                }
            }
            self.frame_input_lens.push_back(end - start);
        }
        Ok(())
    }

    /// Emits frames for the remaining input, then the `End` frame. Returns false if a join or a sort has more results,
    /// in which case the caller must call this again.
    ///
    /// # Errors
    /// Fails if a dataset ends within a record.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) -> Result<bool, Message> {
        match &mut self.kind {
            Kind::Join(joiner) => {
                let is_last = joiner.finish(&mut self.router, out)?;
                if !is_last {
                    return Ok(false);
                }
            }
            Kind::Sort(part, rows) => match part.step()? {
                Step::Sorting => return Ok(false),
                Step::Rows(block) => return rows.add_block(&block, &mut self.router, out).map(|()| false),
                Step::Done => rows.finish(&mut self.router, out)?,
            },
            Kind::Groups(groups) => groups.finish(&mut self.router.frames),
            Kind::Dataset(rows) => rows.finish(&mut self.router, out)?,
            Kind::Lines | Kind::Json(_) | Kind::Records(_) => self.emit(0, self.batch.len(), out)?,
            Kind::Csv(_) | Kind::Frames => {}
        }

        self.router.end_operators(out)?;
        self.end();
        Ok(true)
    }

    /// Appends the frame that ends the task. Buffered input is not sent.
    pub(crate) fn end(&mut self) {
        frame::append(Down::End, &[], &mut self.router.frames);
    }

    /// Returns the answer to an [`Up::Fetch`](crate::python::frame::Up::Fetch).
    pub(crate) fn fetch(&self, payload: &[u8]) -> Result<Vec<u8>, Message> {
        if let Kind::Json(_) = self.kind
            && let Ok(number) = payload.try_into()
            && let Some(block) = self.router.held.lines(u64::from_le_bytes(number))
        {
            return Ok(JsonRows::whole(block));
        }
        self.router.fetch(payload)
    }

    /// Takes the records that could not be parsed.
    pub(crate) fn bad_records(&mut self) -> Vec<BadRecord> {
        match &mut self.kind {
            Kind::Json(rows) => std::mem::take(&mut rows.bad),
            Kind::Csv(rows) => std::mem::take(&mut rows.bad),
            _ => std::mem::take(&mut self.texts.bad),
        }
    }

    /// Set if the task's join has found no match, because its sides have keys of different types.
    pub(crate) fn key_mismatch(&self) -> Option<Message> {
        if self.router.outlet.doubts.trusts_keys {
            return None;
        }
        match &self.kind {
            Kind::Groups(groups) => groups.types.mismatch(),
            Kind::Join(joiner) => joiner.types().mismatch(),
            Kind::Dataset(rows) => rows.probe.as_ref()?.types.mismatch(),
            _ => None,
        }
    }

    /// Takes the keys of its join that have the most rows.
    pub(crate) fn take_heaviest(&mut self) -> Heaviest {
        match &mut self.kind {
            Kind::Join(joiner) => joiner.take_heaviest(),
            _ => Heaviest::default(),
        }
    }

    /// A note for the user about the whole input.
    pub(crate) fn note(&self) -> Option<String> {
        match &self.kind {
            Kind::Groups(_) => None,
            Kind::Join(_) | Kind::Dataset(_) | Kind::Sort(..) => self.router.note.map(Into::into),
            Kind::Lines | Kind::Json(_) | Kind::Csv(_) | Kind::Records(_) | Kind::Frames => None,
        }
    }
}
