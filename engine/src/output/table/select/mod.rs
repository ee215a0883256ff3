//! Decides which files a job with `--only-new` reads. A file is known by its source, its name within that, and its
//! `content`. `moves` finds sources that have a new place, `renames` finds single files that have, and `upstream` follows
//! a source that is a table. `rebuild` and `unrecorded` refuse jobs that could lose or double rows. `mirror` also
//! follows deletions, and changes of the script.
//!
//! A [`Selection`] does no I/O. Its caller answers its questions, in this order:
//!
//! 1. Read the tables in [`Selection::possible_upstreams`], and pass each to [`Selection::add_upstream`].
//! 2. Call [`Selection::find_moves`].
//! 3. Feed each of [`Selection::examiners`] its file, and call [`Selection::add_examined`].
//! 4. Look up the files in [`Selection::unoffered`], and call [`Selection::set_len`] for each.
//! 5. Call [`Selection::finish`].

mod content;
mod examiner;
mod mirror;
mod moves;
mod reading;
mod rebuild;
mod renames;
mod unrecorded;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};

use super::append::Removal;
use super::ledger::{FIRST_NUMBERED, Known, Ledger, PARTLY_READ, UNTRACED, stamp};
use super::{Append, Changed, Choices, Table};
use crate::error::{Advice, Message};
use crate::mem::digest::Digest;
use crate::output::commit::PartEntry;
pub(super) use content::Content;
pub use examiner::{Examined, Examiner};
use unrecorded::Unrecorded;

/// The most bytes of new files that a job reads for their digests, unless the files are on its own machine.
pub const MAX_DIGESTED_BYTES: u64 = 4 << 30;

/// A file among a job's inputs.
#[derive(Clone, Debug)]
pub struct File {
    /// Its absolute path, its URL, or its name in a cluster's folder.
    pub name: String,
    /// Its size in bytes.
    pub len: u64,
    /// Changes whenever its content does, such as its modification time or its ETag.
    pub version: String,
    /// Whether `version` is a time with a fraction of a second, which an unrelated file is unlikely to have.
    pub has_exact_time: bool,
}

/// A [`File`], without its name.
struct Offered {
    len: u64,
    stamp: String,
    has_exact_time: bool,
    digest: Option<Digest>,
    /// Its decompressed bytes.
    content: Option<Content>,
    /// The recorded contents that it begins with.
    beginnings: Vec<Content>,
}

/// Why the rows of a recorded input are out of date.
#[derive(Clone)]
enum Stale {
    /// The input was merged with rows that the table has not had. A redo changes no row, so it needs no permission.
    Merged,
    /// A mirror must lose its rows, or try its skipped records again.
    Outdated,
    /// Holds the refusal for a job that has not asked for a redo.
    Changed(Message),
}

/// The inputs of a job, while they are compared with those that its table has recorded.
pub struct Selection<'t> {
    choices: Choices,
    append: Append,
    parts: &'t [PartEntry],
    ledger: Ledger,
    /// Whether `ledger` differs from the table's.
    is_revised: bool,
    unrecorded: Unrecorded,

    sources: BTreeSet<String>,
    files: BTreeMap<String, Offered>,
    /// The present lengths of recorded inputs that are not offered; `None` for those that are gone.
    unoffered_lens: BTreeMap<String, Option<u64>>,
    /// The tables among the sources, by their folders.
    upstreams: BTreeMap<String, Table>,
    stale: BTreeMap<String, Stale>,

    /// For a mirror: the recipe that it has recorded, the files of the job's other inputs, and their digests.
    recipe: Option<Digest>,
    lookups: Vec<File>,
    lookup_digests: BTreeMap<String, Option<Digest>>,
}

impl<'t> Selection<'t> {
    /// `sources` are the folders that the user has named, each with a slash at its end. The source of a file outside
    /// of these is its own folder.
    pub fn new(table: Option<&'t Table>, choices: &Choices, sources: BTreeSet<String>, files: Vec<File>) -> Self {
        let mut choices = *choices;
        if choices.mirror.is_some() {
            choices.changed = Some(Changed::Redo);
            choices.allows_empty = true;
        }

        let mut selection = Self {
            choices,
            append: Append::begin(table, &choices),
            parts: table.map_or(&[], |table| &table.manifest.parts),
            ledger: table.map(|table| table.log.ledger.clone()).unwrap_or_default(),
            is_revised: false,
            unrecorded: table.map_or(Unrecorded::Nothing, Unrecorded::of),
            sources,
            files: BTreeMap::new(),
            unoffered_lens: BTreeMap::new(),
            upstreams: BTreeMap::new(),
            stale: BTreeMap::new(),
            recipe: table.and_then(|table| table.log.recipe),
            lookups: Vec::new(),
            lookup_digests: BTreeMap::new(),
        };

        for File { name, len, version, has_exact_time } in files {
            if selection.source_of(&name).is_none() {
                let folder = prefixes(&name).next().unwrap_or_default();
                selection.sources.insert(folder.into());
            }
            let stamp = stamp(len, &version);
            let file = Offered { len, stamp, has_exact_time, digest: None, content: None, beginnings: Vec::new() };
            selection.files.insert(name, file);
        }
        selection
    }

