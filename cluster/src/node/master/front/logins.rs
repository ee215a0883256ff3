//! The calls of `gristmill.v1.Access`.

use gristmill_proto::v1 as api;

use crate::control::rights::Principal;
use crate::node::master::{ApiError, MasterEnv, MasterNode};

impl<E: MasterEnv> MasterNode<E> {
    /// `Access.Login`; `from` is the client's address.
    ///
    /// # Errors
    /// [`Code::Unauthenticated`](crate::node::master::Code::Unauthenticated),
    /// [`Code::Limit`](crate::node::master::Code::Limit), or [`ApiError::NotLeader`].
    pub async fn login(&self, from: &str, request: api::LoginRequest) -> Result<api::TokenResponse, ApiError> {
        self.inner.logins().login(from, request).await
    }

    /// `Access.Refresh`.
    ///
    /// # Errors
    /// [`Code::Unauthenticated`](crate::node::master::Code::Unauthenticated), or [`ApiError::NotLeader`].
    pub async fn refresh(&self, from: &str, request: api::RefreshRequest) -> Result<api::TokenResponse, ApiError> {
        self.inner.logins().refresh(from, request).await
    }

    /// `Access.Logout`. Does nothing for callers without a session, such as service accounts, even if `all` is set.
    ///
    /// # Errors
    /// Fails if this master does not lead or the outcome is unknown.
    pub async fn logout(&self, who: &Principal, request: api::LogoutRequest) -> Result<api::LogoutResponse, ApiError> {
        self.inner.logins().logout(who, request).await
    }

    /// `Access.WhoAmI`.
    pub fn who_am_i(&self, who: &Principal) -> api::WhoAmIResponse {
        self.inner.logins().who_am_i(who)
    }

    /// `Access.ChangePassword`.
    ///
    /// # Errors
    /// Fails if the old password is wrong, the new one is invalid, or this master does not lead.
    pub async fn change_password(
        &self,
        who: &Principal,
        request: api::ChangePasswordRequest,
    ) -> Result<api::ChangePasswordResponse, ApiError> {
        self.inner.logins().change_password(who, request).await
    }

    /// `Access.Register`.
    ///
    /// # Errors
    /// Fails if registration is disabled, the name is taken or invalid, or this master does not lead.
    pub async fn register_user(
        &self,
        from: &str,
        request: api::RegisterRequest,
    ) -> Result<api::RegisterResponse, ApiError> {
        self.inner.logins().register(from, request).await
    }

    /// `Access.Validate`.
    ///
    /// # Errors
    /// Fails if this master cannot check tokens at the moment.
    pub async fn validate(&self, request: api::ValidateRequest) -> Result<api::ValidateResponse, ApiError> {
        self.inner.logins().validate(request).await
    }

    /// `Access.Jwks`.
    pub fn jwks(&self) -> api::JwksResponse {
        self.inner.logins().jwks()
    }
}
