//! The simulated network, which connects the nodes to each other and to clients outside the cluster. Messages can be
//! delayed, lost, duplicated or reordered, and a link can be cut in one direction.
//!
//! A request goes to the process that runs at the address when it arrives, which may have been started after the
//! request was sent. The node's production code handles it.

mod operations;

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, pending};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::{mpsc, oneshot};
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use gristmill_cluster::control::limits::LEVEL;
use gristmill_cluster::node::master::MasterNode;
use gristmill_cluster::node::rpc::{self, CallError, Method};
use gristmill_cluster::node::worker::Worker;
use gristmill_proto::internal::v1 as wire;
use gristmill_raft::net::{self, BoxStream, Peer};
use gristmill_raft::promise;
use openraft_rt::{AsyncRuntime as _, Select2};
use prost::Message as _;
use rand_pcg::Pcg64Mcg;
use serde::{Deserialize, Serialize};

use crate::marks::sometimes;
use crate::moments::{self, Mishap};
use crate::observation::Observation;
use crate::random::{Stream, below, stream};
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, here, mix, spawn_on, stopwatch};
use crate::world::World;
use operations::{name_of, name_of_log_request, reach_answer, reach_request, strike_piece, strike_work};

/// Latency and failure rates of the links that are not cut. Rates are per 1,000 messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weather {
    /// Shortest and longest latency, in microseconds.
    pub latency_us: (u32, u32),
    /// Rate of latency spikes, which delay a message by up to `spike_ms` more.
    pub spikes: u32,
    /// Longest extra latency, in milliseconds.
    pub spike_ms: u32,
    /// Rate of lost messages.
    pub lost: u32,
    /// Rate of duplicated requests.
    pub doubled: u32,
}

impl Default for Weather {
    fn default() -> Self {
        Self { latency_us: (50, 500), spikes: 0, spike_ms: 0, lost: 0, doubled: 0 }
    }
}

/// The process that runs on a node.
#[derive(Clone)]
pub(crate) enum Process {
    Master(MasterNode<World>),
    Worker(Worker<World>),
}

struct Links {
    seed: u64,
    weather: Weather,
    /// One random stream per link, so that messages on one link do not affect another.
    fates: BTreeMap<(NodeId, NodeId), Pcg64Mcg>,
    cut: BTreeSet<(NodeId, NodeId)>,
    processes: BTreeMap<NodeId, Process>,
    /// Node at each address.
    places: BTreeMap<String, NodeId>,
    /// Highest feature level of each master.
    levels: BTreeMap<NodeId, u32>,
    /// Maximum bytes in a chunk of a snapshot.
    chunk_bytes: usize,
    /// Called for each event that invariants observe.
    observer: Option<Observer>,
}

type Observer = Arc<dyn Fn(&Observation) + Send + Sync>;

/// The simulated network. Clones share it.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<Links>>);

