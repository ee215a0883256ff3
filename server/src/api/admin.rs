//! The membership service of a master, and its client.
//!
//! Operators and joining masters use it to see the cluster's state, to add and remove masters, and to transfer leadership.

use std::future::Future;
use std::time::Duration;

use gristmill_proto::internal::v1 as proto;
use gristmill_proto::internal::v1::admin_client::AdminClient;
use gristmill_proto::internal::v1::admin_server::{Admin, AdminServer};
use gristmill_raft::net::{self, Peer};
use gristmill_raft::node::{Metrics, Role};
use gristmill_raft::{Env, Node, StateMachine};
use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::services::PASSED_ON;
use crate::net::channels::{Channels, Lane};
use crate::net::{address, grpc_status};

/// Time limit for a transfer of leadership.
const TRANSFER_WITHIN: Duration = Duration::from_secs(5);

/// Pause between attempts while there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The target of a transfer that leaves the choice of the successor to the leader.
const ANY_VOTER: u64 = 0;

/// Creates the service for a node. `gathering` and `token` are digests of the peer list and the cluster token that the
/// master was started with, or 0.
///
/// A follower forwards membership changes to the leader through `channels`, because a caller behind a port forward or a
/// load balancer cannot reach the leader directly.
pub(crate) fn service<E: Env, S: StateMachine>(
    node: Node<E, S>,
    gathering: u64,
    token: u64,
    channels: Channels,
) -> AdminServer<impl Admin> {
    AdminServer::new(Members { node, gathering, token, channels })
}

struct Members<E: Env, S: StateMachine> {
    node: Node<E, S>,
    gathering: u64,
    token: u64,
    channels: Channels,
}

impl<E: Env, S: StateMachine> Admin for Members<E, S> {
    async fn status(&self, _: Request<proto::StatusRequest>) -> Result<Response<proto::NodeStatus>, Status> {
        let me = self.node.identity();
        let metrics = self.node.metrics();
        Ok(Response::new(proto::NodeStatus {
            cluster: me.cluster,
            id: me.node,
            role: role(metrics.role).to_string(),
            term: metrics.leadership.term,
            leader: metrics.leadership.leader.map(member),
            voters: metrics.voters.into_iter().map(member).collect(),
            learners: metrics.learners.into_iter().map(member).collect(),
            last: metrics.last,
            committed: metrics.committed,
            applied: metrics.applied,
            snapshot: metrics.snapshot,
            gathering: self.gathering,
            token: self.token,
            log_bytes: metrics.log_bytes,
            log_entries: metrics.log_entries,
            snapshot_bytes: metrics.snapshot_bytes,
        }))
    }

    async fn add(&self, request: Request<proto::AddRequest>) -> Result<Response<proto::AddResponse>, Status> {
        let request = request.into_inner();
        let cluster = self.node.identity().cluster;
        if request.cluster != cluster {
            let message = format!("this is cluster {cluster:016x}, not {:016x}", request.cluster);
            return Err(Status::failed_precondition(message));
        }

        let node = request.node.filter(|node| node.id != 0);
        let node = node.ok_or_else(|| Status::invalid_argument("the request to add a node lacks the node's id"))?;

        // Check only the address's syntax. Each node decides for itself whether it allows unencrypted connections to
        // that address.
        let allow_insecure = true;
        address::check_plain(&node.address, allow_insecure).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let peer = Peer { id: node.id, address: node.address };
        self.node.add_member(&peer).await.map_err(|e| status(&e))?;
        Ok(Response::new(proto::AddResponse {}))
    }

    async fn remove(&self, request: Request<proto::RemoveRequest>) -> Result<Response<proto::RemoveResponse>, Status> {
        let id = request.get_ref().id;
        if let Some(leader) = self.forwarding_client(&request) {
            leader.remove(id).await.map_err(forwarded_status)?;
            return Ok(Response::new(proto::RemoveResponse {}));
        }

        // Only the leader has the current list of members.
        let metrics = self.leader_metrics()?;
        let is_member = metrics.voters.iter().chain(&metrics.learners).any(|peer| peer.id == id);
        if !is_member {
            return Err(Status::not_found(format!("node {id:016x} is not a member of this cluster")));
        }

        self.node.remove_member(id).await.map_err(|e| status(&e))?;
        Ok(Response::new(proto::RemoveResponse {}))
    }

