//! The format of a task's [`Journal`], and the interpreter's queries to it. `_calls/journal.py` describes the content.
//!
//! An entry consists of the content's length (32 bits), the content's digest, and the content itself, which is a key
//! followed by a value. Reading stops at the first damaged entry, so writes need no fsync.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

use gristmill_engine::job::Journal;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::sync::lock;

/// Length in bytes of the key prefix that identifies the function. The rest of the key is a digest of the call.
const FUNCTION_LEN: usize = 8;
const KEY_LEN: usize = FUNCTION_LEN + 16;
const HEAD_LEN: usize = 4 + 16;
/// Maximum number of entries that are read from a task's journal. Later entries are ignored.
const MAX_ENTRIES: usize = 4 << 20;

/// An entry's key, and the offset and the length of its value.
type Indexed = ([u8; KEY_LEN], u64, u32);

/// Indexes a journal up to its first damaged entry. Returns the entries and their total length in bytes.
pub(crate) fn index(mut journal: impl Read) -> (Vec<Indexed>, u64) {
    let mut entries = Vec::new();
    let mut end = 0;
    let mut content = Vec::new();

    while let Some((key, value_len)) = read_entry(&mut journal, &mut content)
        && entries.len() < MAX_ENTRIES
    {
        let offset = end + (HEAD_LEN + KEY_LEN) as u64;
        entries.push((key, offset, value_len));
        end = offset + u64::from(value_len);
    }
    (entries, end)
}

/// Reads the next entry into `content`. Returns its key and the length of its value; `None` if it is damaged.
fn read_entry(journal: &mut impl Read, content: &mut Vec<u8>) -> Option<([u8; KEY_LEN], u32)> {
    let mut len = [0; 4];
    let mut digest = [0; 16];
    journal.read_exact(&mut len).ok()?;
    journal.read_exact(&mut digest).ok()?;
    let len = u32::from_le_bytes(len);

    content.clear();
    let read = journal.take(len.into()).read_to_end(content).ok()?;
    if read != len as usize || Digest::of(content).0 != digest {
        return None;
    }

    let (key, value) = content.split_first_chunk()?;
    Some((*key, value.len() as u32))
}

fn entry(content: &[u8]) -> Vec<u8> {
    let len = (content.len() as u32).to_le_bytes();
    let Digest(digest) = Digest::of(content);
    [&len[..], &digest, content].concat()
}

/// A task's journal on this machine: a file in the checkpoint, created when the first entry is appended.
pub(crate) struct LocalJournal {
    path: PathBuf,
    file: Mutex<Option<File>>,
}

impl LocalJournal {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, file: Mutex::default() }
    }

    /// Opens the file for appending, and truncates it after its last intact entry.
    fn open(&self) -> io::Result<File> {
        if let Some(folder) = self.path.parent() {
            fs::create_dir_all(folder)?;
        }

        let file = File::options().read(true).append(true).create(true).open(&self.path)?;
        let (_, intact_len) = index(BufReader::new(&file));
        file.set_len(intact_len)?;
        Ok(file)
    }
}

impl Journal for LocalJournal {
    fn earlier(&self) -> &Path {
        &self.path
    }

    fn append(&self, entry: &[u8]) -> io::Result<()> {
        let mut file = lock(&self.file);
        match &mut *file {
            Some(file) => file.write_all(entry),
            None => {
                let opened = file.insert(self.open()?);
                opened.write_all(entry)
            }
        }
    }
}

/// The entries of one attempt's journal. The attempt's actors append to it too.
pub(crate) struct Entries {
    journal: Arc<dyn Journal>,
    earlier: OnceLock<Option<(File, Vec<Indexed>)>>,
}

impl Entries {
    pub(crate) fn new(journal: Arc<dyn Journal>) -> Self {
        Self { journal, earlier: OnceLock::new() }
    }

    /// The entries of earlier attempts. They are indexed before the first append, so that this attempt never reuses its
    /// own calls: if a record occurs twice, the function is called twice.
    fn earlier(&self) -> Option<&(File, Vec<Indexed>)> {
        let read = || {
            let file = File::open(self.journal.earlier()).ok()?;
            let (entries, _) = index(BufReader::new(&file));
            Some((file, entries))
        };
        self.earlier.get_or_init(read).as_ref()
    }

    /// Appends an entry. `content` is a key followed by its value.
    fn add(&self, content: &[u8]) -> Result<(), String> {
        // Index the earlier entries before the journal grows.
        self.earlier();
        self.journal.append(&entry(content)).map_err(|e| format!("cannot write the checkpoint: {e}"))
    }

    /// Answers a query from the interpreter, which is either a function's key prefix or a position. For a prefix, the
    /// answer is a byte that says whether the journal has any entries, then the digest and position of each saved call
    /// of that function. For one of those positions, the answer is the saved value.
    pub(super) fn answer(&self, query: &[u8]) -> Result<Vec<u8>, String> {
        let Some((file, entries)) = self.earlier() else { return Ok(Vec::new()) };
        if query.len() == FUNCTION_LEN {
            let has_entries = !entries.is_empty();
            let mut answer = vec![u8::from(has_entries)];
            for (key, offset, len) in entries {
                if key.starts_with(query) {
                    answer.extend_from_slice(&key[FUNCTION_LEN..]);
                    answer.extend_from_slice(&offset.to_le_bytes());
                    answer.extend_from_slice(&len.to_le_bytes());
                }
            }
            return Ok(answer);
        }

        let offset = query.first_chunk().map(|offset| u64::from_le_bytes(*offset));
        let found = entries.binary_search_by_key(&offset, |(_, offset, _)| Some(*offset));
        let index = found.map_err(|_| "it asked for an entry that is not in the checkpoint")?;
        let (_, offset, len) = entries[index];

        let mut value = vec![0; len as usize];
        file.read_exact_at(&mut value, offset).map_err(|e| format!("cannot read the checkpoint: {e}"))?;
        Ok(value)
    }
}

/// Adds the entry in the payload of an [`Up::Save`](crate::python::frame::Up::Save), if the task has a journal.
pub(super) fn save(entries: Option<&Entries>, payload: &[u8]) -> Result<(), String> {
    let (_, entry) = payload.split_first_chunk::<8>().ok_or("its entry for the checkpoint is invalid")?;
    match entries {
        Some(entries) => entries.add(entry),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn entries_before_any_damage_stay_and_later_ones_follow_them(
            values in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..8),
            at: prop::sample::Index,
            is_cut: bool,
        ) {
            let content = |value: &Vec<u8>| [&[7; KEY_LEN][..], value].concat();
            let mut bytes: Vec<u8> = values.iter().flat_map(|value| entry(&content(value))).collect();
            let at = at.index(bytes.len());
            if is_cut { bytes.truncate(at) } else { bytes[at] ^= 1 }
            let folder = tempfile::tempdir().unwrap();
            let open = || Entries::new(Arc::new(LocalJournal::new(folder.path().join("journal"))));
            fs::write(folder.path().join("journal"), bytes).unwrap();
            open().add(&content(&vec![1, 2])).unwrap();

            let ends = values.iter().scan(0, |end, value| Some(*end + HEAD_LEN + KEY_LEN + value.len()).inspect(|new| *end = *new));
            let intact = &values[..ends.take_while(|end| *end <= at).count()];
            let entries = open();
            let listed = entries.answer(&[7; FUNCTION_LEN]).unwrap();
            let found = Vec::from_iter(listed[1..].chunks(28).map(|item| entries.answer(&item[16..]).unwrap()));
            prop_assert_eq!(found, [intact, &[vec![1, 2]]].concat());
        }
    }
}
