//! Keeps a table equal to what one job over today's files would write.
//!
//! Such a table records its *recipe*: a digest of the script, and of the lookup files that it joins. While
//! the recipe stays, only the rows of changed and deleted files are replaced. A renamed file counts as deleted and new,
//! because rows may depend on their file's name.

use std::collections::BTreeSet;

use super::{Examiner, File, Selection, Stale, prefixes};
use crate::error::{Advice, Message};
use crate::mem::digest::Digest;
use crate::output::table::ledger::{Known, UNTRACED};
use crate::output::table::{Mirror, with_records};
use crate::sizes::{counted, grouped};

/// Maximum bytes of lookup files that are compared by their content. Beyond that, touching one changes the recipe.
const MAX_LOOKUP_BYTES: u64 = 256 << 20;

/// How the folders begin in which a script stores a list or a cache. A number follows.
const SCRIPT_FOLDERS: [&str; 2] = ["list-", "result-"];

/// A file's name, without the folder if that differs in each run of a script.
fn lasting_name(name: &str) -> &str {
    let mut names = name.rsplit('/');
    let last = names.next().unwrap_or_default();
    let folder = names.next().unwrap_or_default();
    let is_numbered = |name: &str, start| name.strip_prefix(start).is_some_and(|rest| rest.parse::<u64>().is_ok());
    let is_stored = is_numbered(last, "part-") && SCRIPT_FOLDERS.into_iter().any(|start| is_numbered(folder, start));
    if is_stored { last } else { name }
}

impl Selection<'_> {
    /// Names the files of the job's other inputs, in order. A mirror is computed anew if one of them changes.
    pub fn set_lookups(&mut self, files: Vec<File>) {
        self.lookup_digests = files.iter().map(|file| (file.name.clone(), None)).collect();
        self.lookups = files;
    }

    pub(super) fn examiners_of_lookups(&self) -> Vec<Examiner> {
        let files = || self.lookups.iter();
        if files().map(|file| file.len).sum::<u64>() > MAX_LOOKUP_BYTES {
            return Vec::new();
        }

        let unpacks = false;
        files().map(|file| Examiner::new(file.name.clone(), file.len, unpacks, Default::default())).collect()
    }

    pub(super) fn recipe_of(&self, mirror: Mirror) -> Digest {
        let mut text = mirror.script.to_string();
        for file in &self.lookups {
            let digest = self.lookup_digests.get(&file.name).copied().flatten();
            let content = digest.map_or_else(|| file.version.clone(), |Digest(bytes)| format!("{bytes:?}"));
            text += &serde_json::json!([lasting_name(&file.name), file.len, content]).to_string();
        }
        Digest::of(text.as_bytes())
    }

    /// Chooses the rows that go, and the files that are read.
    pub(super) fn follow_inputs(&mut self, mirror: Mirror) -> Result<(), Message> {
        if self.recipe.is_none() && with_records(self.parts).next().is_some() {
            let problem = "it is no mirror, or another job has changed it, so it may have rows that would be lost";
            return Err(Message::advised(problem, Advice::StartMirror));
        }

        self.follow_upstreams()?;
        self.check_deletions()?;
        self.compare_files();
        self.note_outdated();

        let reason = self.reason_to_rebuild(mirror);
        if let Some(reason) = reason
            && !self.files.is_empty()
        {
            if !self.ledger.inputs.is_empty() {
                self.append.note = format!("the mirror is computed anew, because {reason}");
            }
            self.append.rebuild(with_records(self.parts).next().is_some());
            self.forget_all();
            return Ok(());
        }
        self.redo_stale()
    }

    /// Fails if most inputs are gone, as after the loss of a mount. A file that has only a new name is not gone.
    fn check_deletions(&self) -> Result<(), Message> {
        if self.choices.drops_deleted {
            return Ok(());
        }

        let mut gone: Vec<(&str, &Known)> = Vec::new();
        let mut arrived = BTreeSet::new();
        for (name, known, file) in self.side_by_side() {
            match (known, file) {
                (Some(known), None) => gone.push((name, known)),
                (None, Some(file)) => arrived.extend(file.stored()),
                _ => {}
            }
        }

        let is_part = |name: &str| prefixes(name).any(|folder| self.upstreams.contains_key(folder));
        gone.retain(|(name, known)| !is_part(name) && !known.stored().is_some_and(|bytes| arrived.contains(&bytes)));
        let total = self.ledger.inputs.len();
        match gone.first() {
            Some((name, _)) if 2 * gone.len() > total => {
                let share = format!("{} of its {}", grouped(gone.len() as u64), counted(total as u64, "input"));
                let problem = format!("it would lose the rows of {share}, such as {name}");
                Err(Message::advised(problem, Advice::RestoreOrDropDeleted))
            }
            _ => Ok(()),
        }
    }

    /// Notes the inputs that are gone, and those with skipped records, which a full run would try again.
    fn note_outdated(&mut self) {
        let with_bad_records = self.ledger.batches_with_bad_records();
        let mut outdated = Vec::new();
        for (name, known, file) in self.side_by_side() {
            if known.is_some_and(|known| file.is_none() || with_bad_records.contains(&known.batch)) {
                outdated.push((name.to_string(), Stale::Outdated));
            }
        }
        self.stale.extend(outdated);
    }

    fn reason_to_rebuild(&self, mirror: Mirror) -> Option<&'static str> {
        if self.recipe != self.append.recipe {
            return Some("its script or a table that it joins has changed");
        }

        let has_new_files = self.side_by_side().any(|(_, known, _)| known.is_none());
        if mirror.mixes_inputs && (has_new_files || !self.stale.is_empty()) {
            return Some("an input has changed");
        }

        let stale_records = self.stale.keys().filter_map(|name| self.ledger.inputs.get(name));
        let stale_batches: BTreeSet<u64> = stale_records.map(|known| known.batch).collect();
        let keeps_rows = self.ledger.inputs.values().any(|known| !stale_batches.contains(&known.batch));
        if stale_batches.contains(&UNTRACED) || !(keeps_rows || stale_batches.is_empty()) {
            return Some("each of its rows may stem from a changed input");
        }
        None
    }
}
