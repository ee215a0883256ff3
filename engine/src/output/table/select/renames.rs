//! Finds the single files that a table has had under another name, because they were renamed, moved, compressed or
//! rotated. Their records get the new names, so their rows are not added again.
//!
//! A *departure* is a recorded input that is no longer in its place, and an *arrival* is a file that the table does not
//! know under its name. They are paired one to one by the clues that they share, strongest first. A file with the bytes
//! of one that is still in its place is data of its own.

use std::collections::{BTreeMap, BTreeSet};

use super::content::{Content, lasting, unpacked_name};
use super::{Offered, Selection};
use crate::error::{Advice, Message};
use crate::output::table::ledger::Known;

/// Separates the name of a deleted input from a number, if another input has taken that name. No file has such a name.
const REPLACED: &str = "//";
/// Number of the departures with the same clue that are compared with an arrival.
const MAX_CANDIDATES: usize = 100;

/// Something that a departure and an arrival have in common, strongest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Clue<'s> {
    /// The bytes and the modification time.
    Timed(Content, &'s str),
    /// The length, and the modification time or ETag. It counts if either has no digest.
    Stamp(&'s str),
    Bytes(Content),
    /// The name, but for its extensions. It counts if only decompressing the departure could compare them.
    Name(&'s str),
    /// The arrival begins with all bytes of the departure.
    Beginning(Content),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Certain,
    /// It may also be a new file that equals a deleted one.
    Doubtful,
}

struct Departure<'s> {
    name: &'s str,
    known: &'s Known,
    /// The other file that now has its name.
    successor: Option<&'s Offered>,
}

struct Arrival<'s> {
    name: &'s str,
    file: &'s Offered,
    /// The other input that is recorded under its name.
    predecessor: Option<&'s Known>,
}

/// The departures that share a clue with an arrival.
#[derive(Default)]
struct Candidates<'s> {
    arrivals: Vec<Arrival<'s>>,
    departures: Vec<Departure<'s>>,
    /// For each clue, the positions of its arrivals.
    arrivals_by_clue: BTreeMap<Clue<'s>, Vec<usize>>,
}

struct Rename {
    old: String,
    new: String,
    verdict: Verdict,
    /// Whether the file would now give other rows.
    is_changed: bool,
}

