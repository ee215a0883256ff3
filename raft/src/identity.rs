//! The identity of a node's folder: a random node id, generated when the folder is created, and the id of its cluster.
//!
//! Node ids are never reused. A node that lost its folder rejoins under a new id, so that no other node relies on the
//! votes and entries that it has forgotten. The identity file is written last, so a folder that has one is complete.

use crate::disk::{self, Files};

const FILE: &str = "identity";
const UNFINISHED: &str = "identity.new";
const MAX_BYTES: usize = 4096;

/// The identity of a folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The id of the node.
    pub node: u64,
    /// The id of the cluster.
    pub cluster: u64,
}

/// Why a folder's identity cannot be used.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The disk failed.
    #[error("disk error in the node's folder")]
    Disk(#[from] disk::Error),
    /// The identity file is damaged.
    #[error("the file 'identity' is damaged: {0}")]
    Damaged(String),
    /// The folder has no identity.
    #[error("the folder has no identity: it does not belong to a node, or its creation was interrupted")]
    None,
    /// The folder belongs to another cluster.
    #[error(
        "the folder belongs to cluster {found:016x}, not to {expected:016x}; use another folder or the right token"
    )]
    OtherCluster {
        /// The cluster that the node was configured for.
        expected: u64,
        /// The cluster that the folder belongs to.
        found: u64,
    },
}

impl Identity {
    /// Reads the identity of a folder. `None` if it has none.
    pub(crate) fn read<F: Files>(files: &F) -> Result<Option<Self>, Error> {
        let Some(bytes) = files.read(FILE, 0, MAX_BYTES)? else { return Ok(None) };
        parse(&bytes).map(Some).map_err(Error::Damaged)
    }

    /// Gives the folder an identity, durably.
    pub(crate) async fn write<F: Files>(self, files: &F) -> Result<(), Error> {
        files.remove(UNFINISHED).await?;
        files.append(UNFINISHED, self.text().into_bytes()).await?;
        Ok(files.seal(UNFINISHED, FILE).await?)
    }

    /// Fails if the folder belongs to another cluster.
    pub(crate) fn check(self, cluster: u64) -> Result<Self, Error> {
        if self.cluster == cluster {
            return Ok(self);
        }
        Err(Error::OtherCluster { expected: cluster, found: self.cluster })
    }

    fn text(self) -> String {
        let text = format!("gristmill-raft 1\nnode {:016x}\ncluster {:016x}\n", self.node, self.cluster);
        format!("{text}crc32c {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }
}

fn parse(bytes: &[u8]) -> Result<Identity, String> {
    let text = str::from_utf8(bytes).map_err(|e| e.to_string())?;
    let mut lines = text.lines();
    let mut next_field = |name: &str| {
        let line = lines.next().unwrap_or_default();
        line.strip_prefix(name).map(str::trim_start).ok_or_else(|| format!("expected {name}, found {line:?}"))
    };
    let hex = |value: &str| u64::from_str_radix(value, 16).map_err(|e| format!("{value:?}: {e}"));
    let version = next_field("gristmill-raft")?;
    let node = hex(next_field("node")?)?;
    let cluster = hex(next_field("cluster")?)?;
    let identity = Identity { node, cluster };
    if version != "1" {
        return Err(format!("unknown format {version:?}; this release reads format 1"));
    }

    // Encode the parsed values again, checksum included. Any difference from the file means that it is damaged.
    if text == identity.text() { Ok(identity) } else { Err("checksum mismatch".to_string()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_is_detected() {
        let identity = Identity { node: 0xdead_beef, cluster: 7 };
        let text = identity.text();
        assert_eq!(parse(text.as_bytes()), Ok(identity));
        for bit in 0..text.len() * 8 {
            let mut bad = text.clone().into_bytes();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(parse(&bad).is_err(), "bit {bit}");
        }
    }
}
