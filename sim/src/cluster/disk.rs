//! Wraps the disk of one master process, so that sweeps can number its operations and strike them.

use std::io;

use futures_util::future::BoxFuture;
use gristmill_raft::disk::{Batch, Error, FileInfo, Files, Kv, Pair};
use gristmill_raft::model::{ModelFiles, ModelKv};

use super::Cluster;
use crate::faults;
use crate::moments::Mishap::{self, Crash, Damage, Delay, NewLeader, TornWrite};
use crate::moments::{self, Layer};
use crate::plan::{DiskFault, Fault, Target};
use crate::runtime::{SimRuntime, here};

const OF_WRITES: [Mishap; 3] = [Mishap::Error, Crash, TornWrite];
const OF_SYNCS: [Mishap; 6] = [Mishap::Error, Delay, Damage, Crash, TornWrite, NewLeader];
/// Where the log is not covered, only the leader's barriers are numbered. They stand for commands that are proposed but
/// not committed.
const OF_PROPOSALS: [Mishap; 2] = [Crash, NewLeader];

/// The database or the files of a master.
#[derive(Clone)]
pub(crate) struct Numbered<D>(pub(super) D);

/// Numbers an operation if the log is covered.
fn reach(mishaps: &[Mishap], describe: impl FnOnce() -> String) -> Option<Mishap> {
    if !moments::covers_log() {
        return None;
    }
    moments::reach(here(), Layer::MasterDisk, mishaps, describe)
}

/// Starts an operation, and lets a mishap befall it.
fn run<F>(mishap: Option<Mishap>, start: impl FnOnce() -> F) -> BoxFuture<'static, Result<(), Error>>
where
    F: Future<Output = Result<(), Error>> + Send + 'static,
{
    let started = if mishap == Some(Mishap::Error) { None } else { Some(start()) };
    if let Some(mishap) = mishap {
        strike_disk(mishap);
    }

    Box::pin(async move {
        let failed = || Error::new("use", "the modelled disk", io::Error::other("it has failed"));
        let started = started.ok_or_else(failed)?;
        if mishap != Some(NewLeader) {
            moments::hold(mishap).await;
        }
        started.await
    })
}

fn strike_disk(mishap: Mishap) {
    let Some(cluster) = Cluster::current() else { return };
    let Some(disk) = cluster.disk(here()) else { return };
    match (mishap, cluster.target_of(here())) {
        (Mishap::Error, _) => cluster.causes.allow_exit(here()),
        (Crash, _) => disk.kill(),
        (TornWrite, _) => disk.tear(),
        (Damage, Target::M(master)) => faults::inject(&cluster, Fault::Disk { master, fault: DiskFault::Rot, time: 0 }),
        _ => {}
    }
}

impl Kv for Numbered<ModelKv<SimRuntime>> {
    fn write(&self, batch: Batch) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let mishap = reach(&OF_WRITES, || format!("writes {} keys of its log", batch.ops.len()));
        run(mishap, || self.0.write(batch))
    }

    fn barrier(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let describe = || "syncs its log".to_string();
        let mishap = if moments::covers_log() {
            reach(&OF_SYNCS, describe)
        } else if Cluster::current().is_some_and(|cluster| cluster.leader() == Some(here())) {
            moments::reach(here(), Layer::MasterDisk, &OF_PROPOSALS, describe)
        } else {
            None
        };
        run(mishap, || self.0.barrier())
    }

    fn rebuild(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let mishap = reach(&OF_SYNCS, || "rebuilds its database".into());
        run(mishap, || self.0.rebuild())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.0.get(key)
    }

    fn range(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error> {
        self.0.range(from, to, limit)
    }

    fn bytes_on_disk(&self) -> Result<u64, Error> {
        self.0.bytes_on_disk()
    }

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.0.close()
    }
}

impl Files for Numbered<ModelFiles<SimRuntime>> {
    fn read(&self, name: &str, offset: u64, bytes: usize) -> Result<Option<Vec<u8>>, Error> {
        self.0.read(name, offset, bytes)
    }

    fn list(&self) -> Result<Vec<FileInfo>, Error> {
        self.0.list()
    }

    fn overwrite(
        &self,
        name: &str,
        offset: u64,
        bytes: Vec<u8>,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let mishap = reach(&OF_WRITES, || format!("overwrites its file {name}"));
        run(mishap, || self.0.overwrite(name, offset, bytes))
    }

    fn append(&self, name: &str, bytes: Vec<u8>) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let mishap = reach(&OF_WRITES, || format!("appends to its file {name}"));
        run(mishap, || self.0.append(name, bytes))
    }

    fn seal(&self, name: &str, to: &str) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let mishap = reach(&OF_SYNCS, || format!("seals its file {to}"));
        run(mishap, || self.0.seal(name, to))
    }

    fn remove(&self, name: &str) -> impl Future<Output = Result<(), Error>> + Send + 'static + use<> {
        let mishap = reach(&OF_WRITES, || format!("removes its file {name}"));
        run(mishap, || self.0.remove(name))
    }

    fn close(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.0.close()
    }
}