/// Why a request has no answer.
enum Lost {
    /// No process runs at the address.
    Nobody,
    /// The request may or may not have been carried out.
    Unknown(&'static str),
}

/// Random outcome of sending one message.
struct Fate {
    after: Duration,
    is_lost: bool,
    is_doubled: bool,
}

impl Network {
    pub(crate) fn new(seed: u64, weather: Weather, chunk_bytes: usize) -> Self {
        let links = Links {
            seed,
            weather,
            fates: BTreeMap::new(),
            cut: BTreeSet::new(),
            processes: BTreeMap::new(),
            places: BTreeMap::new(),
            levels: BTreeMap::new(),
            chunk_bytes,
            observer: None,
        };
        Self(Arc::new(Mutex::new(links)))
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the function that observes the messages.
    pub(crate) fn set_observer(&self, observer: impl Fn(&Observation) + Send + Sync + 'static) {
        self.links().observer = Some(Arc::new(observer));
    }

    pub(crate) fn observe(&self, observation: impl FnOnce() -> Observation) {
        let observer = self.links().observer.clone();
        if let Some(observer) = observer {
            stopwatch::charge(OUTSIDE, || observer(&observation()));
        }
    }

    /// Assigns an address to a node.
    pub(crate) fn place(&self, address: &str, node: NodeId) {
        self.links().places.insert(address.to_string(), node);
    }

    pub(crate) fn set_level(&self, master: NodeId, level: u32) {
        self.links().levels.insert(master, level);
    }

    /// Makes a node's process reachable.
    pub(crate) fn expose(&self, node: NodeId, process: Process) {
        self.links().processes.insert(node, process);
    }

    /// Makes a node's process unreachable and returns it.
    pub(crate) fn withdraw(&self, node: NodeId) -> Option<Process> {
        self.links().processes.remove(&node)
    }

    pub(crate) fn process_of(&self, node: NodeId) -> Option<Process> {
        self.links().processes.get(&node).cloned()
    }

    /// Cuts the link in one direction, or restores it.
    pub(crate) fn set_cut(&self, from: NodeId, to: NodeId, is_cut: bool) {
        let mut links = self.links();
        if is_cut {
            links.cut.insert((from, to));
        } else {
            links.cut.remove(&(from, to));
        }
    }

    pub(crate) fn restore_links(&self) {
        self.links().cut.clear();
    }

    pub(crate) fn set_weather(&self, weather: Weather) {
        self.links().weather = weather;
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.links().cut.contains(&(from, to))
    }

    fn fate(&self, from: NodeId, to: NodeId) -> Fate {
        let mut links = self.links();
        let Links { seed, weather, fates, .. } = &mut *links;
        let number = (u64::from(from.0) << 32) | u64::from(to.0);
        let random = fates.entry((from, to)).or_insert_with(|| stream(*seed, Stream::Network, number));
        let (low, high) = weather.latency_us;

        // Each message draws the same number of random values, so that changing the `Weather` does not shift the random
        // stream for later messages.
        let latency = u64::from(low) + below(random, u64::from(high.saturating_sub(low)) + 1);
        let spikes = below(random, 1000) < u64::from(weather.spikes);
        let spike = below(random, u64::from(weather.spike_ms) * 1000 + 1);
        let is_lost = below(random, 1000) < u64::from(weather.lost);
        let is_doubled = below(random, 1000) < u64::from(weather.doubled);
        let extra_latency = if spikes { spike } else { 0 };
        let after = Duration::from_micros(latency + extra_latency);
        Fate { after, is_lost, is_doubled }
    }

    /// Waits for the latency of a message, or for ever if it is lost. Returns whether the message arrives twice.
    async fn travel(&self, from: NodeId, to: NodeId, bytes: &Bytes) -> bool {
        let fate = self.fate(from, to);
        SimRuntime::sleep(fate.after).await;
        if fate.is_lost {
            sometimes("a message is lost");
        }
        if fate.is_lost || self.is_cut(from, to) {
            pending::<()>().await;
        }

        mix(bytes);
        fate.is_doubled
    }

    /// Sends a request to node `to`. On arrival, `serve` is called with the process that is running there, and computes
    /// the answer. Sweeps number the request and its answer if it has a `name`.
    async fn exchange<F, A>(
        self,
        to: NodeId,
        name: Option<&'static str>,
        request: Bytes,
        serve: impl Fn(Process, Bytes) -> F + Send + Sync,
    ) -> Result<A, Lost>
    where
        F: Future<Output = (Bytes, A)> + Send + 'static,
        A: Send + 'static,
    {
        let from = here();
        let mishap = name.and_then(|name| reach_request(name, to));
        if mishap == Some(Mishap::Error) {
            return Err(Lost::Nobody);
        }

        let is_doubled = self.travel(from, to, &request).await;
        let process = self.process_of(to).ok_or(Lost::Nobody)?;

        // Requests of clients outside the cluster are never duplicated.
        if is_doubled && from != OUTSIDE {
            sometimes("a message is duplicated");
            // The answer to the duplicate is dropped.
            drop(spawn_on(to, serve(process.clone(), request.clone())));
        }

        // A request that is held up is served even if its sender has stopped waiting.
        let serving = serve(process, request);
        let served = spawn_on(to, moments::hold(mishap).then(|()| serving)).await;
        let has_ended = || Lost::Unknown("the other process ended before it answered");
        let (bytes, answer) = served.map_err(|_| has_ended())?;

        match name.and_then(|name| reach_answer(name, to)) {
            Some(Mishap::Crash) => return Err(has_ended()),
            Some(Mishap::LostAnswer) => pending().await,
            mishap => moments::hold(mishap).await,
        }
        self.travel(to, from, &bytes).await;
        Ok(answer)
    }

    fn node(&self, address: &str) -> Option<NodeId> {
        self.links().places.get(address).copied()
    }

    /// Delivers a request from one raft member to another, and records the promise that the answer makes.
    async fn ask_member(&self, master: &MasterNode<World>, request: Bytes) -> Result<Bytes, net::Error> {
        let asked = promise::request(&request);
        if let Some(asked) = asked {
            self.observe(|| Observation::Request(asked));
        }

        let answer = master.log().handle(request).await;
        if let (Some(asked), Ok(answer)) = (asked, &answer)
            && let Some(promised) = promise::promised(&asked, answer)
        {
            self.observe(|| Observation::Promised(asked, promised));
        }
        answer
    }

    /// Sends a request to a master, as a client outside the cluster. Returns `None` if the outcome is unknown.
    pub(crate) async fn ask<F, A>(
        &self,
        to: NodeId,
        within: Duration,
        serve: impl Fn(MasterNode<World>) -> F + Send + Sync,
    ) -> Option<A>
    where
        F: Future<Output = A> + Send + 'static,
        A: Send + 'static,
    {
        self.ask_named(to, None, within, serve).await
    }

    /// Like [`Network::ask`]. Sweeps number the request if it has a `name`.
    pub(crate) async fn ask_named<F, A>(
        &self,
        to: NodeId,
        name: Option<&'static str>,
        within: Duration,
        serve: impl Fn(MasterNode<World>) -> F + Send + Sync,
    ) -> Option<A>
    where
        F: Future<Output = A> + Send + 'static,
        A: Send + 'static,
    {
        let asked = self.clone().exchange(to, name, Bytes::new(), |process, _| {
            let served = match process {
                Process::Master(master) => Some(serve(master)),
                Process::Worker(_) => None,
            };
            async move {
                match served {
                    Some(served) => (Bytes::new(), Some(served.await)),
                    None => (Bytes::new(), None),
                }
            }
        });

        match SimRuntime::timeout(within, asked).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => None,
        }
    }
}

/// The network for raft.
impl net::Net for Network {
    fn chunk_bytes(&self) -> usize {
        self.links().chunk_bytes
    }

