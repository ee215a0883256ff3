//! Implements `gristmill.v1.Users`, independent of the transport: users, roles, machine tokens and signing keys.
//!
//! The caller's right to make these calls is checked beforehand (`control::rights`). Rules that apply to every caller
//! are checked when the command is applied (`control/apply/access.rs`). One such rule is that nobody can grant a right
//! that they lack.

use gristmill_engine::error::Advice;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1 as api;
use gristmill_raft::runtime::AsyncRuntime;

use super::audit::Audit;
use super::consensus::Consensus;
use super::error::{refused, unexpected_reply};
use super::jobs::page_size;
use super::leftovers::Leftovers;
use super::passwords::Passwords;
use super::passwords::random;
use super::{ApiError, Code, MasterEnv};
use crate::auth::password::{self, GENERATED_LENGTH};
use crate::auth::token::SigningKey;
use crate::auth::{Secret, random_token};
use crate::control::accounts::Access;
use crate::control::rights::{BUILT_IN, Principal, Right, Rights};
use crate::control::state::State;

/// Default lifetime of a machine token, in seconds.
const TOKEN_S: u64 = 30 * 24 * 60 * 60;

/// Returns the password to set, and the password to show to the caller. If `chosen` is empty, both are a generated
/// password. Otherwise, the second one is empty.
pub(super) fn password_to_set<Rt: AsyncRuntime>(chosen: String) -> (Secret, String) {
    if chosen.is_empty() {
        let generated = password::generate_password(&random::<Rt, GENERATED_LENGTH>());
        let shown = generated.expose().to_string();
        return (generated, shown);
    }
    (chosen.into(), String::new())
}

/// Generates a key that signs tokens.
pub(in crate::node) fn signing_key<Rt: AsyncRuntime>() -> Result<wire::SigningKeyRecord, ApiError> {
    let failed = || refused(Code::Unknown, "cannot create a signing key", "try again");
    let key = SigningKey::new(&random::<Rt, 32>()).ok_or_else(failed)?;
    let kid = hex::encode(random::<Rt, 8>());
    Ok(wire::SigningKeyRecord {
        kid,
        secret: key.secret.to_vec().into(),
        public: key.public.into(),
        ..Default::default()
    })
}

/// Converts a user's record to the API type that administrators see.
fn user_message(state: &State, user: &wire::UserRecord) -> api::User {
    api::User {
        name: user.name.clone(),
        role: user.role.clone(),
        disabled: user.disabled,
        must_change: user.must_change,
        created_ms: user.created_ms,
        prefix: user.prefix.clone(),
        quota: user.quota,
        sessions: state.access().sessions_of(&user.name).count() as u32,
        jobs: state.jobs_of(&user.name),
        service_account: user.service_account.clone(),
    }
}

fn session(record: &wire::SessionRecord) -> api::Session {
    api::Session {
        id: format!("{:x}", record.id),
        user: record.user.clone(),
        token: record.token,
        label: record.label.clone(),
        role: record.role.clone(),
        created_ms: record.created_ms,
        used_ms: record.used_ms,
        expires_ms: record.expires_ms,
    }
}

fn no_session(id: &str) -> ApiError {
    refused(
        Code::NotFound,
        format!("session {id} does not exist, or you may not end it"),
        "see `gristmill user sessions`",
    )
}

/// Serves the calls that manage users, roles, sessions and keys.
pub(super) struct Users<'n, E: MasterEnv> {
    pub(super) consensus: &'n Consensus<E>,
    pub(super) passwords: &'n Passwords<E>,
    pub(super) leftovers: Leftovers<'n, E>,
    pub(super) audit: Audit<'n, E>,
}

