//! Uploads the virtual environment of a Python job, and remembers its files, so that it is packed and sent once.
//!
//! The memory is a cache: environments.json beside the credentials, with the newest environments first.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use clap::ArgMatches;
use gristmill_cluster::control::limits::FILE_BYTES;
use gristmill_code::python::{PACKED, pack};
use gristmill_proto::v1 as api;
use serde::{Deserialize, Serialize};

use super::app::{missing, send};
use crate::cli::client::Client;
use crate::cli::output::Failure;
use crate::client::credentials::Store;

const FILE: &str = "environments.json";
const MAX_REMEMBERED: usize = 32;
/// Most bytes of a compressed environment.
const MAX_BYTES: u64 = 4 << 30;
/// Bytes of each piece of one that exceeds the size of an app's file.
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

pub(super) fn ship(channel: impl Fn() -> Result<Client, Failure>, of: &ArgMatches) -> Result<Shipped, Failure> {
    let (stamp, store) = (pack::stamp(of), Store::new().ok());
    let text = store.as_ref().and_then(|store| std::fs::read(store.beside(FILE)).ok()).unwrap_or_default();
    let mut known: Vec<Shipped> = serde_json::from_slice(&text).unwrap_or_default();
    if let Some(same) = known.iter().find(|known| stamp.is_some() && known.stamp == stamp)
        && missing(channel()?, &same.files())?.is_empty()
    {
        return Ok(same.clone());
    }
    let packed = pack::pack(of, MAX_BYTES).map_err(Failure::Usage)?;
    let Some(archive) = packed.archive else { return Ok(Shipped { notes: packed.notes, ..Shipped::default() }) };
    let files =
        upload(&channel()?, archive.path())?.into_iter().map(|file| (file.path, file.digest.into(), file.bytes));
    let shipped = Shipped { stamp, files: files.collect(), notes: packed.notes };
    known.retain(|other| other.stamp != shipped.stamp);
    known.insert(0, shipped.clone());
    known.truncate(MAX_REMEMBERED);
    // Without this, the environment is packed again.
    let _ = store.map(|store| store.replace_beside(FILE, &known));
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
        io::copy(&mut (&mut whole).take(PIECE_BYTES), &mut piece).map_err(failed)?;
        files.extend(send(channel.clone(), &[(format!("{PACKED}/{n:04}"), piece.path().into())])?);
    }
    Ok(files)
}