    fn call(
        &self,
        to: &Peer,
        request: Bytes,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes, net::Error>> + Send + 'static + use<> {
        let network = self.clone();
        let node = self.node(&to.address);
        let address = to.address.clone();
        async move {
            let node = node.ok_or_else(|| net::Error::NotSent(format!("unknown address {address}")))?;
            let receiver = network.clone();
            let name = name_of_log_request(node, &request);
            let answer = network.exchange(node, name, request, |process, request| {
                let receiver = receiver.clone();
                async move {
                    let answer = match process {
                        Process::Master(master) => receiver.ask_member(&master, request).await,
                        Process::Worker(_) => Err(net::Error::Refused("this node is a worker".into())),
                    };
                    (answer.clone().unwrap_or_default(), answer)
                }
            });

            match SimRuntime::timeout(within, answer).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(Lost::Nobody)) => Err(net::Error::NotSent(format!("no process runs at {address}"))),
                Ok(Err(Lost::Unknown(why))) => Err(net::Error::Unknown(why.into())),
                Err(_) => Err(net::Error::Unknown(format!("no answer within {within:?}"))),
            }
        }
    }

    fn stream(
        &self,
        to: &Peer,
        chunks: BoxStream<'static, Bytes>,
        stall: Duration,
    ) -> impl Future<Output = Result<Bytes, net::Error>> + Send + 'static + use<> {
        let network = self.clone();
        let node = self.node(&to.address);
        let address = to.address.clone();
        async move {
            let from = here();
            let to = node.ok_or_else(|| net::Error::NotSent(format!("unknown address {address}")))?;
            let late = || net::Error::Unknown(format!("the receiver made no progress for {stall:?}"));
            let begun = SimRuntime::timeout(stall, network.travel(from, to, &Bytes::new())).await;
            begun.map_err(|_| late())?;
            let Some(Process::Master(master)) = network.process_of(to) else {
                return Err(net::Error::NotSent(format!("no process runs at {address}")));
            };

            let (mut send, receive) = mpsc::channel(1);
            let answer = spawn_on(to, async move { master.log().receive(Box::pin(receive)).await });
            let mut chunks = chunks.enumerate();
            while let Some((number, chunk)) = chunks.next().await {
                if number == 0
                    && let Some(asked) = promise::snapshot_request(&chunk)
                {
                    network.observe(|| Observation::Request(asked));
                }
                if number == 2 {
                    sometimes("a snapshot has several chunks");
                }

                let sent = async {
                    let chunk = if moments::covers_log() { strike_piece("a snapshot", chunk).await } else { chunk };
                    network.travel(from, to, &chunk).await;
                    send.send(chunk).await
                };
                match SimRuntime::timeout(stall, sent).await {
                    Ok(Ok(())) => {}
                    // The receiver closed the stream early. Its answer says why.
                    Ok(Err(_)) => break,
                    Err(_) => return Err(late()),
                }
            }

            drop(send);
            let answered = async {
                let answer = answer.await;
                if matches!(answer, Ok(Ok(_))) {
                    sometimes("a snapshot is sent");
                }
                network.travel(to, from, &Bytes::new()).await;
                answer
            };

            match SimRuntime::timeout(stall, answered).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) => Err(net::Error::Unknown("the other process ended before it answered".into())),
                Err(_) => Err(late()),
            }
        }
    }
}

