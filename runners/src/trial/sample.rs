//! The sample of a check: the first records of each input, in the form in which mappers read them. Any subset of them can
//! be turned back into map tasks.

use std::collections::BTreeMap;

use gristmill_engine::app::{Chunk, Format};
use gristmill_engine::format::chunk::Table;
use gristmill_engine::runner::{Attempt, BATCHES};

use super::{FunctionId, RowCodec};

/// Maximum number of map tasks per input in the sample. For scripts, each task costs one process per run.
pub(crate) const MAX_TASKS: usize = 20;
/// The sample stops taking records from an input once it has this many bytes of it.
const MAX_BYTES: usize = 4 << 20;
/// Bytes of the length before a record.
const PREFIX_LEN: usize = 4;

/// The records that were taken so far.
#[derive(Default)]
pub(crate) struct Sample {
    /// Maximum number of records per input.
    limit: usize,
    /// Keyed by the index of the job's named input.
    inputs: BTreeMap<usize, Taken>,
    tasks: Vec<Origin>,
    pub(crate) records: Vec<Record>,
}

/// How much of an input is in the sample.
struct Taken {
    /// The first function that read this input. Other functions that read it get the same records.
    reader: FunctionId,
    tasks: usize,
    records: usize,
    bytes: usize,
}

/// The map task that some records come from.
struct Origin {
    input: usize,
    name: String,
    /// Offset of its first byte in the file.
    start: u64,
    format: Format,
    form: Form,
}

/// How records are separated in the bytes that a mapper reads. See [`Attempt::format`].
enum Form {
    /// Each record ends with a line feed.
    Lines,
    /// Each record is prefixed with its length.
    Sized,
    /// Rows of CSV. The bytes are the record that holds the header.
    Csv(Vec<u8>),
    /// Rows of Parquet, each pickled and prefixed with its length.
    Parquet(RowCodec),
}

pub(crate) struct Record {
    /// Index into [`Sample::tasks`].
    task: usize,
    /// Its number in its file, from 1.
    number: usize,
    /// The number of the split that gets this record if its task is split. Each split is twice as long as the previous
    /// one, so a few splits test both short and long inputs. The number does not change when the sample is shrunk.
    split: u32,
    bytes: Vec<u8>,
}

/// A map task over records of the sample.
pub(crate) struct Task {
    pub(crate) name: String,
    pub(crate) start: u64,
    pub(crate) format: Format,
    /// The mapper's input for each split, if the task is split.
    pub(crate) splits: Vec<Vec<u8>>,
    /// The mapper's input if the task is not split.
    pub(crate) whole: Vec<u8>,
}

impl Sample {
    pub(crate) fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    /// Bytes that the sample still accepts from the next task in which `reader` reads `input`.
    pub(crate) fn room(&self, input: usize, reader: FunctionId) -> usize {
        let Some(taken) = self.inputs.get(&input) else { return MAX_BYTES };
        let is_full = taken.tasks >= MAX_TASKS || taken.records >= self.limit;
        if taken.reader != reader || is_full {
            return 0;
        }
        MAX_BYTES.saturating_sub(taken.bytes)
    }

    /// Adds the first records of a map task. `codec` is `None` if the mapper is a script.
    pub(crate) fn add(
        &mut self,
        input: usize,
        reader: FunctionId,
        attempt: &Attempt<'_>,
        codec: Option<RowCodec>,
        bytes: &[u8],
    ) {
        let Some(split) = attempt.split else { return };
        if bytes.is_empty() {
            return;
        }

        let (form, records) = records(bytes, attempt.format, codec);
        let is_same_file = |last: &&Record| split.start > 0 && self.tasks[last.task].name == split.name;
        let last_number = self.records.last().filter(is_same_file).map_or(0, |last| last.number);
        let taken = self.inputs.entry(input).or_insert(Taken { reader, tasks: 0, records: 0, bytes: 0 });

        for (number, record) in (last_number + 1..).zip(records) {
            if taken.records >= self.limit || taken.bytes >= MAX_BYTES {
                break;
            }
            taken.records += 1;
            taken.bytes += record.len();
            let task = self.tasks.len();
            let split = taken.records.ilog2();
            self.records.push(Record { task, number, split, bytes: record.into() });
        }

        taken.tasks += 1;
        self.tasks.push(Origin { input, name: split.name.into(), start: split.start, format: attempt.format, form });
    }

