//! The operations of datasets that depend on the positions of records: `from_iter`, `concat`, `sample`, `shuffle` and
//! `limit`.

use std::io::{BufWriter, Write as _};
use std::sync::Arc;

use super::plan::{Mode, Next, Node, Operation, Out, Planner, Stage, Step, as_values};
use super::types::{check, round_trips};
use super::{Dataset, Item, Record, binary, read};
use crate::error::Error;
use crate::format::records;
use crate::mem::digest::Digest;
use crate::options::Options;
use crate::scratch::{Folder, Scratch as _, TempFolder};

/// Number of random bits that `random_number` returns.
const RANDOM_BITS: u32 = 48;

/// Creates a dataset from the given records, which are written to a temporary folder immediately. Such a dataset works
/// only with actions, not in an app, because an app reads only the files that its user supplies.
#[track_caller]
pub fn from_iter<T: Record>(records: impl IntoIterator<Item = T>) -> Dataset<T> {
    let operation = Operation::here("from_iter");
    let stored = store::<T, T>(operation, records).map_err(|e| e.to_string());
    let lower = move |planner: &mut Planner, next| {
        lower_stored(operation, planner, stored.as_ref().map_err(Clone::clone), next)
    };
    let node = Arc::new(Node { operation, sources: Vec::new() });
    Dataset { node, lower: Arc::new(lower), settings: None, lines_of: None, allows_empty: false }
}

impl<T: Record> FromIterator<T> for Dataset<T> {
    fn from_iter<I: IntoIterator<Item = T>>(records: I) -> Self {
        from_iter(records)
    }
}

/// Writes records to a temporary folder. Returns the folder, and a dataset that reads it.
fn store<R: Record, T: Item + ?Sized>(
    operation: Operation,
    values: impl IntoIterator<Item = R>,
) -> Result<(TempFolder, Dataset<T>), Error> {
    let scratch = Options::default().scratch;
    let folder = TempFolder::new(&scratch, "list").map_err(Error::write("create a folder in", &scratch))?;
    let files = Folder::new(folder.path());
    let path = folder.path().to_owned();
    let mut file = BufWriter::new(files.create("records")?);
    let mut encoded = Vec::new();
    let mut record = Vec::new();
    let always_round_trips = round_trips::<R>();

    for value in values {
        if !always_round_trips {
            check(&value);
        }

        encoded.clear();
        record.clear();
        binary::encode(&value, &mut encoded).map_err(|e| Error::Usage(e.to_string()))?;
        records::write(&encoded, &mut record);
        file.write_all(&record).map_err(Error::write("write to", &path))?;
    }

    file.flush().map_err(Error::write("write to", &path))?;
    Ok((folder, read::stored(operation, &files.place("records"))))
}

/// Plans reading the stored records and passing them to `next`. Marks the plan as failed if they could not be stored,
/// or if the plan is for an app.
fn lower_stored<T: Item + ?Sized>(
    operation: Operation,
    planner: &mut Planner,
    stored: Result<&(TempFolder, Dataset<T>), String>,
    next: Next<T>,
) -> Stage {
    let stored = match stored {
        Ok(_) if planner.mode != Mode::Local => {
            Err(format!("{operation} works only with actions such as collect, not in an app"))
        }
        stored => stored,
    };

    match stored {
        Ok((_, records)) => (records.lower)(planner, next),
        Err(e) => {
            planner.failed.get_or_insert(Error::Usage(e));
            // The plan has failed and never runs, but planning must still return a stage.
            let placeholder = read::stored::<T>(operation, "records".as_ref());
            (placeholder.lower)(planner, next)
        }
    }
}

/// A pseudo-random number derived from the seed and a record's position. Positions come from `concatenated`, which
/// splits records into parts deterministically. So a record gets the same random number in every run.
fn random_number(seed: u64, place: [u64; 2]) -> u64 {
    let [part, offset] = place;
    let words = [seed, part, offset].map(u64::to_le_bytes);
    let Digest(digest) = Digest::of(words.as_flattened());
    let mask = (1 << RANDOM_BITS) - 1;
    u128::from_le_bytes(digest) as u64 & mask
}

