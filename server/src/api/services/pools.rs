//! Implements `gristmill.v1.Pools`. Each call is handled locally or forwarded to the leader.

use gristmill_proto::v1 as api;
use gristmill_proto::v1::pools_server::Pools;
use tonic::{Request, Response, Status};

use super::{Master, ReceivedCall, who};

impl Pools for Master {
    async fn list(&self, request: Request<api::ListPoolsRequest>) -> Result<Response<api::ListPoolsResponse>, Status> {
        let local_call = async { self.node.pools().await.map(|pools| api::ListPoolsResponse { pools }) };
        self.call_or_forward(&ReceivedCall::of(&request), local_call).await
    }

    async fn set(&self, request: Request<api::SetPoolRequest>) -> Result<Response<api::Pool>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.set_pool(&who, request)).await
    }

    async fn add(&self, request: Request<api::AddWorkersRequest>) -> Result<Response<api::Pool>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.add_workers(&who, &request)).await
    }

    async fn remove(&self, request: Request<api::RemoveWorkerRequest>) -> Result<Response<api::Pool>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.remove_worker(&who, &request.worker)).await
    }
}