    async fn transfer(
        &self,
        request: Request<proto::TransferRequest>,
    ) -> Result<Response<proto::TransferResponse>, Status> {
        let me = self.node.identity().node;
        let target = request.get_ref().to;
        if let Some(leader) = self.forwarding_client(&request) {
            let successor = leader.transfer(Some(target)).await.map_err(forwarded_status)?;
            return Ok(Response::new(proto::TransferResponse { leader: Some(member(successor)) }));
        }

        let metrics = self.leader_metrics()?;
        let successor = if target == ANY_VOTER {
            let other_voter = || metrics.voters.into_iter().find(|peer| peer.id != me);
            let successor = self.node.best_successor().or_else(other_voter);
            successor.ok_or_else(|| Status::failed_precondition("no other master can take over the leadership"))?
        } else {
            let successor = metrics.voters.into_iter().find(|peer| peer.id == target);
            successor.ok_or_else(|| Status::not_found(format!("node {target:016x} is not a voter of this cluster")))?
        };

        if successor.id != me {
            self.node.transfer_leadership(successor.id, TRANSFER_WITHIN).await.map_err(|e| status(&e))?;
        }
        Ok(Response::new(proto::TransferResponse { leader: Some(member(successor)) }))
    }
}

impl<E: Env, S: StateMachine> Members<E, S> {
    /// A client for forwarding this request to the leader. `None` if this node must answer the request itself.
    fn forwarding_client<T>(&self, request: &Request<T>) -> Option<Client> {
        let leadership = self.node.leadership();
        let headers = request.metadata();
        if leadership.here || headers.contains_key(PASSED_ON) {
            return None;
        }

        let leader = leadership.leader?;
        let within = grpc_status::deadline(headers.as_ref()).unwrap_or(TRANSFER_WITHIN * 2);
        let client = Client::new(self.channels.clone(), &leader.address, within);
        let client = client.with_bearer(headers.get("authorization").cloned());
        Some(Client { passed_on: true, ..client })
    }

    /// This node's metrics. Fails if it is not the leader.
    fn leader_metrics(&self) -> Result<Metrics, Status> {
        let metrics = self.node.metrics();
        if !metrics.leadership.here {
            return Err(status(&gristmill_raft::Error::NotLeader { leader: metrics.leadership.leader }));
        }
        Ok(metrics)
    }
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Ended => "ended",
    }
}

fn member(peer: Peer) -> proto::Member {
    proto::Member { id: peer.id, address: peer.address }
}

fn status(error: &gristmill_raft::Error) -> Status {
    use gristmill_raft::Error::{NotLeader, Refused};
    match error {
        NotLeader { leader } => grpc_status::not_leader(leader.as_ref().map(|peer| peer.address.as_str())),
        Refused(why) => Status::failed_precondition(why),
        other => Status::unknown(other.to_string()),
    }
}

/// Converts the error of a forwarded request to a gRPC status.
fn forwarded_status(error: Error) -> Status {
    match error {
        Error::Call { source: net::Error::NotSent(_), .. } | Error::NoLeader { .. } => grpc_status::not_leader(None),
        Error::Call { source, .. } => grpc_status::status(source),
        Error::Address(e) => Status::failed_precondition(e.to_string()),
    }
}

/// Why a request failed, or why its outcome is not known.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is malformed, or unencrypted connections to it are not allowed.
    #[error(transparent)]
    Address(#[from] address::Error),
    /// The node refused the request, or did not answer.
    #[error("the request to the node at {address} failed: {source}")]
    Call { address: String, source: net::Error },
    /// No leader was found within the time limit.
    #[error("found no leader through {address} within {within:?}; check the masters with `gristmill raft members`")]
    NoLeader {
        address: String,
        /// How long the client looked for a leader.
        within: Duration,
    },
}

/// Finds a cluster's leader from the address of any of its masters.
#[derive(Clone)]
pub struct Client {
    channels: Channels,
    address: String,
    within: Duration,
    /// Access token of a user. Nodes authenticate with certificates instead.
    bearer: Option<AsciiMetadataValue>,
    /// Whether requests are marked as forwarded, so that the receiver does not forward them again.
    passed_on: bool,
}

impl Client {
    /// Creates a client that finds the leader through the master at `address`. Each request fails after `within`.
    pub fn new(channels: Channels, address: &str, within: Duration) -> Self {
        Self { channels, address: address.to_string(), within, bearer: None, passed_on: false }
    }

