//! Implements `gristmill.v1.Access`. Each call is handled locally or forwarded to the leader.

use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_server::Access;
use tonic::{Request, Response, Status};

use super::{Master, ReceivedCall, api_status, guard, who};

impl Access for Master {
    async fn login(&self, request: Request<api::LoginRequest>) -> Result<Response<api::TokenResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let from = guard::from(&request);
        self.call_or_forward(received, self.node.login(&from, request.into_inner())).await
    }

    async fn refresh(&self, request: Request<api::RefreshRequest>) -> Result<Response<api::TokenResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let from = guard::from(&request);
        self.call_or_forward(received, self.node.refresh(&from, request.into_inner())).await
    }

    async fn logout(&self, request: Request<api::LogoutRequest>) -> Result<Response<api::LogoutResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        let request = request.into_inner();
        self.call_or_forward(received, self.node.logout(&who, request)).await
    }

    async fn who_am_i(&self, request: Request<api::WhoAmIRequest>) -> Result<Response<api::WhoAmIResponse>, Status> {
        let who = who(&request)?;
        let answer = self.node.who_am_i(&who);
        Ok(crate::client::check::with_members(answer, &self.node))
    }

    async fn change_password(
        &self,
        request: Request<api::ChangePasswordRequest>,
    ) -> Result<Response<api::ChangePasswordResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let who = who(&request)?;
        self.call_or_forward(received, self.node.change_password(&who, request.into_inner())).await
    }

    async fn register(
        &self,
        request: Request<api::RegisterRequest>,
    ) -> Result<Response<api::RegisterResponse>, Status> {
        let received = &ReceivedCall::of(&request);
        let from = guard::from(&request);
        self.call_or_forward(received, self.node.register_user(&from, request.into_inner())).await
    }

    async fn validate(
        &self,
        request: Request<api::ValidateRequest>,
    ) -> Result<Response<api::ValidateResponse>, Status> {
        self.node.validate(request.into_inner()).await.map(Response::new).map_err(api_status)
    }

    async fn jwks(&self, _: Request<api::JwksRequest>) -> Result<Response<api::JwksResponse>, Status> {
        Ok(Response::new(self.node.jwks()))
    }
}
