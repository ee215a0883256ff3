//! Compares a file with a recorded input: by its stamp, by its stored bytes, and by what they decompress to.

use std::cmp::Ordering;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{File, Offered, Selection};
use crate::codec::Compression;
use crate::mem::digest::Digest;
use crate::output::table::ledger::{Known, PARTLY_READ};

/// Precedes the time of a file's last status change in its stamp.
const CHANGED_AT: char = '@';

/// The length and the digest of some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::output::table) struct Content(pub(super) u64, pub(super) Digest);

impl File {
    /// The version of a file in a folder. Programs can set its modification time, but not the time of its last status
    /// change, so that one reveals a correction which has kept the size and the modification time.
    pub fn version_from_times(modified: &str, changed_ns: i128) -> String {
        format!("{modified}{CHANGED_AT}{changed_ns:x}")
    }
}

/// The part of a stamp that a rename keeps: the length, and the modification time or ETag.
pub(super) fn lasting(stamp: &str) -> &str {
    stamp.split_once(CHANGED_AT).map_or(stamp, |(lasting, _)| lasting)
}

/// The name without its last extension, if that stands for a codec.
pub(super) fn unpacked_name(name: &str) -> Option<&str> {
    let (stem, _) = name.rsplit_once('.')?;
    Compression::of(Path::new(name)).is_some().then_some(stem)
}

impl Known {
    /// Its bytes as they were stored.
    pub(super) fn stored(&self) -> Option<Content> {
        Some(Content(self.len()?, self.digest?))
    }

    /// Its bytes as the job has read them, if they are known. `name` is the one under which it is recorded.
    pub(super) fn data(&self, name: &str) -> Option<Content> {
        if unpacked_name(name).is_some() { self.content } else { self.content.or(self.stored()) }
    }

    /// Whether it had no bytes, or none after decompression.
    pub(super) fn is_empty(&self) -> bool {
        self.len() == Some(0) || matches!(self.content, Some(Content(0, _)))
    }

    /// Lets the record describe this file from now on.
    pub(super) fn describe(&mut self, file: &Offered) {
        let has_same_bytes = file.digest.is_some() && file.digest == self.digest;
        if file.content.is_some() || !has_same_bytes {
            self.content = file.content;
        }
        self.stamp.clone_from(&file.stamp);
        self.digest = file.digest;
    }
}

impl Offered {
    pub(super) fn stored(&self) -> Option<Content> {
        Some(Content(self.len, self.digest?))
    }

    /// See [`Known::data`].
    pub(super) fn data(&self, name: &str) -> Option<Content> {
        if unpacked_name(name).is_some() { self.content } else { self.stored() }
    }

    pub(super) fn has_time_of(&self, known: &Known) -> bool {
        lasting(&self.stamp) == lasting(&known.stamp)
    }

    /// Whether this file is the input that is recorded under its name.
    pub(super) fn is_same_as(&self, known: &Known) -> bool {
        if self.stamp == known.stamp {
            return true;
        }
        if known.stamp == PARTLY_READ {
            return false;
        }

        let has_same_data = self.content.is_some() && self.content == known.content;
        match self.digest.zip(known.digest) {
            Some((offered, recorded)) => offered == recorded || has_same_data,
            None => self.has_time_of(known),
        }
    }
}

impl Selection<'_> {
    /// All recorded and offered names in order, each with its record and its file. With a million inputs, walking both
    /// maps together is many times quicker than looking up each name.
    pub(super) fn side_by_side(&self) -> impl Iterator<Item = (&str, Option<&Known>, Option<&Offered>)> {
        let mut records = self.ledger.inputs.iter().peekable();
        let mut files = self.files.iter().peekable();
        std::iter::from_fn(move || {
            let order = match (records.peek(), files.peek()) {
                (Some((recorded, _)), Some((offered, _))) => recorded.cmp(offered),
                (Some(_), None) => Ordering::Less,
                (None, _) => Ordering::Greater,
            };

            let record = records.next_if(|_| order.is_le());
            let file = files.next_if(|_| order.is_ge());
            let name = record.map(|(name, _)| name).or(file.map(|(name, _)| name))?;
            Some((name.as_str(), record.map(|(_, known)| known), file.map(|(_, file)| file)))
        })
    }
}