impl Selection<'_> {
    /// The recorded inputs that the job is not offered, and of which it must know whether they still exist.
    pub fn unoffered(&mut self) -> BTreeSet<String> {
        if self.choices.mirror.is_some() && !self.choices.rebuilds {
            return BTreeSet::new();
        }

        // The files of a source that the user says has moved are looked up in its new place.
        if self.choices.moved == Some(true) {
            let settled = self.settle_moves();
            debug_assert!(settled.is_ok(), "only a question without an answer fails");
        }

        let departures = self.candidates_for_renames().departures;
        let unoffered = departures.iter().filter(|departure| departure.successor.is_none());
        let names = unoffered.map(|departure| departure.name).chain(self.left_out_of_rebuild());
        names.filter(|name| !is_replaced(name)).map(String::from).collect()
    }

    /// Says what the file of one of [`Selection::unoffered`] is now: its length, or `None` if it is gone. A caller that
    /// cannot look there says nothing.
    pub fn set_len(&mut self, name: String, len: Option<u64>) {
        self.unoffered_lens.insert(name, len);
    }

    /// Whether a name lies in one of the folders that the job reads.
    pub fn is_in_sources(&self, name: &str) -> bool {
        self.source_of(name).is_some()
    }

    /// Whether a recorded input that is not offered is still in its place; `None` if that is unknown.
    pub(super) fn is_in_place(&self, name: &str, known: &Known) -> Option<bool> {
        if is_replaced(name) {
            return Some(false);
        }

        let len = *self.unoffered_lens.get(name)?;
        Some(len.is_some_and(|len| known.len().is_none_or(|recorded| recorded == len)))
    }

    /// Gives the records of renamed inputs their new names.
    pub(super) fn follow_renames(&mut self) -> Result<(), Message> {
        self.skip_repacked_copies();

        let mut records = Vec::new();
        for Rename { old, new, verdict, is_changed } in self.find_renames() {
            // A rebuild reads the file either way.
            if verdict == Verdict::Doubtful && self.choices.moved.is_none() && !self.choices.rebuilds {
                let old = original_name(&old);
                return Err(Message::advised(
                    format!("{new} looks like its input {old}, which is gone"),
                    Advice::SayIfMoved,
                ));
            }

            let Some(mut known) = self.ledger.inputs.remove(&old) else { continue };
            if is_changed {
                known.stamp = format!("{} renamed", known.len().unwrap_or_default());
                known.digest = None;
                known.content = None;
            } else if let Some(file) = self.files.get(&new) {
                known.describe(file);
            }
            records.push((new, known));
        }

        // Names are taken only now, because a rotation passes each name on to the next file.
        for (name, known) in records {
            self.is_revised = true;
            let Some(deleted) = self.ledger.inputs.insert(name.clone(), known) else { continue };
            let prefix = format!("{name}{REPLACED}");
            let mut unused = (self.ledger.below(&prefix).count()..).map(|number| format!("{prefix}{number}"));
            if let Some(unused) = unused.find(|name| !self.ledger.inputs.contains_key(name)) {
                self.ledger.inputs.insert(unused, deleted);
            }
        }
        Ok(())
    }

    /// Ignores `a.gz` while the input `a` with the same data is still there, as after `gzip --keep`, and the reverse.
    fn skip_repacked_copies(&mut self) {
        let mut copies = Vec::new();
        for (name, known, file) in self.side_by_side() {
            let (None, Some(file)) = (known, file) else { continue };
            let Some(data) = file.data(name) else { continue };

            let stem = unpacked_name(name).unwrap_or(name);
            let with_dot = format!("{stem}.");
            let packed = self.ledger.below(&with_dot).take(MAX_CANDIDATES);
            let packed = packed.filter(|(other, _)| unpacked_name(other) == Some(stem));
            let is_original = |(other, known): (&String, &Known)| {
                known.data(other) == Some(data) && self.files.get(other).is_some_and(|file| file.is_same_as(known))
            };
            if self.ledger.inputs.get_key_value(stem).into_iter().chain(packed).any(is_original) {
                copies.push(name.to_string());
            }
        }

        for name in copies {
            self.files.remove(&name);
        }
    }

    fn candidates_for_renames(&self) -> Candidates<'_> {
        let mut candidates = Candidates::default();
        if self.ledger.inputs.is_empty() {
            return candidates;
        }

        for (name, predecessor, file) in self.side_by_side() {
            let Some(file) = file else { continue };
            let is_known = predecessor.is_some_and(|known| file.is_same_as(known));
            if is_known || file.len == 0 || self.is_upstream_part(name) {
                continue;
            }

            let arrival = Arrival { name, file, predecessor };
            for clue in arrival.clues() {
                candidates.arrivals_by_clue.entry(clue).or_default().push(candidates.arrivals.len());
            }
            candidates.arrivals.push(arrival);
        }
        if candidates.arrivals.is_empty() {
            return candidates;
        }

        for (name, known, successor) in self.side_by_side() {
            let Some(known) = known else { continue };
            let is_offered = successor.is_some_and(|file| file.is_same_as(known));
            if is_offered || known.len().unwrap_or_default() == 0 {
                continue;
            }

            // The user has said that the sources are not those of another place.
            let is_excluded = || self.choices.moved == Some(false) && !self.is_in_sources(name);
            let departure = Departure { name, known, successor };
            if departure.clues().any(|clue| candidates.arrivals_by_clue.contains_key(&clue)) && !is_excluded() {
                candidates.departures.push(departure);
            }
        }
        candidates
    }

    fn find_renames(&self) -> Vec<Rename> {
        let Candidates { arrivals, departures, arrivals_by_clue } = self.candidates_for_renames();
        if departures.is_empty() {
            return Vec::new();
        }

        let mut unpaired: BTreeMap<Clue<'_>, BTreeSet<usize>> = BTreeMap::new();
        for (position, departure) in departures.iter().enumerate() {
            if self.is_in_place(departure.name, departure.known) != Some(true) {
                for clue in departure.clues() {
                    unpaired.entry(clue).or_default().insert(position);
                }
            }
        }

        // An input that gave no rows cannot be doubled, so it raises no question.
        let batches_with_rows = self.batches_that_may_have_rows();
        let may_have_rows = |known: &Known| !self.ledger.dropped.is_empty() || batches_with_rows.contains(&known.batch);
        let follows_doubts = self.choices.moved != Some(false);

        let mut renames = BTreeMap::new();
        for verdict in [Verdict::Certain, Verdict::Doubtful] {
            for (clue, positions) in &arrivals_by_clue {
                for arrival in positions.iter().map(|position| &arrivals[*position]) {
                    if renames.contains_key(arrival.name) {
                        continue;
                    }

                    let fits = |position: &usize| {
                        let departure = &departures[*position];
                        let counts = verdict == Verdict::Certain || (follows_doubts && may_have_rows(departure.known));
                        counts && self.judge(*clue, departure, arrival) == Some(verdict)
                    };
                    let found = unpaired.get(clue).and_then(|all| all.iter().copied().take(MAX_CANDIDATES).find(fits));
                    let Some(position) = found else { continue };

                    let departure = &departures[position];
                    for clue in departure.clues() {
                        unpaired.entry(clue).or_default().remove(&position);
                    }

                    let has_grown = matches!(clue, Clue::Beginning(_));
                    let is_changed = has_grown || is_in_other_partition(departure.name, arrival.name);
                    let rename = Rename { old: departure.name.into(), new: arrival.name.into(), verdict, is_changed };
                    renames.insert(arrival.name, rename);
                }
            }
        }
        renames.into_values().collect()
    }

    /// Whether an arrival is the departure with which it shares a clue; `None` if it is not.
    fn judge(&self, clue: Clue<'_>, departure: &Departure<'_>, arrival: &Arrival<'_>) -> Option<Verdict> {
        let Departure { name: old, known, successor } = *departure;
        let Arrival { name: new, file, predecessor } = *arrival;
        if old == new {
            return None;
        }
        if matches!(clue, Clue::Timed(..)) {
            return Some(Verdict::Certain);
        }

        let is_gone = successor.is_some() || self.is_in_place(old, known) == Some(false);
        if !is_gone || is_in_other_partition(old, new) {
            return None;
        }

        let old = original_name(old);
        let is_repacked = codec_extension(old) != codec_extension(new);
        let is_rotated = successor.is_some() || has_related_name(old, new);
        let is_certain = match clue {
            Clue::Stamp(_) if known.digest.is_none() || file.digest.is_none() => file.has_exact_time || is_rotated,
            Clue::Bytes(_) => is_rotated || is_repacked,
            Clue::Name(_) if is_repacked && (known.data(old).is_none() || file.data(new).is_none()) => {
                modified(new, &file.stamp).is_some_and(|time| modified(old, &known.stamp) == Some(time))
            }
            Clue::Beginning(content) => {
                let has_grown_in_place = successor.is_some_and(|file| file.beginnings.contains(&content));
                let own_data = predecessor.and_then(|known| known.data(new));
                if has_grown_in_place || own_data.is_some_and(|data| file.beginnings.contains(&data)) {
                    return None;
                }
                is_rotated
            }
            _ => return None,
        };
        Some(if is_certain { Verdict::Certain } else { Verdict::Doubtful })
    }
}

