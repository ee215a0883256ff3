//! Follows a source that is a table by its commits. Its parts never change, but its commits remove them.
//!
//! If it has merged parts that were all read, the merged ones count as read too. So does a part that was only
//! rewritten with new columns. Any other removal makes the rows that came from those parts stale.

use std::collections::{BTreeMap, BTreeSet};

use super::moves::Move;
use super::{Selection, Stale, prefixes};
use crate::error::{Advice, Message};
use crate::output::table::history::Record;
use crate::output::table::ledger::{Known, PARTLY_READ, UNTRACED};
use crate::output::table::listed::{is_versioned, partition_of, version_of};
use crate::output::table::{Action, Changed, Table};

/// The parts of one partition that a commit has removed and added, by their full names.
#[derive(Default)]
struct Exchange {
    removed: Vec<String>,
    added: Vec<String>,
}

impl Selection<'_> {
    /// The folders that may be tables with parts among the inputs, each with a slash at its end.
    pub fn possible_upstreams(&self) -> BTreeSet<String> {
        let recorded = self.ledger.inputs.keys().filter(|name| is_versioned(name) && self.source_of(name).is_some());
        let parts = self.files.keys().filter(|name| is_versioned(name)).chain(recorded);
        let folders: BTreeSet<&str> = parts.filter_map(|name| prefixes(name).next()).collect();

        let mut possible = BTreeSet::new();
        for folder in folders {
            // Partitions have names such as `day=1`. So may a table, and a folder of `--split-by-key` need not.
            let is_partition =
                |folder: &&str| folder.trim_end_matches('/').rsplit('/').next().is_some_and(|last| last.contains('='));
            let mut above = prefixes(folder).skip_while(is_partition);
            let innermost = above.next();
            if innermost == Some(folder) {
                possible.extend(above.next());
            }
            possible.extend(innermost);
            possible.extend(self.source_of(folder));
        }
        possible.into_iter().filter(|folder| !folder.trim_end_matches('/').is_empty()).map(String::from).collect()
    }

    /// Says that a folder of [`Selection::possible_upstreams`] is this table. It must have been read after the inputs
    /// were listed.
    pub fn add_upstream(&mut self, folder: String, table: Table) {
        self.upstreams.insert(folder, table);
    }

    /// The innermost table that a name lies in.
    fn upstream_of<'n>(&self, name: &'n str) -> Option<&'n str> {
        prefixes(name).find(|prefix| self.upstreams.contains_key(*prefix))
    }

    /// Whether this is a part that its name identifies, so that its content needs no check.
    pub(super) fn is_upstream_part(&self, name: &str) -> bool {
        !self.upstreams.is_empty() && is_versioned(name) && self.upstream_of(name).is_some()
    }

    /// Finds the tables that have been read in another place, by their ids.
    pub(super) fn find_moved_upstreams(&mut self) {
        let mut moves = Vec::new();
        for (folder, table) in &self.upstreams {
            for (old, upstream) in &self.ledger.upstreams {
                let is_same_table = !upstream.id.is_empty() && upstream.id == table.log.id;
                if is_same_table && !self.upstreams.contains_key(old) {
                    moves.push(Move { new: folder.clone(), old: old.clone() });
                }
            }
        }

        for found in moves {
            self.rename(&found);
        }
    }

    /// Brings the recorded parts of all upstream tables up to date.
    pub(super) fn follow_upstreams(&mut self) -> Result<(), String> {
        let upstreams = std::mem::take(&mut self.upstreams);
        let mut joins = Vec::new();
        for (folder, table) in &upstreams {
            let added = parts_by_version(table);
            for record in &table.log.history {
                let added = added.get(&record.summary.version).map_or(&[][..], Vec::as_slice);
                self.follow_commit(folder, record, added, &mut joins);
            }
        }
        self.upstreams = upstreams;

        self.check_listing()?;
        self.find_vanished_parts(&mut joins);
        self.ledger.join(&joins, self.parts);
        Ok(())
    }

    /// Applies a commit of the table in `folder`, which has `added` these parts. Batches to join go to `joins`.
    fn follow_commit(&mut self, folder: &str, record: &Record, added: &[&str], joins: &mut Vec<BTreeSet<u64>>) {
        for part in &record.removed_empty {
            self.is_revised |= self.ledger.inputs.remove(&format!("{folder}{part}")).is_some();
        }

        for (old, new) in record.renames() {
            if let Some(known) = self.ledger.inputs.remove(&format!("{folder}{old}")) {
                self.ledger.inputs.insert(format!("{folder}{new}"), known);
                self.is_revised = true;
            }
        }

        let mut exchanges: BTreeMap<_, Exchange> = BTreeMap::new();
        for part in &record.removed {
            exchanges.entry(partition_of(part)).or_default().removed.push(format!("{folder}{part}"));
        }
        for part in added {
            if let Some(exchange) = exchanges.get_mut(&*partition_of(part)) {
                exchange.added.push(format!("{folder}{part}"));
            }
        }

        let action = record.summary.action;
        let keeps_rows = action == Action::Compact || self.choices.changed == Some(Changed::Accept);
        for Exchange { removed, added } in exchanges.into_values() {
            let is_read = |name: &&String| self.ledger.inputs.contains_key(*name) && self.source_of(name).is_some();
            let read: Vec<&String> = removed.iter().filter(is_read).collect();
            if read.is_empty() {
                continue;
            }

            let is_current =
                |name: &&String| !self.stale.contains_key(*name) && self.ledger.inputs[*name].stamp != PARTLY_READ;
            let has_all_rows = read.len() == removed.len() && read.iter().all(is_current);
            if keeps_rows && (has_all_rows || added.is_empty()) {
                joins.push(self.substitute(&read, added));
                continue;
            }

            let stale = if keeps_rows { Stale::Merged } else { Stale::Changed(changed_table(folder, record)) };
            for name in read {
                self.stale.entry(name.clone()).or_insert_with(|| stale.clone());
            }
        }
    }

    /// Records the parts `added` in place of the inputs `read`. Returns the batches that now belong together.
    fn substitute(&mut self, read: &[&String], added: Vec<String>) -> BTreeSet<u64> {
        let forgotten = read.iter().filter_map(|name| self.ledger.inputs.remove(*name));
        let mut batches: BTreeSet<u64> = forgotten.map(|known| known.batch).collect();
        if added.is_empty() {
            batches.insert(UNTRACED);
        }

        let batch = batches.first().copied().unwrap_or(UNTRACED);
        for name in added {
            self.ledger.inputs.insert(name, Known { stamp: String::new(), digest: None, content: None, batch });
        }
        self.is_revised = true;
        batches
    }

    /// Fails if a table has replaced an offered part since it was listed.
    fn check_listing(&self) -> Result<(), String> {
        for (folder, table) in &self.upstreams {
            let history = table.log.history.iter();
            let mut removed =
                history.flat_map(|record| record.removed.iter().chain(&record.removed_empty).chain(&record.renamed));
            if removed.any(|part| self.files.contains_key(&format!("{folder}{part}"))) {
                let table = folder.trim_end_matches('/');
                return Err(format!("another job has changed its input {table} meanwhile; run this job again"));
            }
        }
        Ok(())
    }

    /// Handles the recorded parts that a table no longer has, although none of the commits that it remembers has removed
    /// them.
    fn find_vanished_parts(&mut self, joins: &mut Vec<BTreeSet<u64>>) {
        let mut vanished = BTreeMap::new();
        for (folder, table) in &self.upstreams {
            let listed: BTreeSet<&str> = table.manifest.parts.iter().map(|part| part.name.as_str()).collect();
            for (name, _) in self.ledger.below(folder) {
                let is_ours =
                    is_versioned(name) && self.upstream_of(name) == Some(folder) && self.source_of(name).is_some();
                if is_ours && !listed.contains(&name[folder.len()..]) && !self.stale.contains_key(name) {
                    vanished.insert(name.clone(), replaced_table(folder));
                }
            }
        }

        if self.choices.changed == Some(Changed::Accept) {
            let mut batches = self.forget(|name| vanished.contains_key(name));
            batches.insert(UNTRACED);
            joins.push(batches);
        } else {
            self.stale.extend(vanished.into_iter().map(|(name, refusal)| (name, Stale::Changed(refusal))));
        }
    }
}

/// The parts that each commit has added, as far as the table still has or remembers them. Renamed parts are not new.
fn parts_by_version(table: &Table) -> BTreeMap<u64, Vec<&str>> {
    let present = table.manifest.parts.iter().filter(|part| part.summary.records > 0).map(|part| &part.name);
    let removed = table.log.history.iter().flat_map(|record| record.removed.iter().chain(&record.renamed));
    let copies: BTreeSet<String> = table.log.history.iter().flat_map(Record::renames).map(|(_, new)| new).collect();

    let mut parts: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for name in present.chain(removed).filter(|name| !copies.contains(*name)) {
        if let Some(version) = version_of(name) {
            parts.entry(version).or_default().push(name);
        }
    }
    parts
}

fn changed_table(folder: &str, record: &Record) -> Message {
    let table = folder.trim_end_matches('/');
    let version = record.summary.version;
    let action = record.summary.action.name();
    Message::advised(
        format!("version {version} of its input {table} ({action}) has removed rows that were already added"),
        Advice::FollowRemoval,
    )
}

fn replaced_table(folder: &str) -> Message {
    let table = folder.trim_end_matches('/');
    Message::advised(format!("its input {table} no longer has parts that were already added"), Advice::SettleLostParts)
}
