//! The shuffle of totals: sorts partials by their keys, and merges those of each group.

use std::sync::Arc;

use super::distinct::Bucket;
use super::partial::{self, COUNTED, Distinct, FAILURE, ROW, STATES, VALUES};
use super::states::{self, States};
use super::{Order, Totals};
use crate::app::{App, Bytes, Chunk, Emit, Format, Output, Shuffle, Values};
use crate::format::records::{self, DAMAGED};
use crate::mem::prefixed;
use crate::row::Value;

/// Maximum bytes of the partials of one group. Only lists come near it.
const MAX_GROUP_BYTES: usize = 256 << 20;
const TOO_LARGE: &str = "the lists of one group exceed 256 MiB; map_groups takes larger groups";
/// Bytes that are allocated in advance for the partials of a group, and for its record.
const USUAL_BYTES: usize = 256;

/// The app that merges partials. Its parts are in the order of the keys.
#[derive(Clone)]
pub struct Merge {
    aggregates: Arc<[Merged]>,
    is_last: bool,
}

struct Merged {
    name: String,
    /// `None` if the aggregate counts distinct values.
    states: Option<Box<dyn States>>,
}

/// The partials of one key.
#[derive(Default)]
struct Gathered {
    /// The contents of those of the kind [`STATES`], each with its length.
    states: Vec<u8>,
    /// The number of distinct values of each aggregate, as far as there are any.
    counts: Vec<u64>,
    /// Set if the key is that of a bucket of distinct values.
    bucket: Option<(Distinct, Bucket)>,
}

impl Merge {
    /// With `is_last` it writes the input of [`Results`](super::Results), and otherwise partials again. Totals that
    /// count distinct values need one run of each kind.
    pub fn new(totals: &Totals, order: Order, is_last: bool) -> Self {
        let aggregates = totals.aggregates.iter();
        let aggregates =
            aggregates.map(|aggregate| Merged { name: aggregate.name.clone(), states: states::of(aggregate, order) });
        Self { aggregates: aggregates.collect(), is_last }
    }

    /// Emits each of these records of partials under its key. `None` if they are damaged.
    #[inline(always)]
    pub fn emit(&self, partials: &[u8], out: &mut impl Emit<Bytes>) -> Option<()> {
        let mut counting = Counting::default();
        records::read(partials, |record| {
            let (key, partial) = prefixed::split(record)?;
            match partial {
                [COUNTED, content @ ..] => counting.add(key, Distinct::read(content)?.0, out),
                _ => out.emit(key, partial),
            }
            Some(())
        })?;

        counting.flush(out);
        Some(())
    }

    fn gather(&self, partials: &mut impl Values<Bytes>) -> Result<Gathered, String> {
        let mut gathered = Gathered { states: Vec::with_capacity(USUAL_BYTES), ..Gathered::default() };
        while let Some(partial) = partials.next() {
            let (kind, content) = partial.split_first().ok_or(DAMAGED)?;
            match *kind {
                STATES if gathered.states.len() + content.len() > MAX_GROUP_BYTES => return Err(TOO_LARGE.into()),
                STATES => prefixed::put(content, &mut gathered.states),
                VALUES if !self.is_last => {
                    let (head, values) = Distinct::read(content).ok_or(DAMAGED)?;
                    let (_, bucket) = gathered.bucket.get_or_insert_with(|| (head, Bucket::default()));
                    bucket.add(values)?;
                }
                COUNTED if self.is_last => {
                    let (Distinct { aggregate, number }, _) = Distinct::read(content).ok_or(DAMAGED)?;
                    gathered.counts.resize(self.aggregates.len(), 0);
                    *gathered.counts.get_mut(aggregate as usize).ok_or(DAMAGED)? += u64::from(number);
                }
                FAILURE => return Err(String::from_utf8_lossy(content).into()),
                _ => return Err(DAMAGED.into()),
            }
        }
        Ok(gathered)
    }

