//! Resources that the master and the worker of a process share: the data folder, the store, the connections, the
//! metrics and the address.

use std::fs::File;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use gristmill_cluster::node::env::{Apps, Note};
use gristmill_engine::scratch;
use tokio::task::JoinSet;
use tonic::service::Routes;

use super::{Common, Error, Network, Notes, Times, folder};
use crate::api::health::{self, Ready};
use crate::metrics::{Metrics, Page};
use crate::net::address;
use crate::net::channels::Channels;
use crate::net::connector::Connector;
use crate::net::listener::Listener;
use crate::net::wire::Wire;
use crate::store::{Location, Shared};
use crate::tls::renew;
use crate::world::World;

pub(super) struct Process {
    pub(super) common: Common,
    /// Address at which other nodes reach this one.
    pub(super) here: String,
    /// The IP address that `here` resolves to, if known.
    pub(super) ip: Option<IpAddr>,
    pub(super) times: Times,
    pub(super) channels: Channels,
    pub(super) store: Shared,
    pub(super) metrics: Metrics,
    pub(super) page: Page,
    pub(super) readiness: Ready,
    has_master: bool,
    pub(super) notes: Notes,
    /// Holds the lock on the data folder.
    _lock: File,
    /// The task that renews certificates.
    _renewing: JoinSet<()>,
    /// The task that serves metrics and health checks at the extra address.
    _metrics_server: JoinSet<()>,
}

impl Process {
    /// Opens the folder and the store, and binds the listener. The listener does not serve requests yet.
    pub(super) async fn open(
        common: Common,
        network: Network,
        has_master: bool,
        notes: Notes,
    ) -> Result<(Self, Listener), Error> {
        folder::make(&common.data)?;
        let lock = folder::lock(&common.data)?;
        folder::close_data(&common.data);
        if let Location::Folder(store) = &common.store
            && let Err(e) = folder::close_store(store)
        {
            notes(Note::Trouble { what: e.to_string() });
        }

        let log = notes.clone();
        let renewing = renew::begin(&common.wire, move |note| log(note)).map_err(Error::Signal)?;
        let times = Times::of_this_process(network);
        let connector = Connector { wire: common.wire.clone(), ..Connector::new(times.log.election_min) };
        let metrics = Metrics::new()?;
        let store_metrics = metrics.clone();

        // A master whose folder already belongs to a cluster starts even if the store is down, because the other
        // masters need it for their quorum. On a first start, the error more likely means a wrong store address, so
        // fail.
        let is_member = has_master && matches!(folder::cluster(&common.data), Ok(Some(_)));
        let tolerate = |e| {
            if !is_member {
                return Err(e);
            }
            notes(Note::Trouble { what: format!("starting although the store does not answer: {e}") });
            Ok(())
        };

        let store = Shared::open_or(&common.store, tolerate).await?.attach(&common.attach).await?;
        let store = store.on_call(move |call, took, why| store_metrics.record_store_call(call, took, why));
        let log = notes.clone();
        let listener = Listener::bind(&common.listen, common.wire.clone()).await?;
        let listener = listener.on_trouble(move |what| log(Note::Trouble { what }));
        let here = address::advertised(common.advertise.as_deref(), listener.address())?;
        common.wire.check(&here)?;
        let channels = Channels::new(connector);
        if has_master && let Some(ip) = network.ip {
            channels.announce(&here, ip, crate::dates::now_ms());
        }

        let readiness = Ready::not_yet("this node has not joined the cluster yet");
        // Serve metrics and health checks early. A master may wait a long time for its peers, and operators need to see
        // why.
        let page = Page::new(metrics.clone(), common.data.clone(), common.wire.clone());
        let metrics_server = metrics_server(&common, &page, &readiness).await?;
        let process = Self {
            common,
            here,
            times,
            ip: network.ip,
            channels,
            store,
            metrics,
            page,
            readiness,
            has_master,
            notes,
            _lock: lock,
            _renewing: renewing,
            _metrics_server: metrics_server,
        };
        Ok((process, listener))
    }

    /// Creates the `World` for this process's master or worker.
    pub(super) fn world(&self, folder: &Path, limit: Option<u64>, apps: Apps, slots: usize, threads: usize) -> World {
        let notes = self.notes.clone();
        let metrics = self.metrics.clone();

        // If this process also runs a master, the master determines readiness, so the worker must not update it.
        let readiness = if self.has_master { None } else { Some(self.readiness.clone()) };
        let on_note = move |note: Note| {
            metrics.record(&note);
            if let Some(ready) = &readiness {
                ready.update(&note);
            }
            notes(note);
        };

        let scratch: Arc<dyn scratch::Scratch> = match limit {
            Some(limit) => Arc::new(crate::world::Disk::new(folder, limit)),
            None => Arc::new(scratch::Folder::new(folder)),
        };
        World::new(self.channels.clone(), self.store.clone(), scratch, apps, (slots, threads), on_note)
    }

    /// Logs a problem.
    pub(super) fn trouble(&self, what: String) {
        (self.notes)(Note::Trouble { what });
    }
}

/// Serves metrics and health at the extra address, if one is configured, until the returned set is dropped.
async fn metrics_server(common: &Common, page: &Page, ready: &Ready) -> Result<JoinSet<()>, Error> {
    let mut serving = JoinSet::new();
    if let Some(address) = &common.metrics {
        let listener = Listener::bind(address, Wire::INSECURE).await?;
        let routes = page.add_routes(Routes::from(axum::Router::new()));
        let routes = health::with_probes(routes, ready.clone());
        serving.spawn(listener.serve(routes, std::future::pending()));
    }
    Ok(serving)
}
