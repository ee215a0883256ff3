//! The output of a job: a folder of parts with a manifest in `_SUCCESS`, and how to read it.
//!
//! `pending` builds an output in a hidden folder and publishes it; `target` decides which names a job may write to.
//! `held` keeps a complete output back until its job is judged, and `durable` syncs one to disk.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "this module writes outputs")]

mod durable;
mod held;
mod pending;
mod target;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::PartSummary;
use crate::codec::{self, Compression};
use crate::file_system::{self, Entry, FolderLock, LOCK, Wait};
use crate::stats::intake;

pub use held::Held;
pub(crate) use pending::{Pending, note_on_leftover, recover};
pub use target::check;

/// File in the output that lists the skipped bad records.
pub const BAD_RECORDS: &str = "_bad/records.jsonl";

/// Name of the file that marks an output as complete.
pub const SUCCESS: &str = "_SUCCESS";
/// Version of the manifest's layout.
const MANIFEST_VERSION: u32 = 1;

/// The content of `_SUCCESS`. It depends only on the input and on the options that shape the output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Version of this layout.
    pub version: u32,
    /// Name of the app.
    pub app: String,
    /// Version of the hash that divided keys among parts.
    pub hash_version: u32,
    /// Number of records in all parts.
    pub records: u64,
    /// Total size of all parts in bytes, before compression.
    pub bytes: u64,
    /// The parts, in order.
    pub parts: Vec<PartEntry>,
    /// Counters of the app.
    pub counters: BTreeMap<String, i64>,
    /// Number of bad records that the job skipped.
    pub bad_records: u64,
    /// Id of the cluster job that wrote the output; `None` for local jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// Whether the parts are segments that have not been reduced yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub segments: bool,
    /// Set if the output is one of several that a script writes together. By this text, the script's next run finds
    /// out whether the set is complete.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub mark: String,
}

/// A part in the manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "FlatEntry")]
pub struct PartEntry {
    /// File name.
    pub name: String,
    /// Records, bytes and checksum before compression.
    #[serde(flatten)]
    pub summary: PartSummary,
}

/// The form in which a [`PartEntry`] is deserialised. It avoids `flatten`, with which serde would first buffer the
/// fields of each entry.
#[derive(Deserialize)]
struct FlatEntry {
    name: String,
    records: u64,
    bytes: u64,
    crc32c: u32,
}

impl From<FlatEntry> for PartEntry {
    fn from(FlatEntry { name, records, bytes, crc32c }: FlatEntry) -> Self {
        Self { name, summary: PartSummary { records, bytes, crc32c } }
    }
}

impl Manifest {
    /// The manifest of these parts.
    pub fn new(app: &str, parts: Vec<PartEntry>, mut counters: BTreeMap<String, i64>, bad_records: u64) -> Self {
        // The marks depend on the number of tasks.
        intake::unmark(&mut counters);
        Self {
            version: MANIFEST_VERSION,
            app: app.into(),
            hash_version: crate::mem::hash::HASH_VERSION,
            records: parts.iter().map(|p| p.summary.records).fold(0, u64::saturating_add),
            bytes: parts.iter().map(|p| p.summary.bytes).fold(0, u64::saturating_add),
            parts,
            counters,
            bad_records,
            job: None,
            segments: false,
            mark: String::new(),
        }
    }

    /// Encodes the content of `_SUCCESS`.
    ///
    /// # Errors
    /// Fails only if the JSON encoding fails, which no known manifest causes.
    pub fn to_bytes(&self) -> io::Result<Vec<u8>> {
        let mut json = serde_json::to_vec_pretty(self)?;
        json.push(b'\n');
        Ok(json)
    }

    /// Parses the content of `_SUCCESS`.
    ///
    /// # Errors
    /// `InvalidData` if the bytes are not a manifest or have a later version.
    pub fn from_bytes(bytes: &[u8]) -> io::Result<Self> {
        let manifest: Self = serde_json::from_slice(bytes)
            .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, format!("not a manifest: {e}")))?;
        if manifest.version > MANIFEST_VERSION {
            let e = format!("manifest version {} is newer than this program's {MANIFEST_VERSION}", manifest.version);
            return Err(io::Error::new(io::ErrorKind::InvalidData, e));
        }
        Ok(manifest)
    }

    /// Whether the output with this content of `_SUCCESS` may have records. Other tools leave that file empty.
    pub fn may_list_records(bytes: &[u8]) -> bool {
        Self::from_bytes(bytes).map_or(true, |manifest| manifest.records > 0)
    }

    /// Reads the manifest of an output.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the output is incomplete; `InvalidData` if the manifest is invalid.
    pub fn read(folder: &Path) -> io::Result<Self> {
        Self::from_bytes(&read_manifest(folder)?)
    }
}

/// The content of an output's `_SUCCESS`. NFS hides that file for a moment if a commit replaces it while it is open, so
/// it counts as missing only while no commit is under way.
pub(crate) fn read_manifest(output: &Path) -> io::Result<Vec<u8>> {
    let folder = file_system::open_folder(output)?;
    match fs::read(output.join(SUCCESS)) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle) => {
            let _lock = FolderLock::share(folder, Wait::Yes)?;
            fs::read(output.join(SUCCESS))
        }
        read => read,
    }
}

/// Takes the lock of the output that `open_folder` opens. Whoever replaces a manifest or its folder holds this lock.
/// `None` if the folder is not an output, because nothing may be written there.
///
/// # Errors
/// Fails if the folder is missing or cannot be locked.
pub fn lock_output(open_folder: impl Fn() -> io::Result<OwnedFd>, wait: Wait) -> io::Result<Option<FolderLock>> {
    let folder = open_folder()?;
    let has = |name: &str| Entry { folder: folder.as_fd(), name: name.as_ref() }.exists();
    if !has(SUCCESS) && !has(LOCK) {
        return Ok(None);
    }

    FolderLock::take(open_folder, wait).map(Some)
}

/// Converts counters to `i64`. Reports and manifests use a signed type because scripts may decrement counters. Values
/// above `i64::MAX` are clamped.
pub fn totals(counts: impl IntoIterator<Item = (String, u64)>) -> BTreeMap<String, i64> {
    counts.into_iter().map(|(name, n)| (name, i64::try_from(n).unwrap_or(i64::MAX))).collect()
}

/// File name of part `n`, such as `part-00003.gz`.
pub fn part_name(n: usize, compression: Option<Compression>) -> String {
    match compression {
        Some(kind) => format!("part-{n:05}.{}", kind.extension()),
        None => format!("part-{n:05}"),
    }
}

/// The lines of an output's [`BAD_RECORDS`].
pub(crate) fn bad_records(folder: &Path) -> io::Result<Vec<u8>> {
    match fs::read(folder.join(BAD_RECORDS)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result,
    }
}

/// Opens a part for reading, and decompresses it if its extension names a codec.
///
/// # Errors
/// If the file cannot be opened.
pub fn open_part(folder: &Path, part: &PartEntry) -> io::Result<Box<dyn Read + Send>> {
    let path = folder.join(&part.name);
    let file = File::open(&path)?;
    decompressed(&path, Box::new(file))
}

/// Decompresses a part if the extension of its path names a codec.
///
/// # Errors
/// If its first bytes cannot be read.
pub fn decompressed(path: &Path, part: Box<dyn Read + Send>) -> io::Result<Box<dyn Read + Send>> {
    Ok(match Compression::of(path) {
        Some(kind) => Box::new(codec::Decoder::new(kind, part, path.to_string_lossy().into())?),
        None => part,
    })
}
