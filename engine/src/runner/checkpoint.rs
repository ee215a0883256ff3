//! `--checkpoint`: saves the output of each task of user code, so that a later run can reuse it instead of running the
//! task.
//!
//! A task's file holds a [`Head`] as a line of JSON, the output, and the digest of both. It is reused only if the
//! code's fingerprint and the input's digest are unchanged. Files are not synced, because the digest detects a write
//! torn by a power cut like any other damage. A mapper's output is saved before it is sorted, so that it can still be
//! reused if the input grows and the job gets more parts.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this module reads and writes checkpoints")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};

use super::{Counters, Stage, packed};
use crate::error::Error;
use crate::file_system::{FolderLock, Wait, open_folder, private};
use crate::graph::{Pass, Writes};
use crate::mem::digest::{Digest, Digester, Digesting};
use crate::report::Observer;
use crate::scratch::Spool;
use crate::sizes::counted;
use crate::sync::lock;

/// Extension of task files, including temporary ones that are still being written.
const TASK: &str = ".task";
/// The file that stores the size of map tasks, in bytes of input.
const TASK_BYTES: &str = "task-bytes";
/// The file that stores the dependencies last passed to [`Checkpoint::compare`].
const DEPENDENCIES: &str = "dependencies.json";
/// Maximum number of changed dependencies that the note to the user lists.
const NAMED: usize = 5;
/// The stored task size is reused until the size for the current input differs from it by more than this factor.
const DRIFT: u64 = 4;
/// Bytes that are read at a time.
const BLOCK: usize = 256 << 10;
/// Indexes into the arrays of a [`Tally`].
const MAPS: usize = 0;
const REDUCES: usize = 1;

/// The folder that stores the saved tasks of a job, or of one of its passes.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    folder: PathBuf,
    /// Whether this is the job's last pass of user code, after which the numbers of reused tasks are reported.
    is_last: bool,
    /// Whether to reuse the previous run's task size, even if the input has grown.
    keeps_task_size: bool,
    tally: Arc<Mutex<Tally>>,
}

/// Counts of reused and damaged tasks, over all passes of a job.
#[derive(Debug, Default)]
struct Tally {
    /// Number of map tasks, and number of reduce tasks.
    total: [u64; 2],
    reused: [u64; 2],
    damaged: u64,
    /// Number of saved tasks that were stale because their code had changed. `other_input` counts those whose input had
    /// changed.
    other_code: u64,
    other_input: u64,
    is_compared: bool,
}

impl Checkpoint {
    /// The checkpoint of a job. The folder is created when the job runs.
    pub fn new(folder: PathBuf) -> Self {
        Self { folder, is_last: true, keeps_task_size: true, tally: Arc::default() }
    }

    /// Divides the input as a run without a checkpoint would. For jobs whose result depends on the boundaries of tasks.
    #[must_use]
    pub fn with_usual_tasks(self) -> Self {
        Self { keeps_task_size: false, ..self }
    }

    /// The checkpoint of one of the job's passes.
    pub fn of_pass(&self, pass: &Pass) -> Self {
        let Pass { step, round, work, source, writes, .. } = pass;
        let name = format!("{step}-{round}-{work:?}-{source}-{writes:?}").to_lowercase();
        Self { folder: self.folder.join(name), is_last: *writes == Writes::Output, ..self.clone() }
    }

    /// Tells the user which dependencies of the job's code have changed since the last run. `now` maps the name of each
    /// dependency to its digest. The note is informational: only the fingerprints of tasks decide what is reused. Calls
    /// after the first do nothing.
    pub fn compare(&self, now: &BTreeMap<String, String>, observer: &dyn Observer) {
        let was_compared = std::mem::replace(&mut lock(&self.tally).is_compared, true);
        if was_compared {
            return;
        }

        let path = self.folder.join(DEPENDENCIES);
        let before: Option<BTreeMap<String, String>> =
            fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());

        // Ignore errors: `open` reports a folder that cannot be written.
        let json = serde_json::json!(now).to_string();
        let _ = private::create_folder(&self.folder).and_then(|()| fs::write(&path, json));
        let Some(before) = before else { return };
        let names = before.keys().chain(now.keys());
        let differing = names.filter(|name| before.get(*name) != now.get(*name));

        // Prefer to name modified dependencies. Added and removed ones are usually a result of those edits.
        let is_in_both = |name: &&str| before.contains_key(*name) && now.contains_key(*name);
        let (modified, added_or_removed): (BTreeSet<_>, _) = differing.map(String::as_str).partition(is_in_both);
        let changed = if modified.is_empty() { added_or_removed } else { modified };
        if changed.is_empty() {
            return;
        }

