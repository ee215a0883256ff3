//! Reads what the page of a folder shows about an output: its manifest, and the beginning of its first part.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use gristmill_engine::convert::Glimpse;
use gristmill_engine::output::commit::SUCCESS;
use gristmill_engine::output::table::Table;
use gristmill_proto::v1 as api;
use tokio::runtime::Handle;
use tonic::Status;

use super::session::Visit;
use crate::ui::table::Overview;

/// Maximum bytes of a manifest that a page reads. That is enough for about 100,000 parts.
const MAX_MANIFEST_BYTES: u64 = 32 << 20;
/// Maximum bytes of a part that a page reads for its first rows.
const MAX_PART_BYTES: u64 = 64 << 20;
/// Number of rows shown.
const ROWS: usize = 10;

/// `None` unless the folder is the output of a job, and the user may read it.
pub(super) async fn overview(visit: &Visit, folder: &str) -> Option<Overview> {
    let manifest = read(visit, &format!("{folder}{SUCCESS}"), 0, MAX_MANIFEST_BYTES).await.ok()?;
    let table = tokio::task::spawn_blocking(move || Table::from_bytes(&manifest)).await.ok()?.ok()?;

    let mut glimpse = Ok(Glimpse::default());
    if let Some(part) = table.first_part() {
        glimpse = glimpse_of(visit, folder, &part.name).await;
    }
    Some(Overview { state: table.state(), types: table.column_types(), glimpse })
}

async fn glimpse_of(visit: &Visit, folder: &str, part: &str) -> Result<Glimpse, String> {
    let name = format!("{folder}{part}");
    let request = api::ListDataRequest { pattern: super::data::escaped(&name), page_size: 1, ..Default::default() };
    let listed = visit.data().list(visit.call.request(request)).await.map_err(|e| e.message().to_string())?;
    let len = listed.get_ref().files.first().ok_or_else(|| format!("{part} is missing"))?.bytes;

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