    /// Replaces `record` with the result of a key.
    fn merge(&self, key: &[u8], gathered: &Gathered, record: &mut Vec<u8>) -> Result<(), String> {
        if let Some((head, bucket)) = &gathered.bucket {
            let group_key = key.get(..head.number as usize).ok_or(DAMAGED)?;
            partial::begin(group_key, COUNTED, record);
            Distinct { number: bucket.count()?, ..*head }.write(record);
            return Ok(());
        }

        let mut partials = Vec::new();
        let mut first_key_cells = None;
        let mut rest = &gathered.states[..];
        while let Some((content, later)) = prefixed::split(rest) {
            let (key_cells, states) = prefixed::split(content).ok_or(DAMAGED)?;
            first_key_cells.get_or_insert(key_cells);
            partials.push(states);
            rest = later;
        }

        let key_cells = first_key_cells.ok_or(DAMAGED)?;
        if self.is_last {
            record.push(ROW);
            record.extend_from_slice(key_cells);
        } else {
            partial::begin(key, STATES, record);
            prefixed::put(key_cells, record);
        }

        for (index, Merged { name, states }) in self.aggregates.iter().enumerate() {
            if let Some(states) = states {
                let merged = states.merge(&mut partials, self.is_last, record);
                merged.map_err(|reason| format!("'{name}' cannot be computed: {reason}"))?;
            } else if self.is_last {
                let count = gathered.counts.get(index).copied().unwrap_or(0);
                Value::Int(count.into()).encode(record);
            }
        }
        Ok(())
    }

    /// The record of a key. An app cannot fail in its reducer, so an error is a record too, which [`Results`] reports.
    ///
    /// [`Results`]: super::Results
    pub fn record_of(&self, key: &[u8], partials: &mut impl Values<Bytes>) -> Vec<u8> {
        let mut record = Vec::with_capacity(USUAL_BYTES);
        let merged = self.gather(partials).and_then(|gathered| self.merge(key, &gathered, &mut record));
        if let Err(reason) = merged {
            if self.is_last {
                record = vec![FAILURE];
            } else {
                partial::begin(key, FAILURE, &mut record);
            }
            record.extend_from_slice(reason.as_bytes());
        }
        record
    }
}

/// Adds up neighbouring partials of the kind [`COUNTED`]. The first run has sorted them, so most of them have such
/// neighbours.
#[derive(Default)]
struct Counting {
    key: Vec<u8>,
    counted: Option<Distinct>,
    partial: Vec<u8>,
}

impl Counting {
    fn add(&mut self, key: &[u8], next: Distinct, out: &mut impl Emit<Bytes>) {
        if let Some(counted) = &mut self.counted
            && counted.aggregate == next.aggregate
            && self.key == key
            && let Some(sum) = counted.number.checked_add(next.number)
        {
            counted.number = sum;
            return;
        }

        self.flush(out);
        key.clone_into(&mut self.key);
        self.counted = Some(next);
    }

    fn flush(&mut self, out: &mut impl Emit<Bytes>) {
        let Some(counted) = self.counted.take() else { return };
        self.partial.clear();
        self.partial.push(COUNTED);
        counted.write(&mut self.partial);
        out.emit(&self.key, &self.partial);
    }
}

impl App for Merge {
    type Value = Bytes;
    const SHUFFLE: Shuffle = Shuffle::Sort;

    fn map<E: Emit<Bytes>>(&self, chunk: &Chunk<'_>, out: &mut E) {
        if self.emit(chunk.bytes(), out).is_none() {
            out.bad_record(chunk.bytes(), DAMAGED);
        }
    }

    fn reduce<V: Values<Bytes>>(&self, key: &[u8], partials: &mut V, out: &mut Output<'_>) {
        out.stored(&self.record_of(key, partials));
    }

    fn format(&self) -> Format {
        records::FORMAT
    }
}
