//! The input source of a job whose mappers are user code: loading a unit runs the mapper on one split, then the
//! combiner if the job has one, and yields their output.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use super::attempt::{Work, until_done};
use super::checkpoint::{self, KeptTask, Outcome};
use super::code::{PerPart, RunPart, UserCodeRun, resolve_failure, stash_failure, write_to};
use super::division::{self, Layout};
use super::packed::{pack, whole_records};
use super::processed::Processed;
use super::slices::{self, Mapping, Slice};
use super::splits::{At, Block, Give, Rows, Splits, TakeAt, TakeBlock, feed_text, offset_of, raw_record};
use super::text::{AfterSort, Shape, ShuffleApp, Text, whole_lines};
use super::{Attempt, BATCHES, BadRecord, Counters, RangeRequest, SplitOf, Stage, open_files, ties};
use super::{FileEnd, traced};
use crate::convert::Trailer;
use crate::error::{Error, Message, Place};
use crate::exec::Inline;
use crate::format::chunk::{Chunk, Format, InputId};
use crate::input::PartitionCell;
use crate::input::load::{Content, Loaded, Loader, Split, Visit};
use crate::input::source::InputSource;
use crate::mem::digest::{Digest, Digester};
use crate::mem::isa::Isa;
use crate::options::{MIN_MEMORY, Options};
use crate::output::PartSummary;
use crate::pipeline::Pipeline;
use crate::pipeline::seen::Seen;
use crate::report::Context;
use crate::scratch::Spool;
use crate::stats::intake::Intake;
use crate::sync::lock;
use crate::value::Stable;

/// Begins the reason of a record that was read, but that a function of a Dataset has failed on
/// (`python/gristmill/_calls/attempts.py`).
const BY_FUNCTION: &str = "a function failed: ";

/// The input source of a job whose mappers are user code.
pub(super) struct Mapped<'m> {
    code: &'m UserCodeRun<'m>,
    input: &'m dyn Splits,
    /// The bad records of each split, with their inputs.
    bad: Mutex<BTreeMap<u64, Vec<(InputId, BadRecord)>>>,
    /// The first records of each split that is being mapped.
    seen: Mutex<BTreeMap<u32, Seen>>,
    /// The most that any mapped split has had.
    intake: Mutex<Intake>,
    /// What the mapper of each split has reported, until its part is written.
    file_ends: Mutex<BTreeMap<u32, Vec<FileEnd>>>,
    /// Held during [`ties::sort`], so that only one thread at a time needs memory for that sort.
    sorting: Mutex<()>,
}

impl<'m> Mapped<'m> {
    pub(super) fn new(code: &'m UserCodeRun<'m>, input: &'m dyn Splits) -> Self {
        let intake = Mutex::new(Intake::Empty);
        Self {
            code,
            input,
            bad: Mutex::default(),
            seen: Mutex::default(),
            intake,
            file_ends: Mutex::default(),
            sorting: Mutex::default(),
        }
    }

    /// What the splits that were mapped have had.
    pub(super) fn intake(&self) -> Intake {
        *lock(&self.intake)
    }

    fn add_intake(&self, n: u32, bad: &[(InputId, BadRecord)]) {
        let seen = lock(&self.seen).remove(&n).unwrap_or_default();
        let unread = bad.iter().filter(|(_, record)| !record.reason.starts_with(BY_FUNCTION)).count();
        let mut intake = lock(&self.intake);
        *intake = seen.intake(unread as u64).max(*intake);
    }

