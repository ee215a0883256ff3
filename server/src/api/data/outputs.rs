//! Finds the output of a job that a name lies in, and refuses uploads that would make its list of parts wrong.
//! `remove` does the same for removals.

use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::store::{Error, Kind, Name, Store as _, latest_content};
use gristmill_engine::input::Hidden;
use gristmill_engine::output::commit::{PartEntry, SUCCESS, decompressed};
use gristmill_engine::output::table::Table;
use gristmill_engine::scratch::{MappedBytes, Mapping};
use tokio::task::spawn_blocking;
use tonic::Status;

use super::{Data, MAX_CALLS, status, with_retries};
use crate::api::budget::Share;

/// Memory that a parsed manifest and its text take together, as a multiple of its stored size.
pub(super) const MANIFEST_GROWTH: u64 = 3;

/// The output of a job, as its manifest describes it.
pub(super) struct Output {
    pub(super) folder: Name,
    pub(super) table: Table,
    _memory: Option<Share>,
}

impl Output {
    /// The path of a name relative to this output.
    pub(super) fn path_of<'n>(&self, name: &'n Name) -> &'n str {
        name.as_str().strip_prefix(&self.folder.below()).unwrap_or_default()
    }
}

impl Data {
    /// The folders around `name` whose `_SUCCESS` is not empty, innermost first, each with the size of that file.
    pub(super) async fn outputs_around(&self, name: &str) -> Result<Vec<(Name, u64)>, Status> {
        let scheme_len = Name::scheme(name).len();
        let slashes = name.rmatch_indices('/').map(|(slash, _)| slash).filter(|slash| *slash > scheme_len);
        let folders = slashes.filter_map(|slash| Name::new(&name[..slash]).ok());
        let calls: Vec<_> = folders.map(|folder| self.with_manifest_len(folder)).collect();

        let mut found: Vec<_> = stream::iter(calls).buffered(MAX_CALLS).try_collect().await.map_err(status)?;
        found.retain(|(_, len)| *len > 0);
        Ok(found)
    }

    async fn with_manifest_len(&self, folder: Name) -> Result<(Name, u64), Error> {
        let Ok(manifest) = folder.join(SUCCESS) else { return Ok((folder, 0)) };
        match with_retries(|| self.store.head(&manifest)).await {
            // The credentials of a bucket may not cover the folders above a name.
            Err(e) if matches!(e.kind, Kind::NotFound | Kind::Denied) => Ok((folder, 0)),
            meta => Ok((folder, meta?.len)),
        }
    }

    /// The innermost output that contains `name`. Outputs of other tools do not count, because they list no parts.
    pub(super) async fn output_around(&self, who: &Principal, name: &Name) -> Result<Option<Output>, Status> {
        for (folder, len) in self.outputs_around(name.as_str()).await? {
            let memory = self.memory(who, len.saturating_mul(MANIFEST_GROWTH))?;
            let manifest = folder.join(SUCCESS).map_err(status)?;
            let bytes = match with_retries(|| latest_content(&self.store, &manifest)).await {
                Err(e) if matches!(e.kind, Kind::NotFound | Kind::Denied) => continue,
                bytes => bytes.map_err(status)?,
            };

            let parsed = spawn_blocking(move || Table::from_bytes(&bytes)).await;
            if let Ok(table) = parsed.map_err(|e| Status::internal(e.to_string()))? {
                return Ok(Some(Output { folder, table, _memory: memory }));
            }
        }
        Ok(None)
    }

    /// Within an output, accepts only the files that it lists, with the listed content, and files that readers skip.
    pub(super) async fn check_upload(
        &self,
        who: &Principal,
        name: &Name,
        content: &Arc<dyn Mapping>,
    ) -> Result<(), Status> {
        let Some(output) = self.output_around(who, name).await? else { return Ok(()) };
        let path = output.path_of(name);
        let is_harmless = match output.table.part(path).cloned() {
            Some(part) => has_summary(part, content.clone()).await,
            None if path == SUCCESS => self.has_content(name, content).await.map_err(status)?,
            None => is_skipped(path),
        };
        if is_harmless {
            return Ok(());
        }

        Err(Status::failed_precondition(format!(
            "{name} would change {}, the output of a job, which lists its own files; choose another folder, or add \
             rows with a job that appends",
            output.folder
        )))
    }
}

/// Whether readers of an output ignore the file at this path.
fn is_skipped(path: &str) -> bool {
    // A manifest would turn a partition into another output.
    let path = path.strip_suffix(SUCCESS).unwrap_or(path);
    let is_side_file = path.split('/').next().is_some_and(|first| first.starts_with('_') && !first.contains('='));
    is_side_file || path.split('/').any(|component| Hidden::Hadoop.hides(component.as_bytes()))
}

/// Whether a file has the length and the checksum that the manifest records for this part.
async fn has_summary(part: PartEntry, content: Arc<dyn Mapping>) -> bool {
    let compare = move || -> io::Result<bool> {
        let stored = io::Cursor::new(MappedBytes(content));
        let plain = decompressed(Path::new(&part.name), Box::new(stored))?;
        let mut plain = crc32c::Crc32cReader::new(plain.take(part.summary.bytes.saturating_add(1)));
        let bytes = io::copy(&mut plain, &mut io::sink())?;
        Ok(bytes == part.summary.bytes && plain.crc32c() == part.summary.crc32c)
    };
    matches!(spawn_blocking(compare).await, Ok(Ok(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_readers_skip_may_join_an_output() {
        for path in ["_bad/records.jsonl", "_notes.txt", ".keep", "day=1/.keep", "_inner/_SUCCESS"] {
            assert!(is_skipped(path), "{path}");
        }
        for path in ["notes.txt", "part-00009", "day=1/more.jsonl", "day=1/_SUCCESS", "_batch=7/part-00000"] {
            assert!(!is_skipped(path), "{path}");
        }
    }
}