        let changed: Vec<_> = changed.into_iter().collect();
        let (named, unnamed) = changed.split_at(changed.len().min(NAMED));
        let named = named.join(", ");
        let more = if unnamed.is_empty() { String::new() } else { format!(" and {} more", unnamed.len()) };
        observer.note(&format!("the checkpoint is out of date for tasks that depend on {named}{more}"));
    }

    /// Creates and locks the folder.
    pub(super) fn open(&self) -> Result<Kept<'_>, Error> {
        private::create_folder(&self.folder).map_err(Error::write("create the checkpoint", &self.folder))?;
        let locked = FolderLock::take(|| open_folder(&self.folder), Wait::No);

        // Go on without a lock where there is none. The digests detect what two jobs do to each other's files.
        if locked.as_ref().is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock) {
            let folder = self.folder.display();
            return Err(Error::Usage(format!(
                "another job uses the checkpoint {folder}; wait for it, or name another"
            )));
        }
        Ok(Kept { checkpoint: self, used: Mutex::default(), _lock: locked.ok() })
    }
}

/// A checkpoint that is open and locked while its job runs.
pub(super) struct Kept<'k> {
    checkpoint: &'k Checkpoint,
    /// The files of this run's tasks.
    used: Mutex<BTreeSet<PathBuf>>,
    _lock: Option<FolderLock>,
}

impl Kept<'_> {
    /// Bytes of input per map task. Reuses the previous run's size if it is close to `wanted`, so that adding an input
    /// file does not move the boundaries of other tasks and invalidate them.
    pub(super) fn task_bytes(&self, wanted: u64) -> Result<u64, Error> {
        let path = self.checkpoint.folder.join(TASK_BYTES);
        let previous: Option<u64> = fs::read_to_string(&path).ok().and_then(|text| text.parse().ok());
        let close_sizes = wanted / DRIFT..=wanted.saturating_mul(DRIFT);
        if self.checkpoint.keeps_task_size
            && let Some(previous) = previous
            && close_sizes.contains(&previous)
        {
            return Ok(previous);
        }

        fs::write(&path, wanted.to_string()).map_err(Error::write("write", path))?;
        Ok(wanted)
    }

    /// The file of the task with this name, whose code has this fingerprint.
    pub(super) fn task(&self, stage: Stage, name: &str, code: Digest) -> KeptTask<'_> {
        let name_digest = Digest::of(name.as_bytes());
        let path = self.checkpoint.folder.join(format!("{stage}-{name_digest}{TASK}"));
        lock(&self.used).insert(path.clone());

        let kind = if stage == Stage::Map { MAPS } else { REDUCES };
        lock(&self.checkpoint.tally).total[kind] += 1;
        KeptTask { tally: &self.checkpoint.tally, kind, path, code }
    }

    /// Removes the saved tasks that this run did not have. After the job's last pass, reports what was reused.
    pub(super) fn finish(self, observer: &dyn Observer) {
        let Checkpoint { folder, is_last, tally, .. } = self.checkpoint;
        let used = lock(&self.used);
        let entries = fs::read_dir(folder).into_iter().flatten();
        for entry in entries.filter_map(Result::ok) {
            let path = entry.path();
            if path.to_string_lossy().ends_with(TASK) && !used.contains(&path) {
                // If this fails, the next run tries again.
                let _ = fs::remove_file(path);
                lock(tally).other_input += 1;
            }
        }

        if !*is_last {
            return;
        }

        let Tally { total, reused, damaged, other_code, other_input, .. } = *lock(tally);
        if damaged > 0 {
            observer.note(&format!("the checkpoint was damaged; {} ran again", counted(damaged, "task")));
        }

        let [reused_maps, reused_reduces] = reused;
        let most_were_stale = other_code + other_input > reused_maps + reused_reduces;
        if most_were_stale {
            let mut causes = Vec::new();
            if other_code > 0 {
                causes.push(format!("the code or flags of {}", counted(other_code, "task")));
            }
            if other_input > 0 {
                causes.push(format!("the input of {}", counted(other_input, "task")));
            }
            observer.note(&format!("{} had changed since the checkpoint was written", causes.join(" and ")));
        }

        if reused_maps > 0 || reused_reduces > 0 {
            let maps = counted(total[MAPS], "map task");
            let reduces = counted(total[REDUCES], "reduce task");
            observer
                .note(&format!("reused {reused_maps} of {maps} and {reused_reduces} of {reduces} from the checkpoint"));
        }
    }
}

