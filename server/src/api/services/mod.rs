//! The gRPC services of masters and workers.
//!
//! They convert messages and errors, set deadlines, and forward calls that only the leader can answer. The `cluster`
//! crate makes all decisions.

mod access;
mod archive;
mod history;
mod masters;
mod pools;
mod users;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::{ApiError, Code as Kind, MasterNode};
use gristmill_cluster::node::rpc::CallError;
use gristmill_cluster::node::worker::Worker;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::segments_server::{Segments, SegmentsServer};
use gristmill_proto::internal::v1::workers_server::{Workers, WorkersServer};
use gristmill_proto::prost::Message;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_server::AccessServer;
use gristmill_proto::v1::cluster_server::{Cluster, ClusterServer};
use gristmill_proto::v1::jobs_server::{Jobs, JobsServer};
use gristmill_proto::v1::pools_server::PoolsServer;
use gristmill_proto::v1::users_server::UsersServer;
use gristmill_raft::net;
use tokio::time::{Instant, timeout_at};
use tokio_stream::{Stream, StreamExt as _};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::data::{Data, is_care_job};
use super::guard::{self, Call, who};
use crate::net::channels::{Channels, Lane};
use crate::net::grpc_status;
use crate::net::raw::Raw;
use crate::net::routes;
use crate::store::{Shared, identity};
use crate::world::World;
use archive::Archive;

/// Minimum interval between two checks of a watched job. A job that ends is reported without this delay.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// A watched job is checked again after this time, even if no change was signalled.
const MAX_WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// Default deadline of a call.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// Header that marks a call as forwarded by another master.
pub(crate) const PASSED_ON: &str = "gristmill-passed-on";
/// The `domain` of the `ErrorInfo` in gRPC error details.
const DOMAIN: &str = "gristmill";

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

pub(crate) fn call_status(e: CallError) -> Status {
    match e {
        CallError::NotLeader { leader } => grpc_status::not_leader(leader.as_deref()),
        CallError::Refused(why) => Status::failed_precondition(why),
        CallError::NotSent(why) => Status::unavailable(why),
        CallError::Unknown(why) => Status::unknown(why),
    }
}

pub(crate) fn api_status(e: ApiError) -> Status {
    let text = e.to_string();
    let (kind, message, next_step) = match e {
        ApiError::NotLeader { leader } => return grpc_status::not_leader(leader.as_deref()),
        ApiError::Refused { code, message, next_step } => (code, message, next_step),
    };

    let (code, reason) = match kind {
        Kind::Invalid => (Code::InvalidArgument, "INVALID"),
        Kind::NotFound => (Code::NotFound, "NOT_FOUND"),
        Kind::Conflict => (Code::AlreadyExists, "CONFLICT"),
        Kind::Output => (Code::AlreadyExists, grpc_status::OUTPUT_EXISTS),
        Kind::Limit => (Code::ResourceExhausted, "LIMIT"),
        Kind::State => (Code::FailedPrecondition, "STATE"),
        Kind::Denied => (Code::PermissionDenied, "DENIED"),
        Kind::Unauthenticated => (Code::Unauthenticated, "UNAUTHENTICATED"),
        Kind::Unavailable => (Code::Unavailable, grpc_status::UNAVAILABLE),
        Kind::Unknown => (Code::Unknown, "UNKNOWN"),
    };

    let metadata = grpc_status::metadata_of(&message, &next_step);
    let details = ErrorDetails::with_error_info(reason, DOMAIN, metadata);
    Status::with_error_details(code, text, details)
}

/// The status of a call that changed nothing, and may succeed later.
fn unavailable(message: String) -> Status {
    api_status(ApiError::Refused { code: Kind::Unavailable, message: message.into(), next_step: "try again".into() })
}

/// A received call, with everything that is needed to forward it.
#[derive(Debug, Clone)]
struct ReceivedCall {
    call: PathAndQuery,
    message: Bytes,
    /// The caller's deadline, or [`DEFAULT_TIMEOUT`] from the start of the call.
    until: Instant,
    /// Whether another master forwarded the call. Such a call is not forwarded again, to prevent a loop between two
    /// masters that each believe the other is the leader.
    passed_on: bool,
    /// The caller's access token.
    bearer: Option<MetadataValue<Ascii>>,
    /// The caller's address.
    from: Arc<str>,
}

