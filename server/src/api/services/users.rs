//! Implements `gristmill.v1.Users`. Each call is handled locally or forwarded to the leader.

use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::ApiError;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::users_client::UsersClient;
use gristmill_proto::v1::users_server::Users;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{Answers, Lane, Master, ReceivedCall, api_status, who};

impl Users for Master {
    async fn add(&self, request: Request<api::AddUserRequest>) -> Result<Response<api::AddUserResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.add_user(&who, request)).await
    }

    async fn list(&self, request: Request<api::ListUsersRequest>) -> Result<Response<api::ListUsersResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let request = request.into_inner();
        self.call_or_forward(received, self.node.users(&request)).await
    }

    async fn change(&self, request: Request<api::ChangeUserRequest>) -> Result<Response<api::User>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.change_user(&who, request)).await
    }

    async fn remove(
        &self,
        request: Request<api::RemoveUserRequest>,
    ) -> Result<Response<api::RemoveUserResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        let local_call = async { self.node.remove_user(&who, request.name).await.map(|()| api::RemoveUserResponse {}) };
        self.call_or_forward(received, local_call).await
    }

    async fn reset_password(
        &self,
        request: Request<api::ResetPasswordRequest>,
    ) -> Result<Response<api::ResetPasswordResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.reset_password(&who, request)).await
    }

    async fn sessions(
        &self,
        request: Request<api::SessionsRequest>,
    ) -> Result<Response<api::SessionsResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.sessions(&who, &request.user)).await
    }

    async fn end_session(
        &self,
        request: Request<api::EndSessionRequest>,
    ) -> Result<Response<api::EndSessionResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        let local_call =
            async { self.node.end_session(&who, &request.session).await.map(|()| api::EndSessionResponse {}) };
        self.call_or_forward(received, local_call).await
    }

    async fn create_token(
        &self,
        request: Request<api::CreateTokenRequest>,
    ) -> Result<Response<api::CreateTokenResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.create_token(&who, request)).await
    }

    async fn roles(&self, request: Request<api::RolesRequest>) -> Result<Response<api::RolesResponse>, Status> {
        self.call_or_forward(&ReceivedCall::of(&request), self.node.roles()).await
    }

    async fn put_role(&self, request: Request<api::Role>) -> Result<Response<api::PutRoleResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        let local_call = async { self.node.put_role(&who, request).await.map(|()| api::PutRoleResponse {}) };
        self.call_or_forward(received, local_call).await
    }

    async fn remove_role(
        &self,
        request: Request<api::RemoveRoleRequest>,
    ) -> Result<Response<api::RemoveRoleResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        let local_call = async { self.node.remove_role(&who, request.name).await.map(|()| api::RemoveRoleResponse {}) };
        self.call_or_forward(received, local_call).await
    }

    async fn keys(&self, request: Request<api::KeysRequest>) -> Result<Response<api::KeysResponse>, Status> {
        self.call_or_forward(&ReceivedCall::of(&request), self.node.keys()).await
    }

    async fn rotate_keys(
        &self,
        request: Request<api::RotateKeysRequest>,
    ) -> Result<Response<api::RotateKeysResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.rotate_keys(&who, request.at_once)).await
    }

    async fn policy(&self, request: Request<api::PolicyRequest>) -> Result<Response<api::AccessPolicy>, Status> {
        self.call_or_forward(&ReceivedCall::of(&request), self.node.policy()).await
    }

    async fn set_policy(&self, request: Request<api::AccessPolicy>) -> Result<Response<api::AccessPolicy>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.set_policy(&who, request)).await
    }

    type AuditStream = Answers<api::AuditEvent>;

    async fn audit(&self, request: Request<api::AuditRequest>) -> Result<Response<Self::AuditStream>, Status> {
        let received = ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        let leader = match self.node.audit(&who, request.from).await {
            Ok(events) => return Ok(Response::new(self.stream_audit_log(events, who, request))),
            Err(ApiError::NotLeader { leader: Some(leader) }) if !received.passed_on => leader,
            Err(e) => return Err(api_status(e)),
        };

        let channel = self.channels.to(&leader, Lane::Calls).map_err(|e| Status::internal(e.to_string()))?;
        let late = |_| Status::deadline_exceeded(format!("the leader at {leader} did not answer"));
        let mut client = UsersClient::new(channel);
        let call = client.audit(received.request(request));
        let answers = tokio::time::timeout_at(received.until, call).await.map_err(late)??;
        Ok(Response::new(Box::pin(answers.into_inner())))
    }
}

impl Master {
    /// Streams `events`, followed by all later audit events up to the current end of the audit log.
    fn stream_audit_log(
        &self,
        mut events: Vec<api::AuditEvent>,
        who: Principal,
        request: api::AuditRequest,
    ) -> Answers<api::AuditEvent> {
        let (send, receive) = tokio::sync::mpsc::channel(64);
        let master = self.clone();
        tokio::spawn(async move {
            while let Some(last) = events.last().map(|event| event.id) {
                let wanted = |event: &api::AuditEvent| request.user.is_empty() || event.user == request.user;
                for event in events.into_iter().filter(wanted) {
                    if send.send(Ok(event)).await.is_err() {
                        return;
                    }
                }

                let next = async {
                    master.node.check_still_valid(&who).await?;
                    master.node.audit(&who, last + 1).await
                };

                match next.await {
                    Ok(more) => events = more,
                    Err(e) => {
                        let _ = send.send(Err(api_status(e))).await;
                        return;
                    }
                }
            }
        });
        Box::pin(ReceiverStream::new(receive))
    }
}