/// Passes a request to a master, like the gRPC server in production.
async fn serve(network: Network, process: Process, method: Method, request: Bytes) -> Result<Bytes, CallError> {
    let bad = |e: prost::DecodeError| CallError::Refused(e.to_string());
    let Process::Master(master) = process else { return Err(CallError::Refused("this node is a worker".into())) };
    match method {
        Method::Register => {
            let request = wire::Register::decode(request).map_err(bad)?;
            let apps = request.apps.clone();
            let answer = master.register(request).await?;
            network.observe(|| Observation::Registered(answer.incarnation, apps));
            Ok(answer.encode_to_vec().into())
        }
        Method::Poll => {
            let poll = wire::Poll::decode(request).map_err(bad)?;
            let incarnation = poll.incarnation;
            network.observe(|| Observation::Poll(poll.clone()));
            let answer = master.poll(poll).await?;
            network.observe(|| Observation::Answer(incarnation, answer.clone()));
            Ok(answer.encode_to_vec().into())
        }
        Method::Level => {
            let level = network.links().levels[&here()];
            if level < LEVEL {
                sometimes("masters of two feature levels meet");
            }
            Ok(wire::LevelAnswer { level }.encode_to_vec().into())
        }
        Method::ReadIndex => {
            let index = master.read_index().await?;
            Ok(wire::ReadIndexAnswer { index }.encode_to_vec().into())
        }
        Method::Audit => {
            master.note_audit(wire::NoteAudit::decode(request).map_err(bad)?).await?;
            Ok(wire::AuditAnswer {}.encode_to_vec().into())
        }
        Method::Fetch | Method::Help => Err(CallError::Refused("this node is a master".into())),
    }
}

/// The network for calls between masters and workers.
impl rpc::Net for Network {
    fn call(
        &self,
        to: &str,
        method: Method,
        request: Bytes,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + 'static + use<> {
        let network = self.clone();
        let node = self.node(to);
        let address = to.to_string();
        async move {
            let node = node.ok_or_else(|| CallError::NotSent(format!("unknown address {address}")))?;
            let serving = network.clone();

            // For some polls (those of even length), cancel the master's handler when the caller stops waiting, as gRPC
            // does if the connection is intact.
            let (_waits, has_left) = oneshot::channel::<()>();
            let has_left = has_left.shared();
            let answer = network.exchange(node, Some(name_of(method)), request, move |process, request| {
                let serving = serving.clone();
                let has_left = has_left.clone();
                async move {
                    let is_cancellable = method == Method::Poll && request.len().is_multiple_of(2);
                    let closed = async {
                        if is_cancellable {
                            _ = has_left.await;
                        } else {
                            pending::<()>().await;
                        }
                    };
                    let answer = match SimRuntime::select2(serve(serving, process, method, request), closed).await {
                        Select2::First(answer) => answer,
                        Select2::Second(()) => Err(CallError::Unknown("the caller has left".into())),
                    };
                    (answer.clone().unwrap_or_default(), answer)
                }
            });

            match SimRuntime::timeout(within, answer).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(Lost::Nobody)) => Err(CallError::NotSent(format!("no process runs at {address}"))),
                Ok(Err(Lost::Unknown(why))) => Err(CallError::Unknown(why.into())),
                Err(_) => Err(CallError::Unknown(format!("no answer within {within:?}"))),
            }
        }
    }

    fn fetch(
        &self,
        to: &str,
        method: Method,
        request: Bytes,
        stall: Duration,
    ) -> BoxStream<'static, Result<Bytes, CallError>> {
        let network = self.clone();
        let node = self.node(to);
        let address = to.to_string();
        let (send, receive) = mpsc::channel::<Result<Bytes, CallError>>(1);
        drop(SimRuntime::spawn(forward_answers(network, node, address, method, request, stall, send)));
        Box::pin(receive)
    }
}