impl ReceivedCall {
    fn of(request: &Request<impl Message>) -> Self {
        let call = request.extensions().get::<Call>().map(|call| call.0.clone());
        let message = request.get_ref().encode_to_vec().into();
        let remaining = grpc_status::deadline(request.metadata().as_ref());
        let passed_on = request.metadata().contains_key(PASSED_ON);
        let bearer = request.metadata().get("authorization").cloned();
        let until = Instant::now() + remaining.unwrap_or(DEFAULT_TIMEOUT);
        let call = call.unwrap_or_else(|| PathAndQuery::from_static("/"));
        Self { call, message, until, passed_on, bearer, from: guard::from(request) }
    }

    /// Creates another call from the same caller, with the same deadline.
    fn with_call(&self, call: &'static str, message: &impl Message) -> Self {
        Self { call: PathAndQuery::from_static(call), message: message.encode_to_vec().into(), ..self.clone() }
    }

    /// Creates the request to forward, with the remaining time as its deadline. The leader authenticates the caller again.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = grpc_status::request(message, self.until.saturating_duration_since(Instant::now()));
        let metadata = request.metadata_mut();
        metadata.insert(PASSED_ON, MetadataValue::from_static("1"));
        if let Some(bearer) = self.bearer.clone() {
            metadata.insert("authorization", bearer);
        }
        if let Ok(from) = self.from.parse() {
            metadata.insert(guard::FROM, from);
        }
        request
    }

    /// Returns the same call with a new deadline.
    fn with_new_deadline(&self) -> Self {
        Self { until: Instant::now() + DEFAULT_TIMEOUT, ..self.clone() }
    }
}

/// The services of a master.
#[derive(Clone)]
pub(crate) struct Master {
    node: MasterNode<World>,
    channels: Channels,
    store: Shared,
    files: Data,
    archive: Archive,
}

impl Master {
    /// Creates the services for a node. `channels` connect to the other masters, `store` contains the results, and `files`
    /// checks quotas.
    pub(crate) fn new(node: MasterNode<World>, channels: Channels, store: Shared, files: Data) -> Self {
        Self { node, channels, store, files, archive: Archive::default() }
    }

    /// Adds all services for clients.
    pub(crate) fn public(&self, routes: Routes) -> Routes {
        routes
            .add_service(JobsServer::new(self.clone()))
            .add_service(ClusterServer::new(self.clone()))
            .add_service(PoolsServer::new(self.clone()))
            .add_service(AccessServer::new(self.clone()))
            .add_service(UsersServer::new(self.clone()))
    }

    /// The service for workers.
    pub(crate) fn workers(&self) -> WorkersServer<Self> {
        WorkersServer::new(self.clone())
    }

    /// Runs `local_call` on this node. If that fails because this node is not the leader, forwards the call to the
    /// leader.
    async fn call_or_forward<T: Message + Default>(
        &self,
        received: &ReceivedCall,
        local_call: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<Response<T>, Status> {
        let late = |_| Status::deadline_exceeded("no answer in time; the request may have been carried out");
        match timeout_at(received.until, local_call).await.map_err(late)? {
            Ok(answer) => Ok(Response::new(answer)),
            Err(ApiError::NotLeader { .. }) if received.passed_on => {
                Err(unavailable("a leadership change is in progress".into()))
            }
            Err(ApiError::NotLeader { leader: Some(leader) }) => {
                let answer = self.forward(received, &leader).await?;
                T::decode(answer).map(Response::new).map_err(|e| Status::internal(e.to_string()))
            }
            Err(e) => Err(api_status(e)),
        }
    }

    /// Forwards a call to the leader and returns its response. Request and response are passed as encoded bytes, so
    /// that one gRPC client works for every call.
    async fn forward(&self, received: &ReceivedCall, leader: &str) -> Result<Bytes, Status> {
        let channel = self.channels.to(leader, Lane::Calls).map_err(|e| Status::internal(e.to_string()))?;
        let call = async {
            let mut client = Grpc::new(channel);
            client.ready().await.map_err(|e| Status::unavailable(e.to_string()))?;
            let request = received.request(received.message.clone());
            client.unary(request, received.call.clone(), Raw).await
        };

        let late = |_| Status::deadline_exceeded(format!("the leader at {leader} did not answer in time"));
        let answer = timeout_at(received.until, call).await.map_err(late)?;
        answer.map(Response::into_inner).map_err(|status| match grpc_status::outcome(&status) {
            net::Error::NotSent(why) => unavailable(format!("cannot reach the leader at {leader}: {why}")),
            _ => status,
        })
    }
}

impl Workers for Master {
    async fn register(&self, request: Request<wire::Register>) -> Result<Response<wire::Registered>, Status> {
        if let Some(refused) = crate::net::worker_level::refusal(request.metadata(), request.get_ref()) {
            return Ok(Response::new(wire::Registered { incarnation: 0, refused: refused.into() }));
        }
        if let Some(refused) = identity::refusal(&self.store, request.metadata()).await {
            return Ok(Response::new(wire::Registered { incarnation: 0, refused }));
        }
        self.node.register(request.into_inner()).await.map(Response::new).map_err(call_status)
    }

