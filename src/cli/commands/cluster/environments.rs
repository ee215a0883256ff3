//! Uploads the virtual environment of a Python job. Records the uploaded files, so that each environment is packed and
//! sent only once.
//!
//! The file environments.json, next to the credentials file, lists the uploaded environments, newest first. It is only
//! a cache, and is safe to delete.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use clap::ArgMatches;
use gristmill_cluster::control::limits::FILE_BYTES;
use gristmill_cluster::control::pools::RESERVED;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::cluster_client::ClusterClient;
use gristmill_runners::python::compiled::{self, Compiled, PROCESSORS};
use gristmill_runners::python::{PACKED, pack};
use serde::{Deserialize, Serialize};

use super::app::{missing, send};
use crate::cli::client::{Client, answered, block_on};
use crate::cli::output::Failure;
use crate::client::credentials::Store;
use crate::client::request;

const FILE: &str = "environments.json";
const MAX_REMEMBERED: usize = 32;
/// Maximum bytes of a compressed environment.
const MAX_BYTES: u64 = 4 << 30;
/// Chunk size for uploading an environment that exceeds [`FILE_BYTES`].
const PIECE_BYTES: u64 = 128 << 20;

/// An environment in a cluster's store. It has no files if the workers' own interpreter runs the job.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Shipped {
    stamp: Option<String>,
    /// The name, digest and size of each file.
    files: Vec<(String, Vec<u8>, u64)>,
    pub(super) notes: Vec<String>,
}

impl Shipped {
    pub(super) fn files(&self) -> Vec<api::AppFile> {
        let file = |(path, digest, bytes): (_, Vec<u8>, _)| api::AppFile { path, digest: digest.into(), bytes };
        self.files.iter().cloned().map(file).collect()
    }
}

/// Rejects an environment with compiled packages if a worker that could run the job has a different CPU architecture.
pub(super) fn check_processor(
    channel: impl Fn() -> Result<Client, Failure>,
    app: &str,
    matches: &ArgMatches,
    requires: &[String],
) -> Result<(), Failure> {
    let Some(Compiled { package, processor, .. }) = compiled::first(matches) else { return Ok(()) };
    let mut cluster = ClusterClient::new(channel()?);

    // The user may lack the right to list workers. The check is then skipped, and a mismatch shows up as a failed
    // import.
    let call = cluster.workers(request(api::WorkersRequest {}));
    let workers = block_on(async { Ok(answered(call).await.ok()) })?;
    let has = |worker: &api::Worker, word: &str| worker.capabilities.iter().any(|offered| offered == word);
    let is_able = |worker: &&api::Worker| {
        let accepts_job = !requires.is_empty() || !has(worker, RESERVED);
        let has_app = worker.apps.iter().any(|name| name == app);
        let has_capabilities = requires.iter().all(|word| has(worker, word));
        accepts_job && has_app && has_capabilities
    };

    let workers = workers.unwrap_or_default().workers;
    let processors: Vec<_> = workers.iter().filter(is_able).filter_map(processor_of).collect();
    let Some(other) = processors.iter().find(|other| **other != processor) else { return Ok(()) };
    let remedy = if processors.contains(&processor) {
        format!("require the capability {processor}, to use only the other workers")
    } else {
        "install the packages on the workers, and choose their interpreter with --python python3".into()
    };
    Err(Failure::Usage(format!(
        "your virtual environment has {package}, which is compiled for {processor}, but workers have {other}; {remedy}"
    )))
}

/// A worker's CPU architecture. Workers advertise it as a capability, unless they already have the maximum number of
/// capabilities.
fn processor_of(worker: &api::Worker) -> Option<&'static str> {
    PROCESSORS.into_iter().find(|name| worker.capabilities.iter().any(|word| word == name))
}

pub(super) fn ship(channel: impl Fn() -> Result<Client, Failure>, matches: &ArgMatches) -> Result<Shipped, Failure> {
    let stamp = pack::stamp(matches);
    let store = Store::new().ok();
    let text = store.as_ref().and_then(|store| std::fs::read(store.beside(FILE)).ok()).unwrap_or_default();
    let mut known: Vec<Shipped> = serde_json::from_slice(&text).unwrap_or_default();
    if stamp.is_some()
        && let Some(earlier) = known.iter().find(|shipped| shipped.stamp == stamp)
    {
        let missing_files = missing(channel()?, &earlier.files())?;
        if missing_files.is_empty() {
            return Ok(earlier.clone());
        }
    }

    let packed = pack::pack(matches, MAX_BYTES).map_err(Failure::Usage)?;
    let Some(archive) = packed.archive else { return Ok(Shipped { notes: packed.notes, ..Shipped::default() }) };
    let uploaded = upload(&channel()?, archive.path())?;
    let files = uploaded.into_iter().map(|file| (file.path, file.digest.into(), file.bytes)).collect();
    let shipped = Shipped { stamp, files, notes: packed.notes };
    known.retain(|other| other.stamp != shipped.stamp);
    known.insert(0, shipped.clone());
    known.truncate(MAX_REMEMBERED);

    // Errors are ignored: at worst, the environment is packed again next time.
    if let Some(store) = store {
        let _ = store.replace_beside(FILE, &known);
    }
    Ok(shipped)
}

fn upload(channel: &Client, archive: &Path) -> Result<Vec<api::AppFile>, Failure> {
    let failed = |e| Failure::System("divide the packed environment", e);
    let mut whole = File::open(archive).map_err(failed)?;
    let len = whole.metadata().map_err(failed)?.len();
    if len <= FILE_BYTES {
        return send(channel.clone(), &[(PACKED.into(), archive.into())]);
    }

    let mut files = Vec::new();
    for n in 0..len.div_ceil(PIECE_BYTES) {
        let mut piece = tempfile::NamedTempFile::new().map_err(failed)?;
        let mut content = (&mut whole).take(PIECE_BYTES);
        io::copy(&mut content, &mut piece).map_err(failed)?;

        let source = (format!("{PACKED}/{n:04}"), piece.path().into());
        let uploaded = send(channel.clone(), &[source])?;
        files.extend(uploaded);
    }
    Ok(files)
}
