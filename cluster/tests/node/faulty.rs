//! Tests how nodes handle errors of the store. `Faulty` is a store in memory that fails one chosen call.

use std::ops::Range;
use std::sync::{Arc, Mutex};

use gristmill_cluster::node::backup;
use gristmill_cluster::node::master::{ApiError, Code};
use gristmill_cluster::store::{Error, Kind, Memory, Meta, Name, Page, Publish, Store, Version};
use gristmill_engine::scratch::Mapping;
use gristmill_proto::v1 as api;

use super::world::{Cluster, ann, run};

/// Clones share the objects and the fault.
#[derive(Clone)]
pub struct Faulty {
    memory: Memory,
    /// The next `list` or `put` of a name that contains this text fails with this kind of error.
    fault: Arc<Mutex<Option<(&'static str, Kind)>>>,
}

impl Faulty {
    pub fn new() -> Self {
        Self { memory: Memory::new(Publish::Copy), fault: Arc::default() }
    }

    fn fail_once(&self, text: &'static str, kind: Kind) {
        *self.fault.lock().unwrap() = Some((text, kind));
    }

    fn check(&self, name: &str) -> Result<(), Error> {
        let fault = self.fault.lock().unwrap().take_if(|(text, _)| name.contains(*text));
        fault.map_or(Ok(()), |(_, kind)| Err(Error::new(kind, "the store has a fault")))
    }
}

impl Store for Faulty {
    async fn head(&self, name: &Name) -> Result<Meta, Error> {
        self.memory.head(name).await
    }

    async fn get(&self, name: &Name, range: Range<u64>) -> Result<Vec<u8>, Error> {
        self.memory.get(name, range).await
    }

    async fn put(&self, name: &Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        self.check(name.as_str())?;
        self.memory.put(name, bytes).await
    }

    async fn replace(&self, name: &Name, version: &Version, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
        self.memory.replace(name, version, bytes).await
    }

    async fn copy(&self, from: &Name, to: &Name) -> Result<(), Error> {
        self.memory.copy(from, to).await
    }

    async fn list(&self, prefix: &str, after: Option<&Name>) -> Result<Page, Error> {
        self.check(prefix)?;
        self.memory.list(prefix, after).await
    }

    async fn delete(&self, name: &Name, version: Option<&Version>) -> Result<(), Error> {
        self.memory.delete(name, version).await
    }

    fn publish(&self) -> Publish {
        self.memory.publish()
    }

    async fn rename(&self, from: &Name, to: &Name, exchange: bool) -> Result<(), Error> {
        self.memory.rename(from, to, exchange).await
    }
}

#[test]
fn a_job_is_rejected_if_the_store_denies_its_input_or_output() {
    run(async {
        let cluster = Cluster::steady(1, Default::default()).await;
        cluster.put("in/a", "a word\n").await;
        for (folder, start) in [("in/", "input in/: "), ("out/", "output out: ")] {
            cluster.store.fail_once(folder, Kind::Denied);
            let refusal = cluster.try_submit("wordcount", &[], "out").await.unwrap_err();
            let is_named =
                matches!(&refusal, ApiError::Refused { code: Code::Denied, message, .. } if message.starts_with(start));
            assert!(is_named, "{refusal:?}");
        }
    });
}

#[test]
fn a_restore_outlasts_a_temporary_error_and_a_rival_for_its_generation() {
    run(async {
        let cluster = Cluster::steady(1, Default::default()).await;
        cluster.masters[0].backup(&ann(), api::BackupRequest::default()).await.unwrap();
        let world = &cluster.world("restored");
        let restore = async || {
            let found = backup::find(world, backup::LATEST).await.unwrap();
            backup::start_new_cluster(world, backup::load(world, &found).await.unwrap()).await.unwrap().term
        };
        cluster.store.fail_once("restored/", Kind::Retryable);
        let first = restore().await;
        cluster.store.fail_once("restored/00000002", Kind::AlreadyExists);
        assert_eq!(restore().await, 3 * first);
    });
}