    async fn poll(&self, request: Request<wire::Poll>) -> Result<Response<wire::PollAnswer>, Status> {
        self.node.poll(request.into_inner()).await.map(Response::new).map_err(call_status)
    }
}

impl Jobs for Master {
    type WatchStream = Answers<api::JobStatus>;
    type ResultStream = Answers<api::Chunk>;
    type LogsStream = Answers<api::LogLine>;
    type HistoryStream = Answers<api::JobEvent>;

    async fn submit(&self, request: Request<api::SubmitRequest>) -> Result<Response<api::SubmitResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        if !is_care_job(&request) {
            self.files.has_room(&who, self.quota(&who)).await?;
        }
        self.call_or_forward(received, self.node.submit(&who, request)).await
    }

    async fn get(&self, request: Request<api::GetJobRequest>) -> Result<Response<api::JobStatus>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.job(received, &who, request.job).await.map(Response::new)
    }

    async fn list(&self, request: Request<api::ListJobsRequest>) -> Result<Response<api::ListJobsResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        let mut found = self.call_or_forward(received, self.node.jobs(&who, &request)).await?;
        // The master that the client called fills in the archived jobs, so the leader skips this for a forwarded call.
        if !received.passed_on {
            self.archive.complete(&self.store, &who, &mut found.get_mut().jobs, received.until).await;
        }
        Ok(found)
    }

    async fn watch(&self, request: Request<api::WatchJobRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let received = ReceivedCall::of(&request);
        let who = who(&request)?;
        let job = request.into_inner().job;
        let (send, receive) = tokio::sync::mpsc::channel(2);
        let master = self.clone();
        tokio::spawn(async move {
            let mut sent = None::<api::JobStatus>;
            loop {
                // Subscribe before reading the job's status, so that no change in between is missed.
                let change = master.node.changed(MAX_WATCH_INTERVAL);
                let current = match master.authorized_job(&received.with_new_deadline(), &who, &job).await {
                    Ok(current) => current,
                    Err(status) => {
                        let _ = send.send(Err(status)).await;
                        return;
                    }
                };

                let has_ended = current.state() >= api::JobState::Completed;
                if sent.as_ref() != Some(&current) {
                    sent = Some(current.clone());
                    if send.send(Ok(current)).await.is_err() {
                        return;
                    }
                }

                if has_ended || send.is_closed() {
                    return;
                }

                tokio::select! {
                    _ = async { tokio::join!(change, tokio::time::sleep(WATCH_EVERY)) } => {}
                    () = master.node.ended(&job) => {}
                }
            }
        });
        Ok(Response::new(Box::pin(tokio_stream::wrappers::ReceiverStream::new(receive))))
    }

    async fn cancel(&self, request: Request<api::CancelJobRequest>) -> Result<Response<api::JobStatus>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.cancel(&who, &request.job, request.reason)).await
    }

    async fn retry(&self, request: Request<api::RetryJobRequest>) -> Result<Response<api::SubmitResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.files.has_room(&who, self.quota(&who)).await?;
        self.call_or_forward(received, self.node.retry(&who, &request.job, request.key)).await
    }

    async fn result(&self, request: Request<api::ResultRequest>) -> Result<Response<Self::ResultStream>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let api::ResultRequest { job, part } = request.into_inner();
        let job = self.job(received, &who, job).await?;
        self.node.check_result_right(&who, &job).map_err(api_status)?;
        self.files.result(&who, &job, part).await.map(Response::new)
    }

    async fn read(&self, request: Request<api::ReadRequest>) -> Result<Response<api::ReadResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.read(&who, &request)).await
    }

    async fn logs(&self, request: Request<api::LogsRequest>) -> Result<Response<Self::LogsStream>, Status> {
        let received = ReceivedCall::of(&request);
        let who = who(&request)?;
        self.task_logs(received, who, request.into_inner()).await
    }

    async fn history(&self, request: Request<api::HistoryRequest>) -> Result<Response<Self::HistoryStream>, Status> {
        let received = ReceivedCall::of(&request);
        let who = who(&request)?;
        self.events(&received, &who, request.into_inner()).await
    }
}

