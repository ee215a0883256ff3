//! The shared store of inputs, outputs, job histories and intermediate results. Objects have names like
//! `logs/2024/a.log`.
//!
//! The [`Store`] trait is small enough to be implemented by both folders and object stores. Objects are written once:
//! put and copy fail if the name is taken, so that a late writer cannot overwrite an object. [`Folder`] keeps a store
//! in a folder that all nodes share, and [`Memory`] keeps one in memory. Network adapters, with their protocols,
//! credentials and retries, are in the server crate. Every store must pass [`conformance`].

mod attached;
mod beneath;
pub mod conformance;
mod folder;
mod inputs;
mod levels;
mod memory;
mod name;
mod pattern;
mod selection;
mod table_logs;

use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

pub use attached::{Attached, within};
pub use folder::Folder;
pub(crate) use inputs::{PUBLISHING, found_as_literal};
pub use inputs::{latest_content, list_inputs, list_inputs_without};
pub use levels::{FOLDER_MARKER, Level, Tally, is_folder_marker};
pub use memory::Memory;
pub use name::Name;
pub use pattern::Pattern;
pub use selection::Selection;

use gristmill_engine::error::Message;
use gristmill_engine::scratch::Mapping;

/// Maximum number of objects on one page of a listing.
pub const PAGE: usize = 1000;
/// Size of each ranged read by [`read`], in bytes.
pub const READ: u64 = 8 << 20;

/// Version of an object. As far as the store can tell, equal versions mean the same bytes, written by the same call.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct Version(pub String);

/// Metadata of an object.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Meta {
    pub len: u64,
    pub version: Version,
    /// When it was written, in milliseconds since 1970 by the store's clock; 0 if the store does not report it.
    #[serde(default)]
    pub modified_ms: u64,
    /// When the status of a file last changed, in nanoseconds since 1970; 0 unless the store is a folder.
    #[serde(default)]
    pub changed_ns: i64,
}

/// A page of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The objects, sorted bytewise by name.
    pub objects: Vec<(Name, Meta)>,
    /// Whether there may be more pages.
    pub more: bool,
    /// What other programs have written, and cannot be read through this interface: keys that are not valid as a
    /// [`Name`], such as `a//b`, and the symbolic links in a folder.
    pub left_out: Vec<String>,
}

/// How an output is made visible atomically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Publish {
    /// A folder is renamed into place.
    Rename,
    /// Objects are copied into place, `_SUCCESS` last. Readers must look for `_SUCCESS` first.
    Copy,
}

/// A shared store.
///
/// A call that fails with [`Kind::Retryable`] may nevertheless have taken effect, or may still take effect later.
pub trait Store: Send + Sync + 'static {
    /// Metadata of an object.
    fn head(&self, name: &Name) -> impl Future<Output = Result<Meta, Error>> + Send;

    /// Reads a byte range of an object. A range that extends past the end of the object is truncated.
    fn get(&self, name: &Name, range: Range<u64>) -> impl Future<Output = Result<Vec<u8>, Error>> + Send;

    /// Reads a range that lies within this version of an object. Fails with [`Kind::Changed`] if it has another version.
    fn get_version(
        &self,
        name: &Name,
        version: &Version,
        range: Range<u64>,
    ) -> impl Future<Output = Result<Vec<u8>, Error>> + Send {
        async move {
            let bytes = self.get(name, range.clone()).await?;
            // Check the version after the read: if it still matches, the object was not replaced during the read.
            let is_same_version = self.head(name).await?.version == *version;
            if !is_same_version || bytes.len() as u64 != range.end - range.start {
                return Err(Error::new(Kind::Changed, format!("{name} has changed since it was listed")));
            }
            Ok(bytes)
        }
    }

    /// Creates an object atomically. Fails with [`Kind::AlreadyExists`] if the name is taken.
    fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> impl Future<Output = Result<(), Error>> + Send;

    /// Replaces this version of an object. Fails with [`Kind::Changed`] if the object has another version or does not
    /// exist.
    fn replace(
        &self,
        name: &Name,
        version: &Version,
        bytes: Arc<dyn Mapping>,
    ) -> impl Future<Output = Result<(), Error>> + Send;

    /// Fails with [`Kind::Denied`] if the service that has this object would replace it whatever its version.
    fn check_replace(&self, name: &Name) -> impl Future<Output = Result<(), Error>> + Send {
        let _ = name;
        async { Ok(()) }
    }

    /// Copies an object to a free name. Fails with [`Kind::NotFound`] if the source does not exist, else with
    /// [`Kind::AlreadyExists`] if the target exists.
    fn copy(&self, from: &Name, to: &Name) -> impl Future<Output = Result<(), Error>> + Send;

    /// Lists up to [`PAGE`] objects whose names start with `prefix` and sort after `after`, in bytewise order of their
    /// names.
    fn list(&self, prefix: &str, after: Option<&Name>) -> impl Future<Output = Result<Page, Error>> + Send;

    /// Deletes an object. Succeeds without a change if the object does not exist, or if its version differs from
    /// `version`. A store that cannot compare versions may ignore `version`.
    fn delete(&self, name: &Name, version: Option<&Version>) -> impl Future<Output = Result<(), Error>> + Send;

    /// How this store makes outputs visible.
    fn publish(&self) -> Publish;

    /// How the output of this name is made visible. This depends on the name, because an output in an attached bucket
    /// is always copied.
    fn publish_at(&self, name: &str) -> Publish {
        if Name::scheme(name).is_empty() { self.publish() } else { Publish::Copy }
    }

    /// The URL of the store, if it is a bucket. Users may refer to its objects either by name or by full URL.
    fn url(&self) -> Option<&str> {
        None
    }

    /// The attached buckets: other buckets whose objects this store can access by URL.
    fn attached(&self) -> &[Attached] {
        &[]
    }

    /// Renames a folder: moves all objects from below `from/` to below `to/` in one step. If there are objects below
    /// `to/` already, it fails with [`Kind::AlreadyExists`], or exchanges the two folders if `exchange` is set. Only
    /// for stores that publish by [`Publish::Rename`].
    fn rename(&self, from: &Name, to: &Name, exchange: bool) -> impl Future<Output = Result<(), Error>> + Send;

    /// Path of the object's file, if the store keeps objects as files on this machine. Readers map the file in place.
    fn local_path(&self, name: &Name) -> Option<PathBuf> {
        let _ = name;
        None
    }
}

