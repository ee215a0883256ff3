//! Finds the sources that a table has had under another name, because a project was moved, copied or mounted elsewhere.
//!
//! Only a source that the table does not know can have moved. A move is certain if the old place is gone, and a
//! file has kept its name and its exact time, or the source has kept its position beside a table that has moved. If the
//! old place is still there, or only the content is equal, the user must settle the doubt.

use std::collections::{BTreeMap, BTreeSet};

use super::{Offered, Selection, prefixes};
use crate::error::{Advice, Message};
use crate::output::table::ledger::{Known, Ledger};

/// A recorded input, and an offered file that has the same length and the same name within its source.
struct Pair<'s> {
    /// Their name within their sources.
    name: &'s str,
    known: &'s Known,
    file: &'s Offered,
}

impl Pair<'_> {
    fn has_same_time(&self) -> bool {
        self.file.has_exact_time && self.file.has_time_of(self.known)
    }

    fn has_same_content(&self) -> bool {
        match self.known.digest.zip(self.file.digest) {
            Some((known, offered)) => known == offered,
            None => self.file.has_time_of(self.known),
        }
    }

    fn may_be_same(&self) -> bool {
        self.known.digest.zip(self.file.digest).is_none_or(|(known, offered)| known == offered)
    }
}

/// A source's new name and its old one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Move {
    pub(super) new: String,
    pub(super) old: String,
}