impl Master {
    /// Returns a job's status, from this node or from the leader.
    async fn job(&self, received: &ReceivedCall, who: &Principal, job: String) -> Result<api::JobStatus, Status> {
        let received = received.with_call("/gristmill.v1.Jobs/Get", &api::GetJobRequest { job: job.clone() });
        self.call_or_forward(&received, self.node.job(who, &job)).await.map(Response::into_inner)
    }

    /// Like [`Master::job`], but first checks that the caller still has access: the call may have begun long ago.
    async fn authorized_job(
        &self,
        received: &ReceivedCall,
        who: &Principal,
        job: &str,
    ) -> Result<api::JobStatus, Status> {
        self.node.check_still_valid(who).await.map_err(api_status)?;
        self.job(received, who, job.to_string()).await
    }

    fn quota(&self, who: &Principal) -> api::Quota {
        self.node.who_am_i(who).quota.unwrap_or_default()
    }
}

impl Cluster for Master {
    async fn status(&self, request: Request<api::StatusRequest>) -> Result<Response<api::ClusterStatus>, Status> {
        let received = &ReceivedCall::of(&request);
        self.call_or_forward(received, self.cluster(received)).await
    }

    async fn workers(&self, request: Request<api::WorkersRequest>) -> Result<Response<api::WorkersResponse>, Status> {
        let mut found = self.call_or_forward(&ReceivedCall::of(&request), self.node.workers()).await?;
        for worker in &mut found.get_mut().workers {
            let (address, _ip) = routes::split(&worker.address);
            worker.address = address.into();
        }
        Ok(found)
    }

    async fn drain(&self, request: Request<api::DrainRequest>) -> Result<Response<api::DrainResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        let local_call = async { self.node.drain(&who, &request.worker).await.map(|()| api::DrainResponse {}) };
        self.call_or_forward(received, local_call).await
    }

    async fn backup(&self, request: Request<api::BackupRequest>) -> Result<Response<api::BackupInfo>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.backup(&who, request)).await
    }

    async fn backups(&self, request: Request<api::BackupsRequest>) -> Result<Response<api::BackupsResponse>, Status> {
        self.call_or_forward(&ReceivedCall::of(&request), self.node.backups()).await
    }

    async fn apps(&self, request: Request<api::AppsRequest>) -> Result<Response<api::AppsResponse>, Status> {
        let received = ReceivedCall::of(&request).with_call("/gristmill.v1.Cluster/Workers", &api::WorkersRequest {});
        let workers = self.call_or_forward(&received, self.node.workers()).await?.into_inner().workers;
        let mut workers_by_app = std::collections::BTreeMap::<String, u32>::new();
        for app in workers.into_iter().flat_map(|worker| worker.apps) {
            *workers_by_app.entry(app).or_default() += 1;
        }
        let app = |(name, workers)| api::AppInfo { name, workers, digests: Vec::new() };
        Ok(Response::new(api::AppsResponse { apps: workers_by_app.into_iter().map(app).collect() }))
    }
}

/// A worker's gRPC service. It serves shuffle segments, and hands out pieces of work from slow attempts to helpers on
/// other workers.
pub(crate) struct SegmentService(pub Worker<World>);

impl SegmentService {
    pub(crate) fn service(self) -> SegmentsServer<Self> {
        SegmentsServer::new(self)
    }
}

impl Segments for SegmentService {
    type FetchStream = Answers<wire::SegmentPiece>;

    async fn fetch(&self, request: Request<wire::FetchRequest>) -> Result<Response<Self::FetchStream>, Status> {
        let encoded_request = Bytes::from(request.into_inner().encode_to_vec());
        let pieces = self.0.fetch(encoded_request);
        let decoded = pieces.map(|piece| {
            let piece = piece.map_err(call_status)?;
            wire::SegmentPiece::decode(piece).map_err(|e| Status::internal(e.to_string()))
        });
        Ok(Response::new(Box::pin(decoded)))
    }

    type HelpStream = Answers<wire::Piece>;

    async fn help(&self, request: Request<wire::HelpRequest>) -> Result<Response<Self::HelpStream>, Status> {
        let pieces = self.0.help(request.into_inner()).await;
        Ok(Response::new(Box::pin(tokio_stream::iter(pieces.map(Ok)))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forwarded_call_is_marked_and_keeps_its_deadline() {
        // Use a deadline far longer than both the default and this test's run time.
        let first = grpc_status::request((), Duration::from_secs(36_000));
        let received = ReceivedCall::of(&first);
        assert!(!received.passed_on);
        let onward = ReceivedCall::of(&received.request(()));
        let apart = onward.until.max(received.until) - onward.until.min(received.until);
        assert!(onward.passed_on && apart < Duration::from_secs(600), "{apart:?}");
    }
}