impl<T: Record> Dataset<T> {
    /// The records in a random order. The same seed and input give the same order.
    #[track_caller]
    pub fn shuffle(&self, seed: u64) -> Self {
        // The seed is inverted, so that `sample` and `shuffle` with equal seeds are independent.
        let numbered =
            self.concatenated(Operation::here("shuffle"), None, move |place, record, out, next: &Next<(u64, T)>| {
                let number = random_number(!seed, place);
                next((number, record), out);
            });
        numbered.sort_by(|(number, _)| *number).values()
    }
}

impl<T: Item + ?Sized> Dataset<T> {
    /// The records of this dataset, and then those of the other.
    #[track_caller]
    pub fn concat(&self, other: &Self) -> Self {
        self.concatenated(Operation::here("concat"), Some(other), |_, record, out, next: &Next<T>| next(record, out))
    }

    /// Keeps each record with the probability `fraction`. The same seed and input give the same records.
    ///
    /// # Panics
    /// If `fraction` is not from 0 to 1.
    #[track_caller]
    pub fn sample(&self, fraction: f64, seed: u64) -> Self {
        assert!((0.0..=1.0).contains(&fraction), "fraction must be from 0 to 1, not {fraction}");
        self.concatenated(Operation::here("sample"), None, move |place, record, out, next: &Next<T>| {
            let threshold = fraction * (1u64 << RANDOM_BITS) as f64;
            let number = random_number(seed, place) as f64;
            if number < threshold {
                next(record, out);
            }
        })
    }

    /// The first `n` records, as for [`Dataset::take`]. An action runs a separate job to collect them in memory before
    /// it runs the remaining operations. An app cannot use this operation.
    #[track_caller]
    pub fn limit(&self, n: usize) -> Self {
        let operation = Operation::here("limit");
        let records = self.clone();
        let lower = move |planner: &mut Planner, next| {
            let taken = if planner.mode == Mode::Local { records.take(n) } else { Ok(Vec::new()) };
            let stored = match taken.and_then(|taken| store::<T::Owned, T>(operation, taken)) {
                Ok(stored) => Ok(stored),
                Err(e) => {
                    let first_error = planner.failed.get_or_insert(e);
                    Err(first_error.to_string())
                }
            };
            let stage = lower_stored(operation, planner, stored.as_ref().map_err(Clone::clone), next);
            if let Ok((folder, _)) = stored {
                planner.folders.push(folder);
            }
            stage
        };

        let node = Arc::new(Node { operation, sources: Vec::new() });
        Self {
            node,
            lower: Arc::new(lower),
            settings: self.settings.clone(),
            lines_of: None,
            allows_empty: self.allows_empty,
        }
    }

    /// Concatenates this dataset and `other`, if given. Calls `f` with each record and its position, which is its part
    /// number and its offset in that part.
    fn concatenated<U: Item + ?Sized>(
        &self,
        operation: Operation,
        other: Option<&Self>,
        f: impl Fn([u64; 2], T::Arg<'_>, &mut Out<'_, '_>, &Next<U>) + Copy + Send + Sync + 'static,
    ) -> Dataset<U> {
        let mut sides = vec![self.clone()];
        if let Some(other) = other {
            sides.push(other.clone());
        }
        self.then(operation, other.map(|other| &other.node), move |planner, after: Next<U>| {
            let steps: Vec<Step> = sides.iter().map(|side| planner.emitted(side, as_values::<T>())).collect();
            let step = planner.add(operation, |chain, name| chain.concat(name, &steps));
            Stage::Source(step.map_places(move |place, value, pairs| {
                let mut out = Out::new(pairs, value);
                out.decoded(T::decode(value), |record, out| f(place, record, out, &after));
            }))
        })
    }
}