    /// Names the table's own folder on this machine, with a slash at its end. If it has changed, the sources beside it
    /// may have moved too.
    pub fn set_home(&mut self, folder: String) {
        self.append.home = folder;
    }

    /// The innermost source that a name lies in.
    fn source_of<'n>(&self, name: &'n str) -> Option<&'n str> {
        prefixes(name).find(|prefix| self.sources.contains(*prefix))
    }

    /// Starts the job. It must read the files for which [`Append::records`] is true.
    ///
    /// # Errors
    /// Fails, with the reason and a way out, if the job could double rows or keep wrong ones.
    pub fn finish(mut self) -> Result<Append, Message> {
        self.append.recipe = self.choices.mirror.map(|mirror| self.recipe_of(mirror));
        if self.choices.rebuilds {
            self.check_rebuild()?;
            self.forget_all();
        } else if let Some(mirror) = self.choices.mirror {
            self.follow_inputs(mirror)?;
        } else {
            self.settle_moves()?;
            self.follow_upstreams()?;
            self.follow_renames()?;
            self.compare_files();
            if self.choices.replaces_partitions {
                self.reread_all();
            } else {
                self.settle_unrecorded()?;
                self.redo_stale()?;
            }
        }

        let mut inputs = BTreeMap::new();
        for (name, file) in self.files {
            if self.ledger.inputs.contains_key(&name) {
                continue;
            }
            if let Some(digest) = file.digest {
                self.append.digests.insert(name.clone(), digest);
            }
            if let Some(content) = file.content {
                self.append.contents.insert(name.clone(), content);
            }
            inputs.insert(name, file.stamp);
        }

        self.append.inputs = Some(inputs);
        self.append.upstreams = self.upstreams.into_iter().map(|(folder, table)| (folder, table.log.id)).collect();
        if self.is_revised {
            self.append.revision = Some(self.ledger);
        }
        Ok(self.append)
    }

    /// Starts a job that records no inputs. If it reads a new file of a recorded source, nobody
    /// knows which rows of that file the table then has, so a later job must not simply add it.
    pub fn finish_unrecorded(mut self) -> Append {
        if self.choices.replaces_partitions {
            self.note_earlier(|_| true);
        }

        let is_unclear = |name: &&String| {
            let has_known_source = self.source_of(name).is_some_and(|source| self.ledger.knows(source));
            has_known_source && !self.ledger.inputs.contains_key(*name)
        };
        let unclear: Vec<String> = self.files.keys().filter(is_unclear).cloned().collect();
        if unclear.is_empty() {
            return self.append;
        }

        for name in unclear {
            self.ledger
                .inputs
                .insert(name, Known { stamp: PARTLY_READ.into(), digest: None, content: None, batch: UNTRACED });
        }
        self.append.revision = Some(self.ledger);
        self.append
    }

    /// Records the new stamps of files whose content is the same, and notes the others as stale.
    fn compare_files(&mut self) {
        let mut were_empty = BTreeSet::new();
        for (name, file) in &self.files {
            let is_immutable = self.is_upstream_part(name);
            let Some(known) = self.ledger.inputs.get_mut(name) else { continue };
            if known.stamp == file.stamp {
                continue;
            }

            let is_partly_read = known.stamp == PARTLY_READ;
            let is_same = !is_partly_read && (is_immutable || file.is_same_as(known));
            // A job that reads whole files has a record for an empty one.
            if !is_same && known.is_empty() && self.choices.mirror.is_none() {
                were_empty.insert(name.clone());
            } else if is_same || self.choices.changed == Some(Changed::Accept) {
                known.describe(file);
                self.is_revised = true;
            } else {
                self.stale.insert(name.clone(), Stale::Changed(changed_file(name, known)));
            }
        }
        self.forget(|name| were_empty.contains(name));
    }

    fn forget_all(&mut self) {
        self.forget(|_| true);
        self.ledger.upstreams.clear();
        self.is_revised = true;
    }

    /// Forgets recorded inputs, so that the job reads those that it is offered. Returns their batches.
    fn forget(&mut self, is_chosen: impl Fn(&str) -> bool) -> BTreeSet<u64> {
        let mut batches = BTreeSet::new();
        for (name, known) in self.ledger.inputs.extract_if(.., |name, _| is_chosen(name)) {
            batches.insert(known.batch);
            self.is_revised = true;
            if let Some(file) = self.files.get_mut(&name)
                && file.stamp == known.stamp
            {
                file.digest = known.digest;
                file.content = known.content;
            }
        }
        batches
    }

    /// Notes the batches of the chosen files that are recorded and offered, and which of them have a changed input.
    fn note_earlier(&mut self, is_chosen: impl Fn(&str) -> bool) {
        for name in self.files.keys().filter(|name| is_chosen(name)) {
            if let Some(known) = self.ledger.inputs.get(name) {
                self.append.earlier.insert(name.clone(), known.batch);
            }
        }

        for (name, stale) in &self.stale {
            if let Stale::Changed(_) = stale
                && let Some(known) = self.ledger.inputs.get(name)
                && known.batch != UNTRACED
            {
                self.append.corrected.insert(known.batch, name.clone());
            }
        }
    }

    /// Lets a job that replaces partitions read all of its files.
    fn reread_all(&mut self) {
        let names: BTreeSet<String> = self.files.keys().chain(self.stale.keys()).cloned().collect();
        self.note_earlier(|_| true);

        self.append.reread = self.forget(|name| names.contains(name));
        let partly_read = self.ledger.traced_batches();

        // Earlier releases let a job replace the partitions of one of a night's files.
        self.append.corrected.retain(|batch, _| *batch >= FIRST_NUMBERED || !partly_read.contains(batch));
    }

    /// Lets the job replace the batches of all stale inputs.
    fn redo_stale(&mut self) -> Result<(), Message> {
        let mut batches = BTreeMap::new();
        for (name, stale) in &self.stale {
            let Some(known) = self.ledger.inputs.get(name) else { continue };
            if let Stale::Changed(refusal) = stale
                && self.choices.changed != Some(Changed::Redo)
            {
                return Err(refusal.clone());
            }

            if known.batch == UNTRACED {
                let problem = format!("it must read its input {name} again, but cannot tell which rows came from it");
                return Err(Message::advised(problem, Advice::Rebuild));
            }
            batches.entry(known.batch).or_insert(name);
        }

        let mut members = BTreeSet::new();
        for (name, known) in &self.ledger.inputs {
            let Some(cause) = batches.get(&known.batch) else { continue };
            let is_needed = !known.is_empty() && !self.stale.contains_key(name);
            if is_needed && !self.files.contains_key(name) {
                let problem = format!(
                    "it cannot tell the rows of its input {cause} from those of {name}, which is not among the inputs; \
                     bring that file back, or "
                );
                return Err(Message::from(problem) + Advice::Rebuild);
            }
            members.insert(name.clone());
        }

        if !members.is_empty() {
            self.note_earlier(|name| members.contains(name));
            self.append.removal = Removal::Batches(self.forget(|name| members.contains(name)));
        }
        Ok(())
    }
}