impl<E: MasterEnv> Users<'_, E> {
    /// `Users.Add`.
    pub(super) async fn add(
        &self,
        who: &Principal,
        request: api::AddUserRequest,
    ) -> Result<api::AddUserResponse, ApiError> {
        self.consensus.confirm().await?;
        let name = request.name.clone();
        let may_hand_over = who.rights.has(Right::DataReadAny) && who.rights.has(Right::DataWriteAny);
        if request.inherit && !may_hand_over {
            let message = "handing over files, jobs and apps needs the rights data.read.any and data.write.any";
            let denial = refused(Code::Denied, message, "ask a user who has them");
            return Err(self.audit.audited(who, "Users/Add", &name, denial));
        }

        let (password, shown) = password_to_set::<E::Rt>(request.password);
        let is_generated = !shown.is_empty();
        let user = wire::UserRecord {
            name: request.name,
            role: request.role,
            verifier: self.passwords.verifier(password).await?,
            must_change: is_generated || !request.keep_password,
            quota: request.quota,
            prefix: request.prefix,
            service_account: request.service_account,
            ..Default::default()
        };

        let add = wire::AddUser { user: Some(user), ..Default::default() };
        if !request.inherit {
            self.leftovers.check(who, &add).await?;
        }

        self.consensus.propose_accepted(who, Action::AddUser(add)).await?;
        if request.inherit {
            self.audit.done(who, "Users/Inherit", &name);
        }
        Ok(api::AddUserResponse { password: shown })
    }

    /// `Users.List`.
    pub(super) async fn list(&self, request: &api::ListUsersRequest) -> Result<api::ListUsersResponse, ApiError> {
        self.consensus.confirm().await?;
        let state = self.consensus.state();
        let access = state.access();
        if !request.name.is_empty() {
            let users = access.user(&request.name).map(|user| user_message(&state, user)).into_iter().collect();
            return Ok(api::ListUsersResponse { users, next_page_token: String::new() });
        }

        let size = page_size(request.page_size);
        let mut following = access.users_after(&request.page_token);
        let users: Vec<_> = following.by_ref().take(size).map(|user| user_message(&state, user)).collect();

        let has_more = following.next().is_some();
        let next_page_token = match users.last() {
            Some(last) if has_more => last.name.clone(),
            _ => String::new(),
        };
        Ok(api::ListUsersResponse { users, next_page_token })
    }

    /// `Users.Change`.
    pub(super) async fn change(&self, who: &Principal, request: api::ChangeUserRequest) -> Result<api::User, ApiError> {
        self.consensus.confirm().await?;
        let api::ChangeUserRequest { name, role, disabled, quota, prefix, service_account } = request;
        let change = wire::ChangeUser {
            name: name.clone(),
            role,
            disabled,
            quota,
            prefix,
            service_account,
            ..Default::default()
        };

        self.consensus.propose_accepted(who, Action::ChangeUser(change)).await?;
        let state = self.consensus.state();
        Ok(state.access().user(&name).map(|user| user_message(&state, user)).unwrap_or_default())
    }

    /// `Users.Remove`.
    pub(super) async fn remove(&self, who: &Principal, name: String) -> Result<(), ApiError> {
        self.consensus.confirm().await?;
        self.consensus.propose_accepted(who, Action::RemoveUser(wire::RemoveUser { name })).await
    }

    /// `Users.ResetPassword`.
    pub(super) async fn reset_password(
        &self,
        who: &Principal,
        request: api::ResetPasswordRequest,
    ) -> Result<api::ResetPasswordResponse, ApiError> {
        self.consensus.confirm().await?;
        let (password, shown) = password_to_set::<E::Rt>(request.password);
        let change = wire::ChangeUser {
            name: request.name,
            verifier: Some(self.passwords.verifier(password).await?),
            must_change: Some(true),
            ..Default::default()
        };

        self.consensus.propose_accepted(who, Action::ChangeUser(change)).await?;
        Ok(api::ResetPasswordResponse { password: shown })
    }

    /// `Users.Sessions`.
    pub(super) async fn sessions(&self, who: &Principal, user: &str) -> Result<api::SessionsResponse, ApiError> {
        self.consensus.confirm().await?;
        let user = if user.is_empty() { &who.name } else { user };
        if *user != *who.name && !who.rights.has(Right::UsersRead) {
            let denial = refused(Code::Denied, "seeing another user's sessions needs the right users.read", "");
            return Err(self.audit.audited(who, "Users/Sessions", user, denial));
        }

        let sessions = self.consensus.access(|access| access.sessions_of(user).map(|record| session(record)).collect());
        Ok(api::SessionsResponse { sessions })
    }

    /// `Users.EndSession`.
    pub(super) async fn end_session(&self, who: &Principal, id: &str) -> Result<(), ApiError> {
        self.consensus.confirm().await?;
        let number = u64::from_str_radix(id, 16).map_err(|_| no_session(id))?;
        let user = self.consensus.access(|access| access.session(number).map(|session| session.user.clone()));

        // A machine token may revoke itself, but not the other sessions of its user.
        let may_end_own = !self.consensus.is_token(who.session) || number == who.session;
        let may_end = |user: &String| {
            let may_end_as_owner = may_end_own && *user == *who.name;
            may_end_as_owner || who.rights.has(Right::UsersManage)
        };
        let user = user.filter(may_end).ok_or_else(|| no_session(id))?;

        let end = wire::EndSessions { session: number, user };
        self.consensus.propose_accepted(who, Action::EndSessions(end)).await
    }

    /// `Users.CreateToken`.
    pub(super) async fn create_token(
        &self,
        who: &Principal,
        request: api::CreateTokenRequest,
    ) -> Result<api::CreateTokenResponse, ApiError> {
        self.consensus.confirm().await?;
        if who.is_account() {
            let message = "a service account cannot create tokens";
            let denial = refused(Code::Denied, message, Advice::LogIn);
            return Err(self.audit.audited(who, "Users/CreateToken", &who.name, denial));
        }

        if who.session == 0 {
            return Err(refused(
                Code::State,
                "this cluster has no users who could own a token",
                "start the masters without --no-login",
            ));
        }

        if self.consensus.is_token(who.session) {
            let message = "a machine token cannot create other tokens";
            let denial = refused(Code::Denied, message, Advice::LogIn);
            return Err(self.audit.audited(who, "Users/CreateToken", &who.name, denial));
        }

        let ttl_s = if request.ttl_s == 0 { TOKEN_S } else { request.ttl_s };
        let token_secret = random::<E::Rt, 32>();

        let session = wire::SessionRecord {
            user: who.name.to_string(),
            token: true,
            secret: random_token::digest(&token_secret).to_vec().into(),
            expires_ms: self.consensus.time_ms().saturating_add(ttl_s.saturating_mul(1000)),
            role: request.role,
            label: request.label,
            ..Default::default()
        };

        let open = wire::OpenSession { session: Some(session), ..Default::default() };
        match self.consensus.propose(who, Action::OpenSession(open)).await? {
            Outcome::Opened(id) => {
                let expires_ms =
                    self.consensus.access(|access| access.session(id).map_or(0, |session| session.expires_ms));
                let token = random_token::make(random_token::Kind::Machine, id, &token_secret).expose().to_string();
                Ok(api::CreateTokenResponse { token, session: format!("{id:x}"), expires_ms })
            }
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Err(unexpected_reply()),
        }
    }

    /// `Users.Roles`.
    pub(super) async fn roles(&self) -> Result<api::RolesResponse, ApiError> {
        self.consensus.confirm().await?;
        let role = |name: &str, rights: Rights| api::Role {
            name: name.into(),
            rights: rights.names().map(String::from).collect(),
            built_in: false,
        };

        let mut roles = Vec::new();
        for (name, rights) in BUILT_IN {
            roles.push(api::Role { built_in: true, ..role(name, *rights) });
        }
        self.consensus.access(|access| {
            for (name, rights) in access.roles() {
                roles.push(role(name, rights));
            }
        });
        Ok(api::RolesResponse { roles })
    }

    /// `Users.PutRole`.
    pub(super) async fn put_role(&self, who: &Principal, role: api::Role) -> Result<(), ApiError> {
        self.consensus.confirm().await?;
        let record = wire::RoleRecord { name: role.name, rights: role.rights };
        self.consensus.propose_accepted(who, Action::PutRole(record)).await
    }

    /// `Users.RemoveRole`.
    pub(super) async fn remove_role(&self, who: &Principal, name: String) -> Result<(), ApiError> {
        self.consensus.confirm().await?;
        self.consensus.propose_accepted(who, Action::RemoveRole(wire::RemoveRole { name })).await
    }

    /// `Users.Keys`.
    pub(super) async fn keys(&self) -> Result<api::KeysResponse, ApiError> {
        self.consensus.confirm().await?;
        let now_ms = self.consensus.time_ms();
        let key = |key: &wire::SigningKeyRecord| api::SigningKey {
            kid: key.kid.clone(),
            created_ms: key.created_ms,
            expires_ms: key.expires_ms,
        };

        let keys = self.consensus.access(|access| access.keys(now_ms).map(key).collect());
        Ok(api::KeysResponse { keys })
    }

    /// `Users.RotateKeys`.
    pub(super) async fn rotate_keys(
        &self,
        who: &Principal,
        at_once: bool,
    ) -> Result<api::RotateKeysResponse, ApiError> {
        self.consensus.confirm().await?;
        let key = signing_key::<E::Rt>()?;
        let kid = key.kid.clone();

        let rotate = wire::RotateKeys { key: Some(key), at_once };
        self.consensus.propose_accepted(who, Action::RotateKeys(rotate)).await?;
        Ok(api::RotateKeysResponse { kid })
    }

    /// `Users.Policy`.
    pub(super) async fn policy(&self) -> Result<api::AccessPolicy, ApiError> {
        self.consensus.confirm().await?;
        Ok(api::AccessPolicy { registration: self.consensus.access(Access::registration) })
    }

    /// `Users.SetPolicy`.
    pub(super) async fn set_policy(
        &self,
        who: &Principal,
        policy: api::AccessPolicy,
    ) -> Result<api::AccessPolicy, ApiError> {
        self.consensus.confirm().await?;
        let record = wire::PolicyRecord { registration: policy.registration };
        self.consensus.propose_accepted(who, Action::SetPolicy(record)).await?;
        Ok(policy)
    }
}