impl<'s> Departure<'s> {
    fn clues(&self) -> impl Iterator<Item = Clue<'s>> + use<'s> {
        let name = original_name(self.name);
        let known = self.known;
        let shared = clues_of(name, &known.stamp, [known.stored(), known.content]);
        let stem = unpacked_name(name).unwrap_or(name);
        shared.chain([Clue::Name(stem)]).chain(known.data(name).map(Clue::Beginning))
    }
}

impl<'s> Arrival<'s> {
    fn clues(&self) -> impl Iterator<Item = Clue<'s>> + use<'s> {
        let name = self.name;
        let file = self.file;
        let shared = clues_of(name, &file.stamp, [file.stored(), file.content]);

        // A rotation may have put a number or a date before the codec's extension.
        let stem = unpacked_name(name).unwrap_or(name);
        let unnumbered = stem.trim_end_matches(|c: char| c.is_ascii_digit() || "-_.".contains(c));
        let names = [stem, unnumbered].map(Clue::Name);
        shared.chain(names).chain(file.beginnings.iter().copied().map(Clue::Beginning))
    }
}

/// The clues that departures and arrivals have alike.
fn clues_of<'s>(
    name: &str,
    stamp: &'s str,
    contents: [Option<Content>; 2],
) -> impl Iterator<Item = Clue<'s>> + use<'s> {
    let time = modified(name, stamp);
    let contents = contents.into_iter().flatten().filter(|Content(len, _)| *len > 0);
    let of_content =
        move |content| time.map(|time| Clue::Timed(content, time)).into_iter().chain([Clue::Bytes(content)]);
    contents.flat_map(of_content).chain([Clue::Stamp(lasting(stamp))])
}

/// The modification time in a stamp. An object in a bucket has an ETag instead, which equal bytes share.
fn modified<'s>(name: &str, stamp: &'s str) -> Option<&'s str> {
    let (_, version) = lasting(stamp).split_once(' ')?;
    if name.contains("://") { None } else { Some(version) }
}

fn codec_extension(name: &str) -> Option<&str> {
    unpacked_name(name).map(|stem| &name[stem.len()..])
}

/// Whether one name has all words of the other in the same order, as `done/events-monday.json` has of `events.json`.
fn has_related_name(old: &str, new: &str) -> bool {
    let contains = |long: &str, short: &str| {
        let is_separator = |c: char| !c.is_alphanumeric();
        let mut words = long.split(is_separator);
        short.split(is_separator).filter(|word| !word.is_empty()).all(|word| words.any(|other| other == word))
    };
    contains(new, old) || contains(old, new)
}

/// Whether both files lie in folders such as `day=1`, and these give their rows different values.
fn is_in_other_partition(old: &str, new: &str) -> bool {
    fn partitions(name: &str) -> BTreeSet<&str> {
        name.rsplit('/').skip(1).filter(|folder| folder.contains('=')).collect()
    }

    let old = partitions(original_name(old));
    let new = partitions(new);
    !old.is_subset(&new) && !new.is_subset(&old)
}

fn is_replaced(name: &str) -> bool {
    original_name(name) != name
}

/// The name that a recorded input had last.
pub(super) fn original_name(name: &str) -> &str {
    let without_number = name.trim_end_matches(|c: char| c.is_ascii_digit());
    without_number.strip_suffix(REPLACED).unwrap_or(name)
}
