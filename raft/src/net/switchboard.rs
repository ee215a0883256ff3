//! A network within one process, for tests. Links can be cut, in one direction or in both.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use openraft_rt::{AsyncRuntime, BoxStream};

use super::{Error, Net, Peer, Service};

#[derive(Default)]
struct Lines {
    services: BTreeMap<u64, Arc<dyn Service>>,
    cut: BTreeSet<(u64, u64)>,
}

/// Connects the nodes of one process. [`Switchboard::line`] gives each node its handle.
pub struct Switchboard<Rt> {
    lines: Arc<Mutex<Lines>>,
    from: u64,
    runtime: PhantomData<fn() -> Rt>,
}

impl<Rt> Clone for Switchboard<Rt> {
    fn clone(&self) -> Self {
        self.line(self.from)
    }
}

impl<Rt> Default for Switchboard<Rt> {
    fn default() -> Self {
        Self { lines: Arc::default(), from: 0, runtime: PhantomData }
    }
}

impl<Rt> Switchboard<Rt> {
    /// The network for node `from`.
    pub fn line(&self, from: u64) -> Self {
        Self { lines: self.lines.clone(), from, runtime: PhantomData }
    }

    /// Makes node `id` reachable.
    pub fn connect(&self, id: u64, service: impl Service) {
        self.lock().services.insert(id, Arc::new(service));
    }

    /// Makes node `id` unreachable.
    pub fn disconnect(&self, id: u64) {
        self.lock().services.remove(&id);
    }

    /// Cuts the link from `from` to `to`.
    pub fn cut(&self, from: u64, to: u64) {
        self.lock().cut.insert((from, to));
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.lock().cut.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn service(&self, to: u64) -> Result<Arc<dyn Service>, Error> {
        let lines = self.lock();
        if lines.cut.contains(&(self.from, to)) {
            return Err(Error::NotSent(format!("the link to node {to:016x} is cut")));
        }
        lines.services.get(&to).cloned().ok_or_else(|| Error::NotSent(format!("node {to:016x} is not connected")))
    }

    /// Returns the answer, unless the link back is cut.
    fn answer(&self, to: u64, answer: Result<Bytes, Error>) -> Result<Bytes, Error> {
        if self.lock().cut.contains(&(to, self.from)) {
            return Err(Error::Unknown(format!("the link from node {to:016x} is cut")));
        }
        answer
    }
}

impl<Rt: AsyncRuntime> Net for Switchboard<Rt> {
    fn call(
        &self,
        to: &Peer,
        request: Bytes,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + 'static + use<Rt> {
        let line = self.clone();
        let to = to.id;
        async move {
            let answer = Rt::timeout(within, line.service(to)?.handle(request)).await;
            let answer = answer.unwrap_or_else(|_| Err(Error::Unknown(format!("no answer within {within:?}"))));
            line.answer(to, answer)
        }
    }

    fn stream(
        &self,
        to: &Peer,
        chunks: BoxStream<'static, Bytes>,
        _stall: Duration,
    ) -> impl Future<Output = Result<Bytes, Error>> + Send + 'static + use<Rt> {
        let line = self.clone();
        let to = to.id;
        async move {
            let answer = line.service(to)?.receive(chunks).await;
            line.answer(to, answer)
        }
    }
}
