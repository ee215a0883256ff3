//! How a master becomes a member of its cluster: it creates the cluster, or asks other masters to add it.

use std::time::Duration;

use gristmill_cluster::node::master::MasterNode;
use gristmill_raft::net::{self, Peer};

use super::folder::{self, Stage};
use super::form_cluster::Decision;
use super::process::Process;
use super::{Error, MasterPart};
use crate::api::admin;
use crate::client::Finder;
use crate::net::channels::Channels;
use crate::net::listener::Listener;
use crate::world::World;

/// Timeout for a new master to join its cluster.
const JOIN_WITHIN: Duration = Duration::from_secs(60);
/// Pause between attempts to commit the id of a new cluster to the log.
const INIT_EVERY: Duration = Duration::from_millis(20);
/// Pause between attempts to join a cluster, or to update this master's address in it.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Deadline of one call that adds a member.
const ADD_WITHIN: Duration = Duration::from_secs(20);

/// How a master becomes a member of its cluster.
pub(super) enum Membership {
    /// Already a member of the cluster with this id.
    Member(u64),
    /// Creates a new cluster with this id.
    New(u64),
    /// Joins the cluster with this id, through one of these masters.
    Joins(u64, Vec<String>),
}

impl Membership {
    pub(super) fn cluster(&self) -> u64 {
        let (Self::Member(cluster) | Self::New(cluster) | Self::Joins(cluster, _)) = self;
        *cluster
    }

    /// Creates or joins the cluster, and records the membership in the master's folder.
    pub(super) async fn settle(&self, node: &MasterNode<World>, process: &Process) -> Result<(), Error> {
        let me = Peer { id: node.log().identity().node, address: process.here.clone() };
        match self {
            Self::Member(_) => {}
            Self::New(cluster) => {
                node.log().initialize(&[me]).await?;
                while node.init(*cluster).await.is_err() {
                    tokio::time::sleep(INIT_EVERY).await;
                }
            }
            Self::Joins(cluster, masters) => join(*cluster, masters, &process.channels, &me).await?,
        }
        Ok(folder::record_membership(&process.common.data, self.cluster(), Stage::Member)?)
    }
}

/// Asks these masters in turn until one adds this node. Retries for [`JOIN_WITHIN`], because another membership change may
/// be running, or there may be no leader yet.
async fn join(cluster: u64, masters: &[String], channels: &Channels, me: &Peer) -> Result<(), Error> {
    let begun = tokio::time::Instant::now();
    loop {
        let mut failed = None;
        for address in masters {
            let client = admin::Client::new(channels.clone(), address, ADD_WITHIN);
            match join_at(&client, cluster, me).await {
                Ok(()) => return Ok(()),
                Err(e) => failed = Some(e),
            }
        }

        if let Some(e) = failed
            && begun.elapsed() > JOIN_WITHIN
        {
            return Err(e.into());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn join_at(client: &admin::Client, cluster: u64, me: &Peer) -> Result<(), admin::Error> {
    client.add(cluster, me).await?;
    // Remove any other member with this address. Two nodes cannot share an address, so such a member is this master's
    // old identity, from before it lost its folder.
    let status = client.status().await?;
    for member in status.voters.iter().chain(&status.learners) {
        if member.address == me.address && member.id != me.id {
            client.remove(member.id).await?;
        }
    }
    Ok(())
}

/// Updates this member's address in the cluster, if it has changed.
pub(super) async fn update_address(node: MasterNode<World>, channels: Channels, here: String) {
    let me = Peer { id: node.log().identity().node, address: here.clone() };
    loop {
        let metrics = node.log().metrics();
        let members: Vec<Peer> = metrics.voters.into_iter().chain(metrics.learners).collect();
        let Some(known) = members.iter().find(|member| member.id == me.id) else { return };
        if known.address == here {
            return;
        }

        let others = members.iter().filter(|member| member.id != me.id).map(|member| member.address.as_str());
        for address in [here.as_str()].into_iter().chain(others) {
            let client = admin::Client::new(channels.clone(), address, ADD_WITHIN);
            if client.add(node.log().identity().cluster, &me).await.is_ok() {
                break;
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Asks the master at `address` for its cluster's id. Waits if that master is still starting.
async fn cluster_at(process: &Process, address: &str) -> Result<u64, Error> {
    process.common.wire.check(address)?;
    let finder = Finder::of_node(process.channels.connector(), vec![address.into()], JOIN_WITHIN);
    finder.find(|line| process.trouble(line.into())).await.map_err(Error::Join)?;
    match admin::Client::new(process.channels.clone(), address, JOIN_WITHIN).status().await {
        Err(admin::Error::Call { source: net::Error::Refused(_), .. }) => Err(Error::Join(format!(
            "{address} does not accept this node as a master; leave out --no-login, and give all nodes the same --node-secret"
        ))),
        status => Ok(status?.cluster),
    }
}

/// Decides whether this master creates or joins a cluster, and records the decision in its folder.
pub(super) async fn find(process: &Process, part: &MasterPart, listener: &Listener) -> Result<Membership, Error> {
    let Process { channels, here, .. } = process;
    let data = &process.common.data;
    let masters = || match &part.join {
        Some(address) => vec![address.clone()],
        None => part.peer_group().map_or_else(Vec::new, |peers| peers.others(here)),
    };

    let report = |why| process.trouble(why);

    let membership = match (folder::cluster(data)?, &part.join, part.peer_group()) {
        (Some((cluster, Stage::Member)), ..) => return Ok(Membership::Member(cluster)),
        (Some((cluster, Stage::New)), ..) => return Ok(Membership::New(cluster)),
        (Some((_, Stage::Restoring)), ..) => return Err(Error::Restoring(data.into())),
        (Some((_, Stage::Joining)), None, None) => return Err(Error::Joining(data.into())),
        (Some((cluster, Stage::Joining)), ..) => return Ok(Membership::Joins(cluster, masters())),
        (None, Some(address), _) => Membership::Joins(cluster_at(process, address).await?, masters()),
        (None, None, Some(peers)) => match peers.wait(listener, channels, here, report).await? {
            Decision::Create => Membership::New(folder::random_id()),
            Decision::Join(cluster) => Membership::Joins(cluster, masters()),
        },
        (None, None, None) => Membership::New(folder::random_id()),
    };

    let stage = if matches!(membership, Membership::New(_)) { Stage::New } else { Stage::Joining };
    folder::record_membership(data, membership.cluster(), stage)?;
    Ok(membership)
}