/// A task's results other than its output.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Outcome {
    pub(super) counters: Counters,
    /// The offset, the reason and the content of each bad record.
    pub(super) bad: Vec<(usize, String, Vec<u8>)>,
    /// The number of parts that its pairs are divided among.
    pub(super) parts: u32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) file_ends: Vec<super::FileEnd>,
}

#[derive(Serialize, Deserialize)]
struct Head {
    code: Digest,
    input: Digest,
    outcome: Outcome,
}

/// The checkpoint file of one task.
pub(super) struct KeptTask<'t> {
    tally: &'t Mutex<Tally>,
    /// Index into the tally's arrays: [`MAPS`] or [`REDUCES`].
    kind: usize,
    path: PathBuf,
    code: Digest,
}

impl KeptTask<'_> {
    /// Loads the task's saved output into `out`. Returns `None` if it is missing, damaged or stale. `input` computes
    /// the digest of the current input. `accepts` has the last word, and may change the counters.
    pub(super) fn load(
        &self,
        out: &mut Spool,
        input: impl FnOnce() -> Result<Digest, Error>,
        accepts: impl FnOnce(&mut Outcome) -> bool,
    ) -> Result<Option<Outcome>, Error> {
        let mut head = match self.read(out) {
            Ok(head) => head,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(_) => {
                lock(self.tally).damaged += 1;
                return Ok(None);
            }
        };

        if head.code != self.code {
            lock(self.tally).other_code += 1;
            return Ok(None);
        }
        if input()? != head.input {
            lock(self.tally).other_input += 1;
            return Ok(None);
        }
        if !accepts(&mut head.outcome) {
            return Ok(None);
        }

        lock(self.tally).reused[self.kind] += 1;
        Ok(Some(head.outcome))
    }

    fn read(&self, out: &mut Spool) -> io::Result<Head> {
        let file = File::open(&self.path)?;
        let len = file.metadata()?.len();
        let mut digest = Digest([0; 16]);
        let content_len = len.saturating_sub(digest.0.len() as u64);
        let mut content = BufReader::with_capacity(BLOCK, file).take(content_len);
        let mut digester = Digester::default();
        let mut head = Vec::new();
        content.read_until(b'\n', &mut head)?;
        digester.update(&head);

        loop {
            let block = content.fill_buf()?;
            if block.is_empty() {
                break;
            }
            digester.update(block);
            out.write(block).map_err(io::Error::other)?;
            let n = block.len();
            content.consume(n);
        }

        content.into_inner().read_exact(&mut digest.0)?;
        if digest != digester.finish() {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(serde_json::from_slice(&head)?)
    }

    /// Saves the task's output. `input` is the digest of its input.
    pub(super) fn save(&self, input: Digest, outcome: Outcome, output: &Spool) -> Result<(), Error> {
        let failed = |e| Error::write("write", &self.path)(e);
        let folder = self.path.parent().unwrap_or(&self.path);
        let temporary = tempfile::Builder::new().suffix(TASK).tempfile_in(folder).map_err(failed)?;
        let mut file = Digesting::new(temporary);

        let head = serde_json::json!(Head { code: self.code, input, outcome });
        file.write_all(format!("{head}\n").as_bytes()).map_err(failed)?;
        output.blocks(|block| file.write_all(block).map_err(failed))?;
        let Digest(digest) = file.digester.finish();
        file.inner.write_all(&digest).map_err(failed)?;
        file.inner.persist(&self.path).map_err(|e| failed(e.error))?;
        Ok(())
    }
}

/// Copies packed records, and repartitions them by the hash of their keys from `old_parts` parts to `new_parts` parts.
pub(super) fn divide_again(records: &Spool, old_parts: u32, new_parts: u32, out: &mut Spool) -> Result<(), Error> {
    let mut key = Vec::new();
    let mut repacked = Vec::new();
    packed::whole_records(records, |whole| {
        repacked.clear();
        packed::each(whole, |numbered, value| {
            let number_len = super::keys::width(old_parts);
            let bare_key = numbered.get(number_len..).unwrap_or_default();
            let part = packed::part_of(bare_key, new_parts);
            key.clear();
            packed::number(part, new_parts, &mut key);
            key.extend_from_slice(bare_key);
            packed::pack(&key, value, &mut repacked);
        });
        Ok(out.write(&repacked)?)
    })
}
