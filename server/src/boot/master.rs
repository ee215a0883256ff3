//! Starts the master role of a process: its replica of the log, and the services that only masters offer.

use std::sync::Arc;

use gristmill_cluster::node::env::{Apps, Env as _};
use gristmill_cluster::node::master::{self, MasterNode};
use gristmill_cluster::node::pods::Pods;
use gristmill_raft::node::Disks;
use gristmill_raft::verify;
use tokio::task::JoinHandle;
use tonic::service::Routes;

use super::admin_password::AdminPassword;
use super::membership::{self, Membership};
use super::process::Process;
use super::{Error, MasterPart, Times, folder, restore};
use crate::api::data::Data;
use crate::api::{admin, apps, health, masters, services};
use crate::metrics::Synced;
use crate::net::listener::Listener;
use crate::net::peers;
use crate::net::transport::Transport;
use crate::store::identity;
use crate::world::World;

/// A started master, which may still have to create or join its cluster.
pub(super) struct Master {
    pub(super) node: MasterNode<World>,
    pub(super) membership: Membership,
    pub(super) apps: apps::Apps,
    /// The task that runs the Kubernetes operator for MapReduceJobs while this node is the leader.
    pub(super) operator: Option<JoinHandle<()>>,
}

impl Master {
    /// Restores a backup if one is given, finds the cluster, and opens the log. Also returns the master's services.
    pub(super) async fn start(
        process: &Process,
        part: &MasterPart,
        master_apps: Apps,
        listener: &Listener,
    ) -> Result<(Self, Routes), Error> {
        let Process { here, channels, store, .. } = process;
        let data = &process.common.data;
        let scratch = data.join("master");
        folder::make_private(&scratch)?;
        let scratch_limit = None;
        let slots = 1;
        let threads = 1;
        let world = process.world(&scratch, scratch_limit, master_apps, slots, threads);
        if let Some(wanted) = &part.restore {
            restore::begin(data, wanted, here, &world).await?;
        }

        // Ignore a failure: the store's id is then created when the first worker registers.
        let _ = identity::create(store).await;
        let membership = membership::find(process, part, listener).await?;

        let Times { mut log, leader, .. } = process.times.clone();
        log.cluster = membership.cluster();
        let raft = data.join("raft");
        folder::make_private(&raft)?;
        let Disks { kv, files } = verify::open(&raft)?;
        let sync_metrics = process.metrics.clone();
        let kv = Synced::from(kv).on_sync(move |took| sync_metrics.record_sync(took));
        let disks = Disks { kv, files };
        let transport = Transport::new(channels.clone());
        let mut accounts = part.access.accounts.clone();
        accounts.password_file = Some(Arc::new(AdminPassword::new(data)));
        #[cfg(feature = "kubernetes")]
        let kubernetes = match part.kubernetes_pools.clone() {
            Some(config) => Some(crate::pools::Kubernetes::connect(config, &world).await?),
            None => None,
        };

        #[cfg(feature = "kubernetes")]
        let pods: Option<Arc<dyn Pods>> = kubernetes.as_ref().and_then(crate::pools::Kubernetes::pods);
        #[cfg(not(feature = "kubernetes"))]
        let pods: Option<Arc<dyn Pods>> = None;
        let options = master::Options { log: log.clone(), leader, accounts, pods };
        let node = MasterNode::start(world.clone(), options, disks, |_| transport).await?;

        // If the log already has members, treat this node as a member. It may have created or joined the cluster, and
        // crashed before it recorded that in its folder.
        let log_metrics = node.log().metrics();
        let is_new = log_metrics.voters.is_empty() && log_metrics.learners.is_empty();
        let membership = if is_new { membership } else { Membership::Member(log.cluster) };

        let uploads = data.join("uploads");
        folder::make_private(&uploads)?;
        let files = Data::new(store.clone(), &uploads, node.clone());
        let files = files.map_err(|source| folder::Error::Unusable { path: uploads, source })?;
        let master_services = services::Master::new(node.clone(), channels.clone(), store.clone(), files.clone());
        let apps = apps::Apps::new(store.clone(), files.clone(), node.clone(), world.clone());
        #[cfg(feature = "kubernetes")]
        let operator = kubernetes.and_then(|kubernetes| kubernetes.operate(&node, &files, &apps, part.access.login));
        #[cfg(not(feature = "kubernetes"))]
        let operator = None;
        let (gathering, token) = part.peer_group().map_or((0, 0), |peers| (peers.gathering, peers.token));
        let routes = master_services
            .public(Routes::default())
            .add_service(apps.clone().service())
            .add_service(files.service(master_services.clone()))
            .add_service(health::reflection()?)
            .add_service(peers::service(node.log().clone()))
            .add_service(admin::service(node.log().clone(), gathering, token, channels.clone()))
            .add_service(master_services.workers())
            .add_service(masters::service(world.level(), node.clone()));
        Ok((Self { node, membership, apps, operator }, routes))
    }
}
