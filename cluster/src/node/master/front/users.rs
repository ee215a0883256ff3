//! The calls of `gristmill.v1.Users`.

use gristmill_proto::v1 as api;

use crate::control::rights::Principal;
use crate::node::master::{ApiError, MasterEnv, MasterNode};

impl<E: MasterEnv> MasterNode<E> {
    /// `Users.Add`.
    ///
    /// # Errors
    /// Fails if the user exists, a value is invalid, or this master does not lead.
    pub async fn add_user(
        &self,
        who: &Principal,
        request: api::AddUserRequest,
    ) -> Result<api::AddUserResponse, ApiError> {
        self.inner.users().add(who, request).await
    }

    /// `Users.List`.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn users(&self, request: &api::ListUsersRequest) -> Result<api::ListUsersResponse, ApiError> {
        self.inner.users().list(request).await
    }

    /// `Users.Change`.
    ///
    /// # Errors
    /// Fails if there is no such user or role, nobody would be left to manage users, or this master does not lead.
    pub async fn change_user(&self, who: &Principal, request: api::ChangeUserRequest) -> Result<api::User, ApiError> {
        self.inner.users().change(who, request).await
    }

    /// `Users.Remove`.
    ///
    /// # Errors
    /// Fails if there is no such user, nobody would be left to manage users, or this master does not lead.
    pub async fn remove_user(&self, who: &Principal, name: String) -> Result<(), ApiError> {
        self.inner.users().remove(who, name).await
    }

    /// `Users.ResetPassword`.
    ///
    /// # Errors
    /// Fails if there is no such user, or this master does not lead.
    pub async fn reset_password(
        &self,
        who: &Principal,
        request: api::ResetPasswordRequest,
    ) -> Result<api::ResetPasswordResponse, ApiError> {
        self.inner.users().reset_password(who, request).await
    }

    /// `Users.Sessions`.
    ///
    /// # Errors
    /// Fails if the sessions belong to another user and the caller may not see them, or this master does not lead.
    pub async fn sessions(&self, who: &Principal, user: &str) -> Result<api::SessionsResponse, ApiError> {
        self.inner.users().sessions(who, user).await
    }

    /// `Users.EndSession`.
    ///
    /// # Errors
    /// Fails if there is no such session, it belongs to another user, or this master does not lead.
    pub async fn end_session(&self, who: &Principal, id: &str) -> Result<(), ApiError> {
        self.inner.users().end_session(who, id).await
    }

    /// `Users.CreateToken`.
    ///
    /// # Errors
    /// Fails if there is no such role, the caller has not logged in with a password, or this master does not lead. So a
    /// service account, which never logs in, cannot create tokens.
    pub async fn create_token(
        &self,
        who: &Principal,
        request: api::CreateTokenRequest,
    ) -> Result<api::CreateTokenResponse, ApiError> {
        self.inner.users().create_token(who, request).await
    }

    /// `Users.Roles`.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn roles(&self) -> Result<api::RolesResponse, ApiError> {
        self.inner.users().roles().await
    }

    /// `Users.PutRole`.
    ///
    /// # Errors
    /// Fails if a right does not exist, the caller lacks it, or this master does not lead.
    pub async fn put_role(&self, who: &Principal, role: api::Role) -> Result<(), ApiError> {
        self.inner.users().put_role(who, role).await
    }

    /// `Users.RemoveRole`.
    ///
    /// # Errors
    /// Fails if a user has the role, or this master does not lead.
    pub async fn remove_role(&self, who: &Principal, name: String) -> Result<(), ApiError> {
        self.inner.users().remove_role(who, name).await
    }

    /// `Users.Keys`.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn keys(&self) -> Result<api::KeysResponse, ApiError> {
        self.inner.users().keys().await
    }

    /// `Users.RotateKeys`.
    ///
    /// # Errors
    /// Fails if there are too many keys, or this master does not lead.
    pub async fn rotate_keys(&self, who: &Principal, at_once: bool) -> Result<api::RotateKeysResponse, ApiError> {
        self.inner.users().rotate_keys(who, at_once).await
    }

    /// `Users.Policy`.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn policy(&self) -> Result<api::AccessPolicy, ApiError> {
        self.inner.users().policy().await
    }

    /// `Users.SetPolicy`.
    ///
    /// # Errors
    /// Fails if this master does not lead.
    pub async fn set_policy(&self, who: &Principal, policy: api::AccessPolicy) -> Result<api::AccessPolicy, ApiError> {
        self.inner.users().set_policy(who, policy).await
    }
}