/// Kind of an error, for callers that handle kinds differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// There is no such object.
    NotFound,
    /// The object exists already.
    AlreadyExists,
    /// The object no longer has the given version.
    Changed,
    /// Not allowed, or not possible in this store.
    Denied,
    /// A temporary error: a retry may succeed. The call may have been carried out.
    Retryable,
    /// The stored bytes differ from the written bytes.
    Corrupt,
    /// This node's own disk failed, not the store.
    Scratch,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    pub kind: Kind,
    /// What failed, where, and what to do, in one line.
    pub text: Message,
}

impl Error {
    pub fn new(kind: Kind, text: impl Into<Message>) -> Self {
        Self { kind, text: text.into() }
    }
}

/// Reads a whole object, calls `each` with its pieces in order, and returns its length. Does not detect if the object
/// is replaced during the read.
///
/// # Errors
/// Fails if the store or `each` fails.
pub async fn read<S: Store>(
    store: &S,
    name: &Name,
    mut each: impl FnMut(&[u8]) -> Result<(), Error> + Send,
) -> Result<u64, Error> {
    let len = store.head(name).await?.len;
    let mut offset = 0;
    while offset < len {
        let bytes = store.get(name, offset..len.min(offset + READ)).await?;
        if bytes.is_empty() {
            let text = format!("{name} ends at byte {offset} instead of {len}; stop the program that writes to it");
            return Err(Error::new(Kind::Corrupt, text));
        }
        each(&bytes)?;
        offset += bytes.len() as u64;
    }
    Ok(len)
}

/// Reads a whole object into memory.
pub(crate) async fn content<S: Store>(store: &S, name: &Name) -> Result<Vec<u8>, Error> {
    let mut content = Vec::new();
    let each = |bytes: &[u8]| {
        content.extend_from_slice(bytes);
        Ok(())
    };
    read(store, name, each).await?;
    Ok(content)
}

/// Lists all objects whose names start with `prefix`.
///
/// # Errors
/// Fails if the store fails.
pub async fn list_all<S: Store>(store: &S, prefix: &str) -> Result<Vec<(Name, Meta)>, Error> {
    Ok(list_whole(store, prefix).await?.objects)
}

/// Like [`list_all`], plus what is [left out](Page::left_out).
///
/// # Errors
/// Fails if the store fails.
pub async fn list_whole<S: Store>(store: &S, prefix: &str) -> Result<Page, Error> {
    let mut listing = Page::default();
    loop {
        let last_name = listing.objects.last().map(|(name, _)| name);
        let page = store.list(prefix, last_name).await?;
        let ended = !page.more || page.objects.is_empty();
        listing.objects.extend(page.objects);
        listing.left_out.extend(page.left_out);
        if ended {
            return Ok(listing);
        }
    }
}
