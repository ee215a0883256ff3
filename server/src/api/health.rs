//! Health checks of a node: as gRPC (`grpc.health.v1`), and as two HTTP pages for probes. Also provides gRPC reflection
//! (`grpc.reflection.v1`).
//!
//! A node is alive as long as it responds, even without a quorum, because a restart would not restore the quorum. A
//! master is ready if it has caught up with the log since it started, and the leader is replicating to it. Only then
//! may a rolling update stop the next master. A worker is ready while it is registered with the cluster.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use axum::routing::get;
use gristmill_cluster::node::env::Note;
use gristmill_cluster::node::master::MasterNode;
use gristmill_cluster::node::rpc::CallError;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::masters_client::MastersClient;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_reflection::server::v1::{ServerReflection, ServerReflectionServer};
use tonic_reflection::server::{Builder, Error};

use crate::client::check::Answering;
use crate::net::channels::{Channels, Lane};
use crate::net::grpc_status;
use crate::world::World;

/// Interval at which a master updates its health and readiness.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for asking the leader for its read index.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// The reflection service, which describes the calls of `gristmill.v1`.
pub(crate) fn reflection() -> Result<ServerReflectionServer<impl ServerReflection>, Error> {
    Builder::configure().register_encoded_file_descriptor_set(gristmill_proto::DESCRIPTORS).build_v1()
}

/// Whether a node is ready. Clones share the state.
#[derive(Debug, Clone)]
pub(crate) struct Ready(Arc<Mutex<Option<String>>>);

impl Ready {
    /// Creates the state of a node that is not ready. `why` is a one-line reason.
    pub(crate) fn not_yet(why: &str) -> Self {
        Self(Arc::new(Mutex::new(Some(why.into()))))
    }

    /// Sets the reason why the node is not ready, or `None` if it is ready.
    pub(crate) fn set(&self, why_not: Option<&str>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = why_not.map(String::from);
    }

    /// Updates a worker's readiness when it registers or is fenced off. Ignores other notes.
    pub(crate) fn update(&self, note: &Note) {
        match note {
            Note::Registered { .. } => self.set(None),
            Note::Fenced { .. } => self.set(Some("the cluster declared this worker lost; it is registering again")),
            _ => {}
        }
    }

    fn why_not(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Adds `GET /healthz` and `GET /readyz`. They need no login, and reveal nothing but the node's health.
pub(crate) fn with_probes(routes: Routes, ready: Ready) -> Routes {
    let is_ready = move || {
        let why_not = ready.why_not();
        async move {
            match why_not {
                None => (StatusCode::OK, "ok\n".to_string()).into_response(),
                Some(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n").into_response(),
            }
        }
    };

    let router = routes.into_axum_router().route("/healthz", get(|| async { "ok\n" }));
    Routes::from(router.route("/readyz", get(is_ready)))
}

/// The gRPC health service. The whole node (service name "") reports `SERVING` as long as it responds. A master's
/// services report `SERVING` only while it knows a leader, so that clients can switch to another master when it does
/// not. Also keeps a master's `ready` up to date, whose conditions are stricter (see the module docs).
pub(crate) fn health(
    master: Option<&MasterNode<World>>,
    channels: &Channels,
    ready: &Ready,
    login: bool,
) -> HealthServer<impl Health> {
    let reporter = tonic_health::server::HealthReporter::new();
    let answering = match master {
        Some(node) => Answering::Master { node: node.clone(), channels: channels.clone(), login },
        None => Answering::Worker,
    };

    let service = answering.health(reporter.clone());
    if let Some(node) = master.cloned() {
        let channels = channels.clone();
        let ready = ready.clone();
        tokio::spawn(async move {
            let mut caught_up = false;
            while node.log().ended().is_none() {
                let has_leader = node.log().leadership().leader.is_some();
                let status = if has_leader { ServingStatus::Serving } else { ServingStatus::NotServing };
                reporter.set_service_status("gristmill.v1.Jobs", status).await;
                reporter.set_service_status("gristmill.v1.Cluster", status).await;
                if has_leader && !caught_up {
                    caught_up = has_caught_up(&node, &channels).await;
                }

                let is_replicated = node.log().is_replicated();
                let why_not_ready = if !has_leader {
                    Some("this master does not know a leader")
                } else if !is_replicated {
                    Some("no leader replicates the log to this master")
                } else if !caught_up {
                    Some("this master is still applying the log")
                } else {
                    None
                };
                ready.set(why_not_ready);
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            ready.set(Some("this master has stopped"));
        });
    }
    service
}

/// Whether a master has applied all entries that were committed before this call. False if the leader cannot be asked.
pub(crate) async fn has_caught_up(node: &MasterNode<World>, channels: &Channels) -> bool {
    let leader = match node.read_index().await {
        // This master is the leader. `read_index` returns only after all committed entries are applied.
        Ok(_) => return true,
        Err(CallError::NotLeader { leader: Some(leader) }) => leader,
        Err(_) => return false,
    };

    let Ok(channel) = channels.to(&leader, Lane::Calls) else { return false };
    let request = grpc_status::request(wire::ReadIndexRequest {}, READ_INDEX_TIMEOUT);
    let mut client = MastersClient::new(channel);
    let call = channels.routed(request, |request| client.read_index(request));
    let Ok(answer) = grpc_status::within(READ_INDEX_TIMEOUT, call).await else { return false };

    node.log().metrics().applied.is_some_and(|applied| applied >= answer.index)
}

#[cfg(test)]
mod tests {
    use axum::body::{Body, to_bytes};
    use axum::http::Request;
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test]
    async fn liveness_and_readiness_are_separate() {
        let ready = Ready::not_yet("it waits");
        let routes = with_probes(Routes::default(), ready.clone()).prepare();
        let ask = async |path: &str| {
            let request = Request::builder().uri(path).body(Body::empty()).unwrap();
            let answer = routes.clone().oneshot(request).await.unwrap();
            let code = answer.status().as_u16();
            (code, String::from_utf8(to_bytes(Body::new(answer.into_body()), 1000).await.unwrap().to_vec()).unwrap())
        };
        assert_eq!(ask("/healthz").await, (200, "ok\n".into()));
        assert_eq!(ask("/readyz").await, (503, "it waits\n".into()));
        ready.set(None);
        assert_eq!(ask("/readyz").await, (200, "ok\n".into()));
        ready.set(Some("it has ended"));
        assert_eq!(ask("/readyz").await, (503, "it has ended\n".into()));
        assert_eq!(ask("/healthz").await.0, 200);
    }
}
