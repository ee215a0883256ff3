//! Starts a new cluster from a backup in the store, in the folder of its first master.
//!
//! The backup is read and verified completely before anything is written. The new Raft log gets a new cluster id, so
//! that masters of the old cluster are not accepted as members. The cluster name that appears in job ids and store
//! paths is part of the restored state, so it does not change. The folder is marked while the restore runs, and an
//! interrupted restore starts over.

use std::path::{Path, PathBuf};
use std::{fs, io};

use gristmill_cluster::node::backup::{self, RestoredState};
use gristmill_cluster::node::env::{Env as _, Note};
use gristmill_raft::tokio::TokioRuntime;
use gristmill_raft::{node, verify};

use super::folder::{self, Stage};
use crate::dates::date;
use crate::world::World;

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The backup is missing or unusable.
    #[error(transparent)]
    Backup(#[from] backup::Error),
    /// The folder already belongs to a cluster.
    #[error(
        "{} already belongs to cluster {cluster:016x}; remove --restore, or use an empty folder",
        path.display()
    )]
    Taken { path: PathBuf, cluster: u64 },
    /// The folder has a log, but no record of the cluster that the log belongs to.
    #[error("{} already exists; --restore needs an empty data folder", .0.display())]
    Log(PathBuf),
    /// The folder cannot be used.
    #[error(transparent)]
    Folder(#[from] folder::Error),
    /// The log cannot be created.
    #[error(transparent)]
    Raft(#[from] gristmill_raft::Error),
}

/// Restores the backup `wanted` into `data`, the folder of the master whose address is `here`.
///
/// # Errors
/// Why the restore failed. The folder is then unchanged, or marked as incomplete.
pub(crate) async fn begin(data: &Path, wanted: &str, here: &str, world: &World) -> Result<(), Error> {
    let log = data.join("raft");
    let was_interrupted = match folder::cluster(data)? {
        None => false,
        Some((_, Stage::Restoring)) => true,
        Some((cluster, _)) => return Err(Error::Taken { path: data.into(), cluster }),
    };
    if !was_interrupted {
        let has_no_log = is_empty(&log).map_err(|source| folder::Error::Unusable { path: log.clone(), source })?;
        if !has_no_log {
            return Err(Error::Log(log));
        }
    }

    let name = backup::find(world, wanted).await?;
    let loaded = backup::load(world, &name).await?;
    let mut message = format!("starting a new cluster from backup {name}, with {} commands", loaded.info.applied);
    let RestoredState { state, term, index, ended, accounts_ms } = backup::start_new_cluster(world, loaded).await?;
    if ended > 0 {
        message += &format!("; jobs that had ended since the backup: {ended}");
    }
    let has_users = state.access().users_after("").next().is_some();
    if has_users {
        message += &describe_accounts(accounts_ms);
    }

    let cluster = folder::random_id();
    folder::record_membership(data, cluster, Stage::Restoring)?;

    // Remove the files of an interrupted restore.
    folder::clear(&log)?;
    folder::make_private(&log)?;
    let disks = verify::open(&log)?;
    let beginning = node::Beginning { cluster, address: here.to_string(), term, index };
    let result = node::begin::<TokioRuntime, _, _>(&disks, &beginning, &mut state.snapshot()).await;
    release(disks).await;
    result?;
    folder::record_membership(data, cluster, Stage::Member)?;
    world.note(Note::Trouble { what: message });
    Ok(())
}

/// Says how current the restored accounts are.
fn describe_accounts(accounts_ms: Option<u64>) -> String {
    match accounts_ms {
        Some(ms) => format!("; users, tokens and keys are as of {} UTC", date(ms)),
        None => {
            "; the store has no record of later revocations, so all sessions and tokens have ended. Users, roles and \
                 passwords are as in the backup: repeat any later changes"
                .into()
        }
    }
}

/// Closes the log's files, so that a node can open them.
async fn release<K: gristmill_raft::disk::Kv, F: gristmill_raft::disk::Files>(disks: node::Disks<K, F>) {
    disks.kv.close().await;
    disks.files.close().await;
}

/// Whether a folder is empty or missing.
fn is_empty(folder: &Path) -> io::Result<bool> {
    match fs::read_dir(folder) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(e) => Err(e),
    }
}