    /// Builds map tasks from `records`, grouped by named input. The job has `inputs` named inputs.
    pub(crate) fn tasks(&self, records: &[&Record], inputs: usize) -> Vec<Vec<Task>> {
        let mut tasks: Vec<Vec<Task>> = (0..inputs).map(|_| Vec::new()).collect();
        for records in records.chunk_by(|a, b| a.task == b.task) {
            let Origin { input, name, start, format, form } = &self.tasks[records[0].task];
            let splits = records.chunk_by(|a, b| a.split == b.split).map(|split| form.joined(split)).collect();
            let whole = form.joined(records);
            tasks[*input].push(Task { name: name.clone(), start: *start, format: *format, splits, whole });
        }
        tasks
    }

    /// The file and the number of a record, as in `a.txt:3`.
    pub(crate) fn place(&self, record: &Record) -> String {
        format!("{}:{}", self.tasks[record.task].name, record.number)
    }

    /// The place and the content of a record.
    pub(crate) fn shown(&self, record: &Record) -> String {
        let content = match self.tasks[record.task].form {
            Form::Lines | Form::Csv(_) => &record.bytes,
            Form::Sized => &record.bytes[PREFIX_LEN..],
            Form::Parquet(_) => return self.place(record),
        };
        format!("{}: {}", self.place(record), String::from_utf8_lossy(content).trim_end_matches(['\r', '\n']))
    }
}

/// The records at which a split begins within a task.
pub(crate) fn cuts<'r>(records: &[&'r Record]) -> Vec<&'r Record> {
    records
        .windows(2)
        .filter(|pair| pair[0].task == pair[1].task && pair[0].split != pair[1].split)
        .map(|pair| pair[1])
        .collect()
}

impl Form {
    /// The input of a mapper that reads these records.
    fn joined(&self, records: &[&Record]) -> Vec<u8> {
        let pieces: Vec<&[u8]> = records.iter().map(|record| &record.bytes[..]).collect();
        let bytes = pieces.concat();
        match self {
            Self::Lines | Self::Sized => bytes,
            Self::Csv(header) => [header, &(bytes.len() as u32).to_le_bytes()[..], &bytes].concat(),
            Self::Parquet(codec) => (codec.frame)(&bytes),
        }
    }
}

/// Cuts the input of a mapper into its records.
fn records<'b>(
    bytes: &'b [u8],
    format: Format,
    codec: Option<RowCodec>,
) -> (Form, Box<dyn Iterator<Item = &'b [u8]> + 'b>) {
    match format {
        _ if codec.is_none() || matches!(format, Format::Lines | Format::Json) => {
            // For a script, each record is followed by a line feed, but may also contain line feeds. So use the format
            // to find the end of each record.
            let ends = Chunk::new(bytes, format, 0, "").records().map(|record| {
                let end = record.as_ptr().addr() - bytes.as_ptr().addr() + record.len();
                memchr::memchr(b'\n', &bytes[end..]).map_or(bytes.len(), |newline| end + newline + 1)
            });
            (Form::Lines, Box::new(cut_at(bytes, ends)))
        }
        Format::Csv(csv) => {
            let mut blocks = sized(bytes);
            let header = blocks.next().unwrap_or_default();
            let table = Table::new(csv, header.get(PREFIX_LEN..).unwrap_or_default());
            let rows = move |block: &'b [u8]| {
                let content = &block[PREFIX_LEN..];
                let row_starts = table.rows(content).map(|(offset, _)| offset);
                cut_at(content, row_starts.skip(1))
            };
            (Form::Csv(header.into()), Box::new(blocks.flat_map(rows)))
        }
        _ => {
            let form = match codec {
                Some(codec) if format == BATCHES => Form::Parquet(codec),
                _ => Form::Sized,
            };
            (form, Box::new(sized(bytes)))
        }
    }
}

/// Splits `bytes` at these offsets, and skips empty pieces.
fn cut_at(bytes: &[u8], offsets: impl Iterator<Item = usize>) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    let piece = move |end: usize| {
        let piece = bytes.get(start..end);
        start = end;
        piece.filter(|piece| !piece.is_empty())
    };
    offsets.chain([bytes.len()]).filter_map(piece)
}

/// Splits `bytes` into length-prefixed records. Each keeps its four-byte prefix.
fn sized(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let len = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
        bytes.split_off(..PREFIX_LEN + len)
    })
}
