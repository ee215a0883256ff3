//! Reads the journal in which an earlier release has saved the calls of one task. `_calls/released.py` describes the
//! content. The entries are those of a [`log`], each with a key followed by a value.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt as _;

use crate::python::saved::log::{self, HEAD_LEN};

/// Length in bytes of the key prefix that identifies the function. The rest of the key is a digest of the call.
const FUNCTION_LEN: usize = 8;
const KEY_LEN: usize = FUNCTION_LEN + 16;
/// Maximum number of entries that are read. Those releases ignored later entries too.
const MAX_ENTRIES: usize = 4 << 20;

/// An entry's key, and the offset and the length of its value.
type Indexed = ([u8; KEY_LEN], u64, u32);

pub(super) struct Released {
    file: File,
    entries: Vec<Indexed>,
}

/// Indexes a journal up to its first damaged entry.
pub(crate) fn index(mut journal: impl Read) -> io::Result<Vec<Indexed>> {
    let mut entries = Vec::new();
    let mut content = Vec::new();
    let mut start = 0;
    while entries.len() < MAX_ENTRIES && log::read_entry(&mut journal, &mut content)? {
        if let Some((key, value)) = content.split_first_chunk()
            && !log::is_batch(&content)
        {
            entries.push((*key, start + (HEAD_LEN + KEY_LEN) as u64, value.len() as u32));
        }
        start += (HEAD_LEN + content.len()) as u64;
    }
    Ok(entries)
}

impl Released {
    pub(super) fn new(file: File) -> io::Result<Self> {
        let entries = index(BufReader::new(&file))?;
        Ok(Self { file, entries })
    }

    /// Answers a query from the interpreter, which is either a function's key prefix or a position. For a prefix, the
    /// answer has the digest and position of each saved call of that function. For one of those positions, the answer
    /// is the saved value.
    pub(super) fn answer(&self, query: &[u8]) -> io::Result<Vec<u8>> {
        if query.len() == FUNCTION_LEN {
            let mut answer = Vec::new();
            for (key, offset, len) in &self.entries {
                if key.starts_with(query) {
                    answer.extend_from_slice(&key[FUNCTION_LEN..]);
                    answer.extend_from_slice(&offset.to_le_bytes());
                    answer.extend_from_slice(&len.to_le_bytes());
                }
            }
            return Ok(answer);
        }

        let offset = query.first_chunk().map(|offset| u64::from_le_bytes(*offset));
        let found = self.entries.binary_search_by_key(&offset, |(_, offset, _)| Some(*offset));
        let index = found.map_err(|_| io::Error::other("it has no such entry"))?;
        let (_, offset, len) = self.entries[index];

        let mut value = vec![0; len as usize];
        self.file.read_exact_at(&mut value, offset)?;
        Ok(value)
    }
}