impl Table {
    /// Whether the table has recorded an input in this folder, whose name ends in a slash, or a file of that name.
    pub fn knows_source(&self, source: &str) -> bool {
        self.log.ledger.knows(source)
    }

    /// Whether the table has recorded any input.
    pub fn has_inputs(&self) -> bool {
        !self.log.ledger.inputs.is_empty()
    }

    /// Checks that a job with these sources may overwrite the table in `folder`, and with it the record of its inputs.
    /// A job that `rebuilds` the table records its own.
    ///
    /// # Errors
    /// Fails, with the reason, if the next job with `--only-new` would add the same rows again.
    pub fn check_overwrite(&self, folder: &str, sources: &BTreeSet<String>, rebuilds: bool) -> Result<(), Message> {
        const FORGETS: &str = "the job would forget which files it has had, so that the next one would add them again";
        if !self.has_inputs() {
            return Ok(());
        }

        if sources.iter().any(|source| source.starts_with(folder)) {
            return Err(Message::advised(FORGETS, Advice::KeepInputs));
        }
        if !rebuilds && sources.iter().any(|source| self.knows_source(source)) {
            return Err(Message::advised(FORGETS, Advice::RecordInputs));
        }
        Ok(())
    }
}

/// The source that a folder or a glob stands for.
pub fn source_of(pattern: &str) -> String {
    match pattern.find(['*', '?', '[', '{']) {
        Some(wildcard) => prefixes(&pattern[..wildcard]).next().unwrap_or_default().into(),
        None => format!("{}/", pattern.trim_end_matches('/')),
    }
}

/// The beginnings of a name that are folders, longest first, each with its slash. The last one is empty.
fn prefixes(name: &str) -> impl Iterator<Item = &str> {
    name.rmatch_indices('/').map(|(slash, _)| &name[..=slash]).chain([""])
}

fn changed_file(name: &str, known: &Known) -> Message {
    if known.stamp == PARTLY_READ {
        return Message::advised(
            format!("a job has written rows of {name}, and has not recorded that file"),
            Advice::SettlePartlyRead,
        );
    }

    let replace = if known.batch == UNTRACED { Advice::Rebuild } else { Advice::RedoChange };
    let problem = format!("its input {name} has changed since it was added");
    Message::advised(problem, Advice::AcceptChange) + ", or " + replace
}