    /// Makes the client authenticate with a user's token.
    #[must_use]
    pub fn with_bearer(self, bearer: Option<AsciiMetadataValue>) -> Self {
        Self { bearer, ..self }
    }

    fn request<T>(&self, message: T, within: Duration) -> Request<T> {
        let mut request = grpc_status::request(message, within);
        if let Some(bearer) = self.bearer.clone() {
            request.metadata_mut().insert("authorization", bearer);
        }
        if self.passed_on {
            request.metadata_mut().insert(PASSED_ON, AsciiMetadataValue::from_static("1"));
        }
        self.channels.write_routes(request.metadata_mut().as_mut());
        request
    }

    /// Returns the state of the node at the given address, and its view of the cluster.
    ///
    /// # Errors
    ///
    /// The node does not answer.
    pub async fn status(&self) -> Result<proto::NodeStatus, Error> {
        let mut client = self.client(&self.address)?;
        let request = self.request(proto::StatusRequest {}, self.within);
        let call = self.channels.routed(request, |request| client.status(request));
        let answer = grpc_status::within(self.within, call).await;
        answer.map_err(|source| Error::Call { address: self.address.clone(), source })
    }

    /// Adds a node to this cluster.
    ///
    /// # Errors
    ///
    /// The leader refuses, or the outcome is not known. It is safe to repeat the request.
    pub async fn add(&self, cluster: u64, peer: &Peer) -> Result<(), Error> {
        let ask = |mut client: AdminClient<Channel>, remaining| {
            let request = self.request(proto::AddRequest { cluster, node: Some(member(peer.clone())) }, remaining);
            async move { client.add(request).await }
        };
        self.ask_leader(ask).await.map(drop)
    }

    /// Removes a node permanently.
    ///
    /// # Errors
    ///
    /// As for [`Client::add`], and if the node is not a member.
    pub async fn remove(&self, id: u64) -> Result<(), Error> {
        let ask = |mut client: AdminClient<Channel>, remaining| {
            let request = self.request(proto::RemoveRequest { id }, remaining);
            async move { client.remove(request).await }
        };
        self.ask_leader(ask).await.map(drop)
    }

    /// Transfers leadership to a voter, or to the most suitable one if `to` is `None`. Returns the new leader.
    ///
    /// # Errors
    ///
    /// As for [`Client::add`], and if the node is not a voter.
    pub async fn transfer(&self, to: Option<u64>) -> Result<Peer, Error> {
        let ask = |mut client: AdminClient<Channel>, remaining| {
            let request = self.request(proto::TransferRequest { to: to.unwrap_or(ANY_VOTER) }, remaining);
            async move { client.transfer(request).await }
        };
        let leader = self.ask_leader(ask).await?.leader.unwrap_or_default();
        Ok(Peer { id: leader.id, address: leader.address })
    }

    fn client(&self, address: &str) -> Result<AdminClient<Channel>, address::Error> {
        self.channels.to(address, Lane::Calls).map(AdminClient::new)
    }

    /// Sends a request to the leader, starting with the known address.
    async fn ask_leader<T, F>(&self, ask: impl Fn(AdminClient<Channel>, Duration) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let begun = Instant::now();
        let mut address = self.address.clone();
        loop {
            let remaining = self.within.saturating_sub(begun.elapsed());
            if remaining.is_zero() {
                return Err(Error::NoLeader { address: self.address.clone(), within: self.within });
            }

            let call = ask(self.client(&address)?, remaining);
            let failed = |source| Error::Call { address: address.clone(), source };
            let late = |_| failed(net::Error::Unknown(format!("no answer within {remaining:?}")));
            let status = match timeout(remaining, call).await.map_err(late)? {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) => status,
            };
            if let Some(leader) = grpc_status::leader_redirect(&status) {
                match leader.filter(|leader| *leader != address) {
                    Some(leader) => address = leader,
                    None => {
                        address.clone_from(&self.address);
                        sleep(RETRY_INTERVAL).await;
                    }
                }
                continue;
            }

            let outcome = grpc_status::outcome(&status);
            // If a redirect led to a leader that has since stopped, start again at the original address.
            let leader_has_stopped = matches!(outcome, net::Error::NotSent(_)) && address != self.address;
            if !leader_has_stopped {
                return Err(failed(outcome));
            }

            address.clone_from(&self.address);
            sleep(RETRY_INTERVAL).await;
        }
    }
}
