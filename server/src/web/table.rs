//! Reads what pages show about the output of a job: its manifest, and the beginnings of some parts.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{StreamExt as _, stream};
use gristmill_engine::convert::Glimpse;
use gristmill_engine::output::commit::{PartEntry, SUCCESS};
use gristmill_engine::output::table::Table;
use gristmill_engine::row::OutputFormat;
use gristmill_proto::v1 as api;
use tokio::runtime::Handle;
use tonic::Status;

use super::session::Visit;

/// Maximum bytes of a manifest that a page reads. That is enough for about 100,000 parts.
const MAX_MANIFEST_BYTES: u64 = 32 << 20;
/// Maximum bytes of a part that a page reads for its first rows.
const MAX_PART_BYTES: u64 = 64 << 20;
/// Number of rows shown.
const ROWS: usize = 10;
/// Maximum number of further parts of JSON that are read for their keys.
const MAX_SAMPLED_PARTS: usize = 24;
/// Number of parts of text that are read at the same time. Parts of Parquet may take more memory, and are read singly.
const CONCURRENT_PARTS: usize = 8;

/// `None` unless the folder is the output of a job, and the user may read it.
pub(super) async fn manifest(visit: &Visit, folder: &str) -> Option<Table> {
    let bytes = read(visit, &format!("{folder}{SUCCESS}"), 0, MAX_MANIFEST_BYTES).await.ok()?;
    tokio::task::spawn_blocking(move || Table::from_bytes(&bytes)).await.ok()?.ok()
}

/// The format of a table's parts. `None` for plain text.
pub(super) fn format_of(table: &Table) -> Option<OutputFormat> {
    OutputFormat::of_part(&table.parts().first()?.name)
}

/// The columns and the first rows of the output in `folder`, or why they cannot be read.
pub(super) async fn glimpse(visit: &Visit, folder: &str, table: &Table) -> Result<Glimpse, String> {
    let format = format_of(table);
    let with_rows: Vec<&PartEntry> = table.parts().iter().filter(|part| part.summary.records > 0).collect();
    let (first_parts, later_parts) = with_rows.split_at(parts_for_first_rows(&with_rows));

    let mut glimpse = Glimpse::default();
    for (name, type_name) in table.column_types() {
        glimpse.add_column(&name, &type_name);
    }

    let mut parts = first_parts.to_vec();
    if format == Some(OutputFormat::Jsonl) {
        // Each row of JSON may bring new keys. Start from the end, where a nightly table has its newest rows.
        let step = later_parts.len().div_ceil(MAX_SAMPLED_PARTS).max(1);
        parts.extend(later_parts.iter().rev().step_by(step).rev());
        glimpse.may_lack_columns = step > 1;
    }

    let concurrency = if format == Some(OutputFormat::Parquet) { 1 } else { CONCURRENT_PARTS };
    let calls: Vec<_> = parts.iter().map(|part| glimpse_of_part(visit, folder, &part.name)).collect();
    let mut glimpses = stream::iter(calls).buffered(concurrency);
    while let Some(later) = glimpses.next().await {
        glimpse.append(later?);
    }

    for key in table.recorded_keys() {
        glimpse.add_column(key, "");
    }
    glimpse.rows.truncate(ROWS);
    Ok(glimpse)
}

/// How many of these parts it takes to have [`ROWS`] rows.
fn parts_for_first_rows(parts: &[&PartEntry]) -> usize {
    let mut rows = 0_u64;
    for (index, part) in parts.iter().enumerate() {
        rows = rows.saturating_add(part.summary.records);
        if rows >= ROWS as u64 {
            return index + 1;
        }
    }
    parts.len()
}

async fn glimpse_of_part(visit: &Visit, folder: &str, part: &str) -> Result<Glimpse, String> {
    let name = format!("{folder}{part}");
    let request = api::ListDataRequest { pattern: name.clone(), page_size: 1, ..Default::default() };
    let listed = visit.data().list(visit.call.request(request)).await.map_err(|e| e.message().to_string())?;
    let file = listed.get_ref().files.iter().find(|file| file.name == name);
    let len = file.ok_or_else(|| format!("{part} is missing"))?.bytes;

    let visit = visit.clone();
    let runtime = Handle::current();
    let bytes_read = AtomicU64::new(0);
    let read_at = move |out: &mut [u8], offset: u64| {
        let wanted = out.len() as u64;
        if bytes_read.fetch_add(wanted, Ordering::Relaxed) + wanted > MAX_PART_BYTES {
            return Err(io::Error::other(format!("they take more than {} MiB to read", MAX_PART_BYTES >> 20)));
        }
        if wanted == 0 {
            return Ok(());
        }

        let bytes = runtime.block_on(read(&visit, &name, offset, wanted));
        let bytes = bytes.map_err(|status| io::Error::other(status.message().to_string()))?;
        io::Read::read_exact(&mut &bytes[..], out)
    };

    let part = part.to_string();
    let glimpse = tokio::task::spawn_blocking(move || Glimpse::of(&part, read_at, len, ROWS));
    glimpse.await.map_err(|e| e.to_string())?
}

/// Reads at most `length` bytes of a file in the store.
pub(super) async fn read(visit: &Visit, name: &str, offset: u64, length: u64) -> Result<Vec<u8>, Status> {
    let request = visit.call.request(api::GetDataRequest { name: name.into(), offset, length });
    let mut pieces = visit.data().get(request).await?.into_inner();
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.message().await? {
        bytes.extend_from_slice(&piece.content);
    }
    Ok(bytes)
}
