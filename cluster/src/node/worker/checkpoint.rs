//! Lets a task read and write its job's whole checkpoint in the store, where it finds the calls of other tasks.
//!
//! The task's thread belongs to no runtime. It sends each request to a task of the runtime, and waits for the answer.

use std::future::Future;
use std::io::{self, Write};
use std::sync::{Arc, mpsc};

use futures_channel::mpsc::{UnboundedSender, unbounded};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use gristmill_engine::job::CheckpointStore;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::runtime::AsyncRuntime as _;

use super::waiter::Waiter;
use crate::node::env::Env;
use crate::store::{self, Kind, Name, Store as _};

struct StoredCheckpoint<E> {
    waiter: Waiter<E>,
    /// The folder that the user has named, with a slash at its end.
    root: String,
    requests: UnboundedSender<BoxFuture<'static, ()>>,
}

/// The checkpoint of a task's job. The leader has given each pass a subfolder of it, which is `of_pass`.
///
/// Returns `None` unless the task belongs to a pass. The folder above would otherwise be one that the job's user may
/// have no right to.
pub(super) fn of_task<E: Env>(
    waiter: &Waiter<E>,
    of_pass: &str,
    assignment: &wire::Assignment,
) -> Option<Arc<dyn CheckpointStore>> {
    if assignment.parent == 0 {
        return None;
    }

    let (root, _) = of_pass.trim_end_matches('/').rsplit_once('/')?;
    let (requests, received) = unbounded();
    drop(E::Rt::spawn(received.for_each_concurrent(None, std::convert::identity)));
    Some(Arc::new(StoredCheckpoint { waiter: waiter.clone(), root: format!("{root}/"), requests }))
}

impl<E: Env> StoredCheckpoint<E> {
    /// Calls the store with the full name of an object, and waits for the result.
    fn call<T, F>(&self, name: &str, request: impl Fn(E, String) -> F + Send + Sync + 'static) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, store::Error>> + Send,
    {
        let waiter = self.waiter.clone();
        let name = format!("{}{name}", self.root);
        let (answer, answered) = mpsc::sync_channel(1);
        let future = async move {
            let result = waiter.retry(|| request(waiter.env.clone(), name.clone())).await;
            drop(answer.send(result));
        };

        // If the worker is stopping, the future is dropped, and `recv` fails.
        drop(self.requests.unbounded_send(Box::pin(future)));
        let result = answered.recv().map_err(|_| io::Error::other("the worker is stopping"))?;
        result.map_err(|e| match e.kind {
            Kind::NotFound => io::Error::new(io::ErrorKind::NotFound, e),
            Kind::AlreadyExists => io::Error::new(io::ErrorKind::AlreadyExists, e),
            _ => io::Error::other(e),
        })
    }
}

impl<E: Env> CheckpointStore for StoredCheckpoint<E> {
    fn list(&self, prefix: &str) -> io::Result<Vec<String>> {
        let listed = self.call(prefix, |env, prefix| async move { store::list_all(env.store(), &prefix).await })?;
        let names = listed.iter().filter_map(|(name, _)| name.as_str().strip_prefix(&self.root));
        Ok(names.map(String::from).collect())
    }

    fn read(&self, name: &str, out: &mut dyn Write) -> io::Result<()> {
        let meta = self.call(name, |env, name| async move { env.store().head(&Name::new(name)?).await })?;
        for start in (0..meta.len).step_by(store::READ as usize) {
            let end = meta.len.min(start + store::READ);
            let get = move |env: E, name| async move { env.store().get(&Name::new(name)?, start..end).await };
            let bytes = self.call(name, get)?;
            if bytes.len() as u64 != end - start {
                return Err(io::Error::other(format!("{}{name} has changed while it was read", self.root)));
            }
            out.write_all(&bytes)?;
        }
        Ok(())
    }

    fn create(&self, name: &str, content: Vec<u8>) -> io::Result<bool> {
        let content = Arc::new(content);
        let put = move |env: E, name| {
            let content = content.clone();
            async move { env.store().put(&Name::new(name)?, content).await }
        };

        match self.call(name, put) {
            Ok(()) => Ok(true),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(e) => Err(e),
        }
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.call(name, |env, name| async move { env.store().delete(&Name::new(name)?, None).await })
    }
}