    /// The name of the input, and the byte range of split `n` in it.
    fn split_of(&self, n: u32) -> SplitOf<'m> {
        let Split { input, start, end } = self.input.split(n);
        SplitOf { name: &self.input.names()[input as usize], start, len: end - start }
    }

    /// Maps one split. Returns the mapper's output.
    pub(super) fn map(&self, n: u32, loader: &mut Loader) -> Result<Spool, Error> {
        let code = self.code;
        let is_sliced = code.job.runner.divides_streams() && self.input.is_shared(n);
        let Mapping { written, bad, read } =
            if is_sliced { self.map_in_slices(n)? } else { self.map_whole(n, loader)? };

        self.add_intake(n, &bad);
        if !bad.is_empty() {
            lock(&self.bad).insert(n.into(), bad);
        }

        code.read.fetch_add(read, Ordering::Relaxed);
        code.count_map_tasks(-1);
        Ok(written)
    }

    /// Which inputs have given the output of split `n`, once it is mapped. `None` unless the job traces its inputs.
    pub(super) fn trailer(&self, n: u32) -> Option<Trailer> {
        let file_ends = lock(&self.file_ends).remove(&n).unwrap_or_default();
        self.code.job.traces_inputs.then(|| traced::trailer_of(self.input, n, &file_ends))
    }

    /// Maps split `n` with one mapper.
    fn map_whole(&self, n: u32, loader: &mut Loader) -> Result<Mapping, Error> {
        let loader = RefCell::new(loader);
        let start = self.split_of(n).start;
        self.attempts(n, start, &|bad, take| self.lines(n, &mut loader.borrow_mut(), bad, take))
    }

    /// Maps split `n` with a mapper for each of its slices.
    fn map_in_slices(&self, n: u32) -> Result<Mapping, Error> {
        let read = |bad: &mut _, take: &mut TakeAt<'_>| {
            self.lines(n, &mut Loader::default(), bad, &mut |position, block| {
                let mut encoded = Vec::new();
                let bytes = self.bytes(position, block, &mut encoded)?;
                take(position, bytes)
            })
        };
        let map_slice = |slice: &Slice| self.attempts(n, slice.start(), &|_, take| slice.give(take));
        slices::map(self.code, &read, &map_slice)
    }

    /// Runs the mapper on the records from `input`, and retries it after failures. The records begin at offset `start`
    /// of split `n`'s input.
    fn attempts(&self, n: u32, start: u64, input: &Give<'_>) -> Result<Mapping, Error> {
        let split = SplitOf { start, ..self.split_of(n) };
        let code = self.code;
        let mut attempt = code.attempt(Stage::Map, n, Some(split));
        let first_input = self.input.split(n).input;
        attempt.format = self.format_of(first_input);

        // A dataset's folder changes with each run, so name the task by the part's file name only.
        let name = match split.name.rsplit_once('/') {
            Some((_, part)) if code.job.reads_records => part,
            _ => split.name,
        };

        let kept = code.kept_task(&attempt, &format!("{:?} {start}", [name]));
        let kept = if self.input.is_rereadable(n) { kept } else { None };
        if let Some(kept) = &kept
            && let Some(mapping) = self.reuse(n, &attempt, kept, input)?
        {
            return Ok(mapping);
        }

        let mut written = code.spool(code.memory_per_thread());

        // The current block's offset from `start`, and the bytes sent before that block.
        let current_block = Cell::new((0, 0));
        let reported = Cell::new(0);
        let progress = |given: u64| {
            let (offset, sent_before) = current_block.get();
            let reached = offset + given - sent_before;
            let more = reached.saturating_sub(reported.get());
            reported.set(reported.get() + more);
            code.context.observer.advance(more);
        };

        // Users see the name of the work in status lines, so only slices get a longer name than their task.
        let is_later_slice = start > self.split_of(n).start;
        let processed = Processed::new(code.context.observer, self.input, n);
        let loader = RefCell::default();
        let read_wanted = |wanted: RangeRequest| wanted.read(self.input, n, &mut loader.borrow_mut());
        let run_attempt = |attempt: &Attempt<'m>, place: &mut Message| {
            written.clear();
            current_block.set((0, 0));
            let mut work =
                Work::begin(&*code.job.runner, attempt, code.context, &code.halt, &progress, &code.job.shape)?;
            work.set_partition(self.partition_of(first_input));
            work.set_first_keys(code.first_keys);
            processed.begin_attempt();
            work.processed = Some(&processed);
            if is_later_slice {
                work.task = attempt.progress_name();
            }
            if code.task_info.reduces == 0 {
                // Without a shuffle, the pipeline leaves its own share of the memory unused.
                work.set_memory(3 * code.memory_per_thread());
            }
            if code.job.traces_inputs {
                work.trace_inputs();
            }
            if code.job.opens_files {
                work.files = Some(&read_wanted);
            }

            let mut take_output = |bytes: &[u8]| Ok(written.write(bytes)?);
            let mut failed = None;
            let mut base = BlockBase { input: first_input, offset: start, sent_before: 0 };
            let mut encoded = Vec::new();
            let mut bases: Vec<BlockBase> = Vec::new();
            let mut bad = Vec::new();
            let mut digester = InputDigester { digester: Digester::default(), current_input: first_input };
            let read = input(&mut bad, &mut |position, block| {
                if work.has_enough() {
                    return Err(Error::Interrupted);
                }
                if kept.is_some() {
                    self.digest(&mut digester, position, block)?;
                }

                let (input_id, offset) = position;
                if input_id != base.input {
                    processed.begin_file(input_id);
                }

                processed.hand_over(match block {
                    Block::Bytes(bytes) => offset.saturating_sub(start) + bytes.len() as u64,
                    Block::Batch(batch) => batch.reached(),
                });

                if let Block::Batch(batch) = block {
                    let offered = work.give_batch(batch, &mut take_output);
                    let is_taken = offered.map_err(|error| stash_failure(error, &mut failed))?;
                    if is_taken {
                        return Ok(());
                    }
                }

                let bytes = self.bytes(position, block, &mut encoded)?;
                let previous_input = base.input;
                base = BlockBase { input: input_id, offset, sent_before: work.given() };
                if input_id != previous_input {
                    work.next_input(&self.input.names()[input_id as usize], self.format_of(input_id));
                    work.set_partition(self.partition_of(input_id));
                    return Ok(());
                }

                // Record the block's position, so that a bad record can be located later. If the job skips no bad
                // records, only lines and CSV rows can be reported as bad. Lines are sent unchanged, so one position
                // per file is enough for them.
                let may_be_bad = attempt.skip_bad_records > 0 || matches!(attempt.format, Format::Csv(_));
                let is_first_of_file = bases.last().is_none_or(|last| last.input != input_id);
                if may_be_bad || is_first_of_file {
                    bases.push(base);
                }

                current_block.set((offset.saturating_sub(start), work.given()));
                if work.given() == 0
                    && let Layout::Overlapping(pass, _) = &code.job.layout
                {
                    let (input_start, total) = division::position_of(input_id, pass, &self.input.listed());
                    work.set_position(input_start + offset, total);
                }
                let sent = work.give(bytes, &mut take_output);
                sent.map_err(|error| stash_failure(error, &mut failed))
            });

            let read = if work.has_enough() { Ok(work.given()) } else { read };
            let files = &mut |name: &str, content: &mut dyn Read| code.add_file(attempt, name, content);
            let done = resolve_failure(read, failed).and_then(|read| {
                let counters = work.finish(&mut take_output, files)?;
                lock(&self.file_ends).insert(n, work.file_ends());
                for record in work.bad_records() {
                    bad.push(locate_in_input(record, &bases));
                }
                Ok((read, counters, bad, digester.finish()))
            });
            if done.is_err() {
                *place = self.describe_position(attempt.format, work.read(), base, &bases);
            }
            done
        };

        // If the input can be read only once, the task cannot be retried, and its input cannot be saved for debugging.
        let can_reread = self.input.is_rereadable(n);
        let max_attempts = if can_reread { Some(code.max_attempts(Stage::Map)) } else { None };
        let replay = |out: &mut dyn Write| {
            let mut ignored_damage = Vec::new();
            input(&mut ignored_damage, &mut |position, block| {
                let mut encoded = Vec::new();
                let bytes = self.bytes(position, block, &mut encoded)?;
                write_to(out, bytes)
            })?;
            Ok(())
        };

        let replay = if can_reread && code.task_info.keep { Some(replay) } else { None };

        let (read, counters, bad, digest) = until_done(&*code.job.runner, attempt, max_attempts, run_attempt, replay)?;
        // A checkpoint does not store which input a bad record came from. So save the task only if all its bad records
        // are from its first input.
        if let Some(kept) = kept
            && bad.iter().all(|(input, _)| *input == first_input)
        {
            let bad = bad.iter().map(|(_, bad)| (bad.at, bad.reason.clone(), bad.record.clone())).collect();
            let file_ends = lock(&self.file_ends).get(&n).cloned().unwrap_or_default();
            let outcome = Outcome { counters: counters.clone(), bad, parts: attempt.reduces, file_ends };
            kept.save(digest, outcome, &written)?;
        }

        code.count(counters)?;
        code.context.observer.advance(read.saturating_sub(reported.get()));
        processed.complete(read);
        Ok(Mapping { written, bad, read })
    }

    /// Describes, for an error message, where a mapper was after reading `read` bytes. `current` is the block being
    /// sent.
    fn describe_position(&self, format: Format, read: u64, current: BlockBase, bases: &[BlockBase]) -> Message {
        // The code may still be reading an earlier file than the one being sent.
        let BlockBase { input, offset, sent_before } = match block_at(bases, read) {
            Some(earlier) if earlier.input != current.input => earlier,
            _ => current,
        };

        let name = &self.input.names()[input as usize];
        let place = Place { path: Some(name.clone()), ..Place::default() };
        if self.code.job.reads_records {
            // A dataset's files are internal, so their names would not help the user.
            Message::default()
        } else if format.is_lines() {
            let offset = (offset + read).saturating_sub(sent_before);
            Message::from(format!(" in {name} near byte {offset}")).at(Place { offset: Some(offset), ..place })
        } else {
            // Records of other formats are re-encoded for the code, so its offsets do not match the file's.
            Message::from(format!(" in {name}")).at(place)
        }
    }

    /// The bytes that a mapper reads for a block. A batch is encoded into `encoded`.
    fn bytes<'b>(&self, position: At, block: Block<'b>, encoded: &'b mut Vec<u8>) -> Result<&'b [u8], Error> {
        let (input, _) = position;
        let batch = match block {
            Block::Bytes(bytes) => return Ok(bytes),
            Block::Batch(batch) => batch,
        };
        encoded.clear();
        if let Some(encoder) = self.code.job.runner.batches() {
            encoder.encode(batch, self.code.context.observer, encoded).map_err(|e| self.unreadable(input, e))?;
        }
        Ok(encoded)
    }

    fn unreadable(&self, input: InputId, reason: Message) -> Error {
        let source = io::Error::new(io::ErrorKind::InvalidData, reason);
        Error::Read { name: self.input.names()[input as usize].clone(), offset: 0, source }
    }

    /// The format in which a mapper gets the records of an input.
    fn format_of(&self, input: InputId) -> Format {
        if self.code.job.runner.batches().is_some() && self.input.is_parquet(input) {
            BATCHES
        } else {
            self.code.format()
        }
    }

    /// The cells that the mapper must add to the rows of an input. The batches of a Parquet file have them already.
    fn partition_of(&self, input: InputId) -> Vec<PartitionCell> {
        let has_rows = matches!(self.code.format(), Format::Csv(_) | Format::Json);
        if has_rows && self.code.job.runner.parses() { self.input.partition_cells(input) } else { Vec::new() }
    }

    /// Adds a block to a digest. If the block starts a new input, adds that input's name first.
    fn digest(&self, state: &mut InputDigester, position: At, block: Block<'_>) -> Result<(), Error> {
        let InputDigester { digester, current_input } = state;
        let (input, _) = position;
        if *current_input != input {
            *current_input = input;
            let name = &self.input.names()[input as usize];
            digester.update(format!("\0{name}\0").as_bytes());
        }

        match block {
            Block::Bytes(bytes) => {
                // The type of a partition column depends on the folders of all inputs.
                for cell in self.partition_of(input) {
                    digester.update(format!("{:?}", cell.value()).as_bytes());
                }
                digester.update(bytes);
            }
            Block::Batch(batch) => {
                let mut bytes = Vec::new();
                batch.write_arrow(&mut bytes).map_err(|e| self.unreadable(input, e.into()))?;
                digester.update(&bytes);
            }
        }
        Ok(())
    }

    /// Loads the mapper's result for `input` from the checkpoint. `None` if it is missing or stale.
    fn reuse(
        &self,
        n: u32,
        attempt: &Attempt<'_>,
        kept: &KeptTask<'_>,
        input: &Give<'_>,
    ) -> Result<Option<Mapping>, Error> {
        let code = self.code;
        let first = self.input.split(n).input;
        let mut written = code.spool(code.memory_per_thread());
        let mut digester = InputDigester { digester: Digester::default(), current_input: first };
        let mut read = 0;
        let digest_input = || {
            read = input(&mut Vec::new(), &mut |position, block| self.digest(&mut digester, position, block))?;
            Ok(digester.finish())
        };
        let accepts = |saved: &mut Outcome| {
            let has_failures = saved.bad.iter().any(|(_, reason, _)| code.job.runner.retries(reason));
            !has_failures && code.job.runner.reuses(attempt, &mut saved.counters)
        };
        let outcome = kept.load(&mut written, digest_input, accepts)?;

        let Some(Outcome { counters, bad, parts, file_ends }) = outcome else { return Ok(None) };
        lock(&self.file_ends).insert(n, file_ends);
        if parts != code.task_info.reduces {
            let before = std::mem::replace(&mut written, code.spool(code.memory_per_thread()));
            checkpoint::divide_again(&before, parts, code.task_info.reduces, &mut written)?;
        }

        code.count(counters)?;
        code.context.observer.advance(read);
        Processed::new(code.context.observer, self.input, n).report_all(read);
        let bad = bad.into_iter().map(|(at, reason, record)| (first, BadRecord { at, reason, record }));
        Ok(Some(Mapping { written, bad: bad.collect(), read }))
    }

    /// Passes the input of a split to `take` in the form that mappers read, each block with its position in the input.
    /// Damaged files and row groups that are skipped are added to `bad`.
    fn lines(
        &self,
        n: u32,
        loader: &mut Loader,
        bad: &mut Vec<(InputId, BadRecord)>,
        take: &mut TakeBlock<'_>,
    ) -> Result<u64, Error> {
        let mut seen = Seen::default();
        let mut read_ranges = || -> Result<u64, Error> {
            let mut read = 0;
            for (number, range) in self.input.ranges(n).enumerate() {
                if number > 0 {
                    take((range.input, range.start), Block::Bytes(&[]))?;
                }
                read += self.lines_of(range, loader, bad, &mut seen, take)?;
            }
            Ok(read)
        };

        // A mapper that has enough records ends the reading with an error, and still succeeds.
        let read = read_ranges();
        lock(&self.seen).insert(n, seen);
        read
    }

    fn lines_of(
        &self,
        range: Split,
        loader: &mut Loader,
        bad: &mut Vec<(InputId, BadRecord)>,
        seen: &mut Seen,
        take: &mut TakeBlock<'_>,
    ) -> Result<u64, Error> {
        // Even an empty file is a raw record.
        if self.code.job.reads_raw {
            seen.add_records(1);
        }

        if self.code.job.opens_files && range.end > open_files::SMALL {
            let is_kept = self.code.kept.is_some();
            let record = open_files::reference(self.input, range, is_kept, loader)?;
            take((range.input, 0), Block::Bytes(&record))?;
            return Ok(range.end);
        }

        let is_csv = matches!(self.code.format(), Format::Csv(_));
        if is_csv && self.code.job.scan.batch_rows == Some(0) {
            return self.header_of(range, loader, take);
        }

        let tag: &[u8] = if self.code.job.opens_files { &[open_files::CONTENT] } else { &[] };
        let mut encoded = Vec::new();
        let mut rows = Rows::default();
        let mut is_empty = true;
        let read = self.input.load(range, loader, self.code.context.stop, &mut |loaded| {
            let chunk = &loaded.chunk;
            let position = (chunk.input(), chunk.offset());
            if !self.code.job.reads_raw {
                seen.add_chunk(loaded, self.code.options.skip_bad_records);
            }
            match loaded.content {
                Content::Damage(reason) => {
                    let damage = BadRecord { at: chunk.offset() as usize, reason: reason.into(), record: Vec::new() };
                    bad.push((chunk.input(), damage));
                    return Ok(());
                }
                Content::Batch(batch) => return take(position, Block::Batch(batch)),
                Content::Records => {}
            }

            let take = &mut |position, bytes: &[u8]| take(position, Block::Bytes(bytes));
            match (&self.code.job.shape, chunk.format()) {
                (Shape::Text(text), _) => feed_text(&text.mapper_input, chunk, &mut encoded, take),
                (Shape::Packed, _) if self.code.job.reads_raw => {
                    is_empty = false;
                    raw_record(chunk, tag, take)
                }
                (Shape::Packed, format) if format.is_lines() || self.code.job.reads_records => {
                    take(position, chunk.bytes())
                }
                (Shape::Packed, Format::Csv(csv)) if self.code.job.runner.parses() => rows.push(csv, chunk, take),
                (Shape::Packed, _) => chunk.records().try_for_each(|record| {
                    encoded.clear();
                    encoded.extend_from_slice(&(record.len() as u32).to_le_bytes());
                    encoded.extend_from_slice(record);
                    let offset = offset_of(record, chunk);
                    take((chunk.input(), offset), &encoded)
                }),
            }
        })?;

        if self.code.job.reads_raw && is_empty {
            let len_prefix = (tag.len() as u32).to_le_bytes();
            let record = [&len_prefix, tag].concat();
            take((range.input, 0), Block::Bytes(&record))?;
        }

        rows.finish(&mut |position, bytes| take(position, Block::Bytes(bytes)))?;
        Ok(read)
    }

    /// Passes on the header of a CSV input if the range begins that input, and reads no further.
    fn header_of(&self, range: Split, loader: &mut Loader, take: &mut TakeBlock<'_>) -> Result<u64, Error> {
        let len = range.end - range.start;
        if range.start > 0 {
            return Ok(len);
        }

        let mut has_header = false;
        let read = self.input.load(range, loader, self.code.context.stop, &mut |loaded| {
            let Format::Csv(csv) = loaded.chunk.format() else { return Ok(()) };
            Rows::default().begin(csv, &loaded.chunk, &mut |position, bytes| take(position, Block::Bytes(bytes)))?;
            has_header = true;
            // The error only ends the loading, and is dropped below.
            Err(Error::Interrupted)
        });
        if has_header { Ok(len) } else { read }
    }

    /// Maps one split, and returns the output for the pipeline.
    fn output(&self, n: u32, loader: &mut Loader) -> Result<Spool, Error> {
        let mut written = self.map(n, loader)?;
        // Code that uses packed records combines its own output.
        let Shape::Text(text) = &self.code.job.shape else { return Ok(written) };
        if self.code.orders_ties {
            let _turn = lock(&self.sorting);
            ties::sort(&mut written, &self.mapped_pairs(text))?;
        }
        let combines = self.code.job.runner.has(Stage::Combine) && written.len() > 0;
        if combines { self.combined(n, &written, text) } else { Ok(written) }
    }

    /// The app that groups a mapper's lines for a combiner.
    fn mapped_pairs(&self, text: &Arc<Text>) -> ShuffleApp {
        let after_sort = AfterSort::Script(text.pair_separator.clone());
        let is_packed = false;
        ShuffleApp::of_text(text.clone(), text.mapped.clone(), after_sort, self.code.task_info.reduces, is_packed)
    }

    /// Sorts a mapper's output by part and key, and runs it through the combiner. Returns packed records. As in Hadoop,
    /// each pair that the combiner writes stays in the part that its input came from. The combiner runs once for all
    /// parts, unless it changes keys: then it must run once per part.
    fn combined(&self, n: u32, written: &Spool, text: &Arc<Text>) -> Result<Spool, Error> {
        let code = self.code;
        let parts = self.code.task_info.reduces;
        let spool = || code.spool(code.memory_per_thread());
        if parts > 1 && !code.by_part.load(Ordering::Relaxed) {
            let all_pairs = Mutex::new((spool(), KeySequence::default()));
            let shuffle = code.job.shuffle_app(parts);
            self.each_part(written, text, &|part, pairs| {
                let (all_pairs, keys) = &mut *lock(&all_pairs);
                whole_lines(pairs, |lines| {
                    shuffle.each(lines, Some(part as u32), |key, _| keys.add(key));
                    Ok(all_pairs.write(lines)?)
                })?;
                Ok(PartSummary::default())
            })?;

            let (all_pairs, keys) = all_pairs.into_inner().unwrap_or_else(PoisonError::into_inner);
            let mut packed = spool();
            let (combined, counters) = self.combine(n, &all_pairs, None, &mut packed)?;
            let keeps_keys = combined.hash.finish() == keys.hash.finish();
            if keeps_keys {
                code.count(counters)?;
                return Ok(packed);
            }
            code.by_part.store(true, Ordering::Relaxed);
        }

        let packed = Mutex::new(spool());
        self.each_part(written, text, &|part, pairs| {
            if pairs.len() > 0 {
                let mut packed = lock(&packed);
                let (_, counters) = self.combine(n, pairs, Some(part as u32), &mut packed)?;
                code.count(counters)?;
            }
            Ok(PartSummary::default())
        })?;
        Ok(packed.into_inner().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs the combiner once, and packs its output for `part`. If `part` is `None`, each key determines its part.
    fn combine(
        &self,
        n: u32,
        pairs: &Spool,
        part: Option<u32>,
        packed: &mut Spool,
    ) -> Result<(KeySequence, Counters), Error> {
        let code = self.code;
        let shuffle = self.code.job.shuffle_app(self.code.task_info.reduces);
        let attempt = code.attempt(Stage::Combine, n, Some(self.split_of(n)));
        let (written, counters) = code.run_stage(attempt, pairs)?;
        let mut encoded = Vec::new();
        let mut keys = KeySequence::default();
        whole_lines(&written, |lines| {
            encoded.clear();
            shuffle.each(lines, part, |key, value| {
                keys.add(key);
                pack(key, value, &mut encoded);
            });
            Ok(packed.write(&encoded)?)
        })?;
        Ok((keys, counters))
    }

    /// Sorts a mapper's output by part and key, and calls `run` with the lines of one part after the other.
    fn each_part(&self, written: &Spool, text: &Arc<Text>, run: &RunPart<'_>) -> Result<(), Error> {
        let code = self.code;
        let parts = self.code.task_info.reduces;
        let source = SingleSplit { written, names: self.input.names() };
        let app = self.mapped_pairs(text);

        // Each thread gets at least `MIN_MEMORY`, so with many threads the total may exceed a small `--memory`.
        let options = Options { memory: code.memory_per_thread().max(MIN_MEMORY), ..code.options.clone() };
        let context = Context { exec: &Inline, observer: &(), stop: code.context.stop };
        let pipeline = Pipeline::new(&app, &options, &context, &source, parts, code.scratch.clone());

        // One thread writes the parts one after the other, so each part may use the thread's whole share of memory.
        let done = pipeline.run(&PerPart { code, max_bytes: code.memory_per_thread(), closes_late: false, run })?;
        code.spilled.fetch_add(done.report.spilled_bytes, Ordering::Relaxed);
        Ok(())
    }
}

/// A hash of a sequence of encoded keys. Consecutive equal keys are hashed only once.
#[derive(Default)]
struct KeySequence {
    last: Vec<u8>,
    hash: DefaultHasher,
}

impl KeySequence {
    fn add(&mut self, key: &[u8]) {
        if self.last != key {
            self.last.clear();
            self.last.extend_from_slice(key);
            key.hash(&mut self.hash);
        }
    }
}

/// A digest of a mapper's input, which may span several files.
struct InputDigester {
    digester: Digester,
    current_input: InputId,
}

impl InputDigester {
    fn finish(&self) -> Digest {
        self.digester.finish()
    }
}

/// Where a block begins: in the input, and among the bytes that were sent to the mapper.
#[derive(Clone, Copy, Default)]
struct BlockBase {
    input: InputId,
    offset: u64,
    sent_before: u64,
}

/// The last block that begins at or before this offset among the bytes sent.
fn block_at(bases: &[BlockBase], sent_offset: u64) -> Option<BlockBase> {
    let begun = bases.partition_point(|base| base.sent_before <= sent_offset);
    bases[..begun].last().copied()
}

/// Translates a bad record's offset among the bytes sent into a position in the input.
fn locate_in_input(bad: BadRecord, bases: &[BlockBase]) -> (InputId, BadRecord) {
    let sent_offset = bad.at as u64;
    let base = block_at(bases, sent_offset).unwrap_or_default();
    let input_offset = base.offset + sent_offset - base.sent_before;
    (base.input, BadRecord { at: input_offset as usize, ..bad })
}

fn chunk_of<'c>(bytes: &'c [u8], input: u32, name: &'c str) -> Loaded<'c> {
    Loaded {
        chunk: Chunk::new_with(bytes, Format::Lines, input, name, Isa::best()),
        stable: Stable::NONE,
        content: Content::Records,
    }
}

impl InputSource for Mapped<'_> {
    fn names(&self) -> &[String] {
        self.input.names()
    }
    fn format(&self) -> Format {
        Format::Lines
    }
    fn units(&self) -> u64 {
        self.input.count().into()
    }
    fn known_bytes(&self) -> u64 {
        self.input.known_bytes()
    }
    fn notes(&self) -> Vec<Message> {
        self.input.notes()
    }
    fn bad_records(&self, unit: u64) -> Vec<(InputId, &str, BadRecord)> {
        let named = |(input, bad)| {
            if self.code.job.reads_records {
                // A dataset's files are internal, and differ between local and cluster runs, so omit file and offset.
                (input, "the result of a step", BadRecord { at: 0, ..bad })
            } else {
                (input, &*self.names()[input as usize], bad)
            }
        };
        let mut by_unit = lock(&self.bad);
        let records = by_unit.remove(&unit).unwrap_or_default();
        records.into_iter().map(named).collect()
    }

    fn load(&self, unit: u64, loader: &mut Loader, _: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error> {
        let n = unit as u32;
        let runner = &self.code.job.runner;
        let written = self.code.halt_on_error(self.output(n, loader))?;
        let input = self.input.split(n).input;
        let split = self.split_of(n);
        let visit = |bytes: &[u8]| visit(&chunk_of(bytes, input, split.name));
        match &self.code.job.shape {
            Shape::Text(_) if !runner.has(Stage::Combine) => whole_lines(&written, visit),
            _ => whole_records(&written, visit),
        }?;
        Ok(written.len())
    }
}

/// The output of one mapper, as input for the sort before a combiner.
struct SingleSplit<'l> {
    written: &'l Spool,
    names: &'l [String],
}

impl InputSource for SingleSplit<'_> {
    fn names(&self) -> &[String] {
        self.names
    }
    fn format(&self) -> Format {
        Format::Lines
    }
    fn units(&self) -> u64 {
        1
    }
    fn known_bytes(&self) -> u64 {
        self.written.len()
    }
    fn load(&self, _: u64, _: &mut Loader, _: &AtomicBool, visit: &mut Visit<'_>) -> Result<u64, Error> {
        whole_lines(self.written, |bytes| visit(&chunk_of(bytes, 0, "a map task")))?;
        Ok(self.written.len())
    }
}