impl Selection<'_> {
    /// Finds the moves that are certain. `is_vacated(old, new)` says whether the folder `old` is gone, or is the same as
    /// `new`.
    pub fn find_moves(&mut self, is_vacated: impl Fn(&str, &str) -> bool) {
        self.find_moved_upstreams();

        let mut certain = Vec::new();
        for (candidate, pairs) in self.candidates() {
            if pairs.iter().any(Pair::has_same_time) && is_vacated(&candidate.old, &candidate.new) {
                certain.push(candidate);
            }
        }

        for candidate in self.moved_with_table() {
            if self.choices.moved != Some(false) && is_vacated(&candidate.old, &candidate.new) {
                certain.push(candidate);
            }
        }

        for found in certain {
            self.rename(&found);
        }
    }

    /// The unknown sources that lie where a known one lay, as seen from the table, which has a new folder.
    fn moved_with_table(&self) -> Vec<Move> {
        let old_home = &self.ledger.home;
        let new_home = &self.append.home;
        if old_home == new_home {
            return Vec::new();
        }

        let mut moves = Vec::new();
        for new in self.sources.iter().filter(|source| !self.ledger.knows(source)) {
            let mut parents = prefixes(old_home).zip(prefixes(new_home));
            let old = parents.find_map(|(old_parent, new_parent)| {
                let is_folder = !old_parent.is_empty() && !new_parent.is_empty();
                let relative = new.strip_prefix(new_parent)?;
                is_folder.then(|| format!("{old_parent}{relative}"))
            });

            if let Some(old) = old
                && self.ledger.knows(&old)
                && self.source_of(&old).is_none()
            {
                moves.push(Move { new: new.clone(), old });
            }
        }
        moves
    }

    /// Settles the doubtful moves as the user has chosen.
    pub(super) fn settle_moves(&mut self) -> Result<(), Message> {
        if self.choices.moved == Some(false) {
            return Ok(());
        }
        if self.choices.moved.is_none()
            && let Some(first_new) = self.files.keys().find(|name| !self.ledger.inputs.contains_key(*name))
        {
            check_alias(&self.ledger, first_new)?;
        }

        let mut doubtful = Vec::new();
        for (candidate, pairs) in self.candidates() {
            if self.is_doubtful(&candidate, &pairs) {
                let alike = pairs.iter().filter(|pair| pair.may_be_same()).map(|pair| pair.name.to_string());
                doubtful.push((candidate, Vec::from_iter(alike)));
            }
        }
        doubtful.sort_by_key(|(_, alike)| std::cmp::Reverse(alike.len()));

        for (candidate, alike) in doubtful {
            let Move { new, old } = &candidate;
            if self.choices.moved.is_none() {
                let name = &alike[0];
                return Err(Message::advised(
                    format!("{new}{name} looks like its input {old}{name}"),
                    Advice::SayIfMoved,
                ));
            }

            self.rename(&candidate);
            for name in alike {
                self.take_stamp(&format!("{new}{name}"));
            }
        }

        for candidate in self.moved_with_table() {
            let Move { new, old } = &candidate;
            if self.choices.moved.is_none() {
                return Err(Message::advised(
                    format!("it was copied, and {new} may be a copy of its source {old}"),
                    Advice::SayIfMoved,
                ));
            }
            self.rename(&candidate);
        }
        Ok(())
    }

    /// Whether these pairs are more than chance. Each day may have a folder with files of the same names, of which some
    /// have the same size, or even the same content.
    fn is_doubtful(&self, Move { new, old }: &Move, pairs: &[Pair<'_>]) -> bool {
        let equal = pairs.iter().filter(|pair| pair.has_same_content()).count();
        let alike = pairs.iter().filter(|pair| pair.may_be_same()).count();
        let is_half = |count: usize| {
            let offered = self.files.range(new.clone()..).take_while(|(name, _)| name.starts_with(new));
            count > 0 && self.ledger.below(old).zip(offered).nth(2 * count).is_none()
        };

        let has_same_name = new.rsplit('/').nth(1) == old.rsplit('/').nth(1);
        if has_same_name || self.choices.moved == Some(true) {
            return equal > 0 || is_half(alike);
        }
        is_half(equal)
    }

    /// The places that unknown sources may have come from, each with the files that suggest it.
    fn candidates(&self) -> BTreeMap<Move, Vec<Pair<'_>>> {
        let unknown: BTreeSet<&str> =
            self.sources.iter().map(String::as_str).filter(|source| !self.ledger.knows(source)).collect();
        let mut candidates: BTreeMap<Move, Vec<Pair<'_>>> = BTreeMap::new();
        if unknown.is_empty() {
            return candidates;
        }

        let mut offered: BTreeMap<(&str, u64), Vec<(&str, &Offered)>> = BTreeMap::new();
        for (name, file) in &self.files {
            if let Some(source) = self.source_of(name)
                && unknown.contains(source)
                && file.len > 0
            {
                offered.entry((&name[source.len()..], file.len)).or_default().push((source, file));
            }
        }

        for (full_name, known) in &self.ledger.inputs {
            // A file in one of this job's sources has not moved to another.
            let Some(len) = known.len() else { continue };
            if self.source_of(full_name).is_some() {
                continue;
            }

            for old in prefixes(full_name) {
                let name = &full_name[old.len()..];
                for (new, file) in offered.get(&(name, len)).into_iter().flatten() {
                    let candidate = Move { new: new.to_string(), old: old.into() };
                    candidates.entry(candidate).or_default().push(Pair { name, known, file });
                }
            }
        }
        candidates
    }

    /// Gives the recorded inputs of a source their new names, unless an earlier move has filled that source.
    pub(super) fn rename(&mut self, Move { new, old }: &Move) {
        if self.ledger.knows(new) {
            return;
        }

        // If files were moved into a folder of their source, the others are still where they were.
        let is_inner = new.starts_with(old);
        let renamed = |name: &str| Some(format!("{new}{}", name.strip_prefix(old)?));
        let names: Vec<String> = self.ledger.below(old).map(|(name, _)| name.clone()).collect();
        for name in names {
            if let Some(new_name) = renamed(&name)
                && (!is_inner || self.files.contains_key(&new_name))
                && let Some(known) = self.ledger.inputs.remove(&name)
            {
                self.ledger.inputs.insert(new_name, known);
                self.is_revised = true;
            }
        }

        if !is_inner {
            let upstreams = std::mem::take(&mut self.ledger.upstreams).into_iter();
            self.ledger.upstreams = upstreams.map(|(folder, up)| (renamed(&folder).unwrap_or(folder), up)).collect();
        }
    }

    /// Takes an offered file for the recorded one of its name, unless their digests differ.
    fn take_stamp(&mut self, name: &str) {
        if let Some(known) = self.ledger.inputs.get_mut(name)
            && let Some(file) = self.files.get(name)
            && known.len() == Some(file.len)
            && (Pair { name, known, file }).may_be_same()
        {
            known.stamp.clone_from(&file.stamp);
            known.digest = file.digest.or(known.digest);
        }
    }
}

/// Fails if one of `name` and the recorded names is a local path and the other is a name in a cluster's folder, so that
/// both may refer to the same file.
fn check_alias(ledger: &Ledger, name: &str) -> Result<(), Message> {
    let may_be_alias = |other: &&String| {
        let either_is_url = name.contains("://") || other.contains("://");
        let only_one_is_local = name.starts_with('/') != other.starts_with('/');
        only_one_is_local && !either_is_url
    };

    match ledger.inputs.keys().find(may_be_alias) {
        Some(other) => {
            let problem = format!(
                "its inputs have names such as {other}, so it cannot tell whether it already has {name}; \
             fill it either on a cluster or without one, or "
            );
            Err(Message::from(problem) + Advice::CompareFiles)
        }
        None => Ok(()),
    }
}
