//! Arguments and results while the dispatcher holds them. Results may go to a file: an actor must never wait for a
//! task, because that task may be waiting for the actor.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use gristmill_dispatch::Payload;

use super::error::Error;

/// Bytes after which a new file is begun. A file's space is freed only once all its results are taken.
const FILE_BYTES: u64 = 256 << 20;

#[derive(Clone)]
pub(super) enum Bytes {
    InMemory(Arc<[u8]>),
    Spilled { file: Arc<File>, offset: u64, len: usize },
}

impl From<&[u8]> for Bytes {
    fn from(bytes: &[u8]) -> Self {
        Self::InMemory(bytes.into())
    }
}

impl Payload for Bytes {
    fn size(&self) -> usize {
        match self {
            Self::InMemory(bytes) => bytes.len(),
            Self::Spilled { len, .. } => *len,
        }
    }
}

impl Bytes {
    pub(super) fn append_to(&self, out: &mut Vec<u8>) -> Result<(), Error> {
        match self {
            Self::InMemory(bytes) => out.extend_from_slice(bytes),
            Self::Spilled { file, offset, len } => {
                let start = out.len();
                out.resize(start + len, 0);
                file.read_exact_at(&mut out[start..], *offset).map_err(Error::Spill)?;
            }
        }
        Ok(())
    }
}

/// Writes results to temporary files.
#[derive(Default)]
pub(super) struct Spill {
    file: std::sync::Weak<File>,
    end: u64,
}

impl Spill {
    pub(super) fn write(&mut self, bytes: &[u8], folder: &Path) -> Result<Bytes, Error> {
        let file = match self.file.upgrade() {
            Some(file) if self.end < FILE_BYTES => file,
            _ => {
                self.end = 0;
                Arc::new(tempfile::tempfile_in(folder).map_err(Error::Spill)?)
            }
        };
        self.file = Arc::downgrade(&file);

        let offset = self.end;
        file.write_all_at(bytes, offset).map_err(Error::Spill)?;
        self.end += bytes.len() as u64;
        Ok(Bytes::Spilled { file, offset, len: bytes.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spilled_results_come_back_and_their_file_ends_with_the_last() {
        let folder = tempfile::tempdir().unwrap();
        let mut spill = Spill::default();
        let results = [&b"rye"[..], b"oats"].map(|result| spill.write(result, folder.path()).unwrap());

        let mut out = Vec::new();
        for result in results.into_iter().rev() {
            result.append_to(&mut out).unwrap();
        }
        assert_eq!(out, b"oatsrye");
        assert!(spill.file.upgrade().is_none());
    }
}