/// Serves a request from a reducer or a helper on `worker`, and returns the stream of answers.
fn answers(worker: Worker<World>, method: Method, request: Bytes) -> BoxStream<'static, Result<Bytes, CallError>> {
    if method == Method::Fetch {
        return Box::pin(worker.fetch(request).inspect(|piece| {
            let piece = piece.clone().ok().and_then(|piece| wire::SegmentPiece::decode(piece).ok());
            if piece.is_some_and(|piece| piece.merged.iter().any(|count| *count > 1)) {
                sometimes("small segments are merged");
            }
        }));
    }

    Box::pin(futures_util::stream::once(async move {
        let request = wire::HelpRequest::decode(request).map_err(|e| CallError::Refused(e.to_string()))?;
        let piece = worker.help(request).await.ok_or_else(|| CallError::Refused("no help is needed".into()))?;
        Ok(piece.encode_to_vec().into())
    }))
}

/// Forwards a worker's answers to the reducer or helper that sent the request, until one side closes the stream.
async fn forward_answers(
    network: Network,
    node: Option<NodeId>,
    address: String,
    method: Method,
    request: Bytes,
    stall: Duration,
    mut out: mpsc::Sender<Result<Bytes, CallError>>,
) {
    let from = here();
    let late = || Err(CallError::Unknown(format!("no data for {stall:?}")));
    let begin = async {
        let to = node?;
        let mishap = reach_request(name_of(method), to);
        if mishap == Some(Mishap::Error) {
            return None;
        }

        moments::hold(mishap).await;
        network.travel(from, to, &request).await;
        if method == Method::Fetch {
            network.observe(|| Observation::Fetch(to));
        }
        match network.process_of(to)? {
            Process::Worker(worker) => Some((to, worker)),
            Process::Master(_) => None,
        }
    };

    let (to, worker) = match SimRuntime::timeout(stall, begin).await {
        Ok(Some(found)) => found,
        Ok(None) => {
            let _ = out.send(Err(CallError::NotSent(format!("no process runs at {address}")))).await;
            return;
        }
        Err(_) => {
            let _ = out.send(late()).await;
            return;
        }
    };

    let (mut send, mut receive) = mpsc::channel(1);
    let (end, ended) = oneshot::channel::<()>();
    let sending = network.clone();
    drop(spawn_on(to, async move {
        let mut answers = answers(worker, method, request);
        while let Some(answer) = answers.next().await {
            let arriving = async {
                let answer = match answer {
                    Ok(piece) if method == Method::Fetch => Ok(strike_piece("segments", piece).await),
                    Ok(piece) => Ok(strike_work(piece).await),
                    refusal => refusal,
                };
                sending.travel(to, from, &answer.clone().unwrap_or_default()).await;
                answer
            };
            let Ok(answer) = SimRuntime::timeout(stall, arriving).await else { return };

            let sent = send.send(answer).await;
            if sent.is_err() {
                return;
            }
            if method == Method::Fetch {
                sending.observe(|| Observation::Piece(to));
            }
        }
        let _ = end.send(());
    }));

    loop {
        match SimRuntime::timeout(stall, receive.next()).await {
            Ok(Some(answer)) => {
                let is_last = answer.is_err();
                let sent = out.send(answer).await;
                if sent.is_err() || is_last {
                    return;
                }
            }
            Ok(None) => {
                // Either the stream is complete or its sender has died.
                if ended.await.is_err() {
                    let error = CallError::Unknown("the other process ended before it answered".into());
                    let _ = out.send(Err(error)).await;
                }
                return;
            }
            Err(_) => {
                let _ = out.send(late()).await;
                return;
            }
        }
    }
}
