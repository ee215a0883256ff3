//! Logs: the files to which attempts append their calls. A log is what the engine knows as a task's [`Journal`].
//!
//! An entry consists of the content's length (32 bits), the content's digest, and the content itself. Reading stops at
//! the first damaged entry, so writes need no fsync. The content is a [`Batch`], except in the journals of formats 4 and 5.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use gristmill_engine::job::Journal;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::sync::lock;

/// Bytes of an entry before its content.
const HEAD_LEN: usize = 4 + 16;
/// The first bytes of a batch. Formats 4 and 5 have the digest of a function there.
const MAGIC: &[u8; 8] = b"\0calls\0\x01";

/// Identifies a saved call. Packs are sorted by it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// The digest of the argument.
    pub(super) argument: u128,
    /// The digest of the name of the task that made the call.
    pub(super) task: u64,
    /// The job that made the call. Later jobs have higher numbers.
    pub(super) run: u64,
    /// Orders the calls of a task by attempt, and then by their records.
    pub(super) order: u64,
}

/// Calls of one task that belong to one table.
pub(super) struct Batch<'b> {
    pub(super) run: u64,
    pub(super) task: u64,
    /// The table's description, as JSON.
    pub(super) table: &'b [u8],
    calls: &'b [u8],
}

impl<'b> Batch<'b> {
    /// The content of a batch without calls.
    pub(super) fn begin(run: u64, task: u64, table: &[u8]) -> Vec<u8> {
        let table_len = table.len() as u32;
        [MAGIC, &run.to_le_bytes()[..], &task.to_le_bytes(), &table_len.to_le_bytes(), table].concat()
    }

    pub(super) fn add(content: &mut Vec<u8>, argument: u128, order: u64, value: &[u8]) {
        content.extend_from_slice(&argument.to_le_bytes());
        content.extend_from_slice(&order.to_le_bytes());
        content.extend_from_slice(&(value.len() as u32).to_le_bytes());
        content.extend_from_slice(value);
    }

    /// Returns `None` for an entry of format 4 or 5.
    pub(super) fn parse(content: &'b [u8]) -> Option<Self> {
        let rest = content.strip_prefix(MAGIC)?;
        let (run, rest) = rest.split_first_chunk()?;
        let (task, rest) = rest.split_first_chunk()?;
        let (table, calls) = split_counted(rest)?;
        Some(Self { run: u64::from_le_bytes(*run), task: u64::from_le_bytes(*task), table, calls })
    }

    /// Removes the next call, and returns its key and its value.
    pub(super) fn next_call(&mut self) -> Option<(Key, &'b [u8])> {
        let (argument, rest) = self.calls.split_first_chunk()?;
        let (order, rest) = rest.split_first_chunk()?;
        let (value, rest) = split_counted(rest)?;
        self.calls = rest;

        let argument = u128::from_le_bytes(*argument);
        Some((Key { argument, task: self.task, run: self.run, order: u64::from_le_bytes(*order) }, value))
    }
}

/// Splits off bytes that follow their length (32 bits).
pub(super) fn split_counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// A digest of 64 bits.
pub(crate) fn short_digest(bytes: &[u8]) -> u64 {
    long_digest(bytes) as u64
}

pub(super) fn long_digest(bytes: &[u8]) -> u128 {
    u128::from_be_bytes(Digest::of(bytes).0)
}

pub(super) fn entry(content: &[u8]) -> Vec<u8> {
    let len = (content.len() as u32).to_le_bytes();
    let Digest(digest) = Digest::of(content);
    [&len[..], &digest, content].concat()
}

/// Reads the next entry into `content`. Returns `false` at the end of the log, and at a damaged entry.
pub(super) fn read_entry(log: &mut impl Read, content: &mut Vec<u8>) -> io::Result<bool> {
    content.clear();
    log.take(HEAD_LEN as u64).read_to_end(content)?;
    let Some((len, digest)) = content.split_first_chunk() else { return Ok(false) };
    let Ok(digest) = <[u8; 16]>::try_from(digest) else { return Ok(false) };
    let len = u32::from_le_bytes(*len);

    content.clear();
    let read = log.take(len.into()).read_to_end(content)?;
    Ok(read == len as usize && Digest::of(content).0 == digest)
}

/// A task's log on this machine: a file in the checkpoint, created when the first entry is appended.
pub(super) struct LocalLog {
    path: PathBuf,
    file: Mutex<Option<File>>,
}

impl LocalLog {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, file: Mutex::default() }
    }

    /// Opens the file for appending, and truncates it after its last intact entry.
    fn open(&self) -> io::Result<File> {
        if let Some(folder) = self.path.parent() {
            fs::create_dir_all(folder)?;
        }

        let file = File::options().read(true).append(true).create(true).open(&self.path)?;
        let mut reader = BufReader::new(&file);
        let mut content = Vec::new();
        let mut intact_len = 0;
        while read_entry(&mut reader, &mut content)? {
            intact_len += (HEAD_LEN + content.len()) as u64;
        }

        file.set_len(intact_len)?;
        Ok(file)
    }
}

impl Journal for LocalLog {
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
