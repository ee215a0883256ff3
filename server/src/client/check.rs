//! How a `Finder` learns whether a master currently has a leader, and the addresses of the other masters.
//!
//! The leader check is a gRPC health check of the service `gristmill.leader`, and needs no login. Unlike the other
//! health checks, it confirms the leader with a quorum each time, because a follower keeps reporting a dead leader
//! until the next election. The masters' addresses are sent in the response headers of `Access.WhoAmI`, so that only
//! authenticated users see them.

use std::time::Duration;

use gristmill_cluster::node::master::MasterNode;
use tokio::time::timeout;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_health::server::{HealthReporter, HealthService};

use super::{MAX_MASTERS, Members};
use crate::api::health::has_caught_up;
use crate::net::channels::Channels;
use crate::world::World;

/// Service name of the leader check. With `/ID` appended, the check succeeds only in the cluster with that id.
const LEADER: &str = "gristmill.leader";
/// Status code with which a worker answers the leader check. Proxies never return this code, so it is unambiguous.
pub(super) const NO_MASTER: Code = Code::FailedPrecondition;
/// Status code with which a master that has no cluster yet answers the leader check. Proxies never return this code, so
/// it is unambiguous.
pub(super) const NO_CLUSTER: Code = Code::Aborted;
/// Time limit for a quorum to confirm the leader.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);
/// Header with the cluster's id.
const CLUSTER: &str = "gristmill-cluster";
/// Header with the addresses of the masters, separated by commas.
const MASTERS: &str = "gristmill-masters";

/// The service name for a leader check. With `cluster`, the check also verifies the cluster's id.
pub(super) fn service(cluster: Option<&str>) -> String {
    cluster.map_or_else(|| LEADER.into(), |cluster| format!("{LEADER}/{cluster}"))
}

/// Sends a health check, and returns whether `service` reports `SERVING`.
pub(super) async fn ask(channel: Channel, service: String) -> Result<bool, Status> {
    let answer = HealthClient::new(channel).check(HealthCheckRequest { service }).await?;
    Ok(answer.get_ref().status() == ServingStatus::Serving)
}

/// The kind of node that answers the checks.
pub(crate) enum Answering {
    /// A master. If `login` is set, it reports `NOT_SERVING` until the first user exists.
    Master {
        node: MasterNode<World>,
        channels: Channels,
        login: bool,
    },
    /// A master that waits for its peers.
    Waiting,
    Worker,
}

impl Answering {
    /// Creates the node's health service. It answers the leader check itself, and all other checks from `reporter`.
    pub(crate) fn health(self, reporter: HealthReporter) -> HealthServer<impl Health> {
        HealthServer::new(Checks { node: self, others: HealthService::from_health_reporter(reporter) })
    }

    async fn has_leader(&self, requested_service: &str) -> Result<bool, Status> {
        let Self::Master { node, channels, login } = self else {
            return Err(match self {
                Self::Worker => Status::new(NO_MASTER, "is a worker; use the address of a master"),
                _ => Status::new(NO_CLUSTER, "is waiting for the other masters in its --peers; start them"),
            });
        };
        let service_of_this_cluster = service(Some(&cluster_id(node)));
        let asks_for_this_cluster = requested_service == LEADER || requested_service == service_of_this_cluster;
        if !asks_for_this_cluster {
            return Err(Status::not_found("this master belongs to another cluster"));
        }

        let is_current = timeout(CONFIRM_WITHIN, has_caught_up(node, channels)).await.unwrap_or(false);
        // The cluster is usable once its first command, which initialises it, has been applied. With login, it also
        // needs the key that signs tokens, which is created with the first user.
        if !is_current || node.applied() == 0 {
            return Ok(false);
        }
        let lacks_signing_key = *login && node.jwks().keys.is_empty();
        Ok(!lacks_signing_key)
    }
}

struct Checks {
    node: Answering,
    others: HealthService,
}

#[tonic::async_trait]
impl Health for Checks {
    type WatchStream = <HealthService as Health>::WatchStream;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        if !request.get_ref().service.starts_with(LEADER) {
            return self.others.check(request).await;
        }
        let has_leader = self.node.has_leader(&request.get_ref().service).await?;
        let status = if has_leader { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(Response::new(HealthCheckResponse { status: status.into() }))
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        self.others.watch(request).await
    }
}

fn cluster_id(node: &MasterNode<World>) -> String {
    format!("{:016x}", node.log().identity().cluster)
}

/// Wraps `message` in a response whose headers have the cluster's id and the masters' addresses.
pub(crate) fn with_members<T>(message: T, node: &MasterNode<World>) -> Response<T> {
    let metrics = node.log().metrics();
    let masters = metrics.voters.into_iter().chain(metrics.learners).take(MAX_MASTERS);
    let masters: Vec<String> = masters.map(|peer| peer.address).collect();
    let mut answer = Response::new(message);
    for (name, text) in [(CLUSTER, cluster_id(node)), (MASTERS, masters.join(","))] {
        if let Ok(value) = text.parse() {
            answer.metadata_mut().insert(name, value);
        }
    }
    answer
}

impl Members {
    /// Reads the headers of an `Access.WhoAmI` response. `None` if they are missing: a proxy may drop them.
    pub fn of(headers: &MetadataMap) -> Option<Self> {
        let text = |name: &str| headers.get(name)?.to_str().ok();
        let masters = text(MASTERS)?;
        let addresses = masters.split_terminator(',').take(MAX_MASTERS).map(String::from).collect();
        Some(Self { cluster: text(CLUSTER)?.into(), addresses })
    }
}
