//! Implements `gristmill.v1.Access`, independent of the transport: login, logout, self-registration, and changing one's
//! own password.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use gristmill_engine::error::Advice;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1 as api;
use zeroize::Zeroizing;

use super::audit::Audit;
use super::consensus::Consensus;
use super::error::{refused, unexpected_reply};
use super::gate::Gate;
use super::leftovers::Leftovers;
use super::passwords::{Passwords, check_length, random, wrong_password};
use super::{ApiError, Code, Log, MasterEnv};
use crate::auth::password::BYTES;
use crate::auth::token::{self, Claims};
use crate::auth::{Secret, random_token};
use crate::control::limits::SHORT_NAME_BYTES;
use crate::control::rights::{Principal, Rights};

/// Serves the calls with which users manage their own logins.
pub(super) struct Logins<'n, E: MasterEnv> {
    pub(super) log: &'n Log<E>,
    pub(super) consensus: &'n Consensus<E>,
    pub(super) passwords: &'n Passwords<E>,
    pub(super) gate: &'n Gate<E>,
    pub(super) leftovers: Leftovers<'n, E>,
    pub(super) audit: Audit<'n, E>,
}

/// An access token, with the session and the user that it was signed for.
struct SignedToken {
    token: Secret,
    session: Arc<wire::SessionRecord>,
    user: Arc<wire::UserRecord>,
    expires_ms: u64,
}

impl<E: MasterEnv> Logins<'_, E> {
    /// `Access.Login`; `from` is the client's address.
    pub(super) async fn login(&self, from: &str, request: api::LoginRequest) -> Result<api::TokenResponse, ApiError> {
        let name = request.user;
        let password = Secret::from(request.password);
        if name.len() > SHORT_NAME_BYTES || password.expose().len() > *BYTES.end() {
            return Err(wrong_password());
        }

        // Check the rate limit first, because the steps below contact the other masters.
        self.passwords.check_attempts(&name, from)?;
        self.consensus.confirm().await?;
        let user = match self.check_password(&name, from, password.clone()).await {
            Ok(user) => user,
            Err(why) => {
                // Do not log unknown names: a user may have typed the password into the name field.
                let is_known = self.consensus.access(|access| access.user(&name).is_some());
                let name = if is_known { name.as_str() } else { "" };
                let no_session = "";
                self.audit.refusal(name, no_session, from, "Access/Login", name, &why);
                return Err(why);
            }
        };

        let refresh_secret = random::<E::Rt, 32>();
        let session = wire::SessionRecord {
            user: user.name.clone(),
            secret: random_token::digest(&refresh_secret).to_vec().into(),
            label: request.label,
            ..Default::default()
        };

        let open = wire::OpenSession { session: Some(session), verifier: user.verifier.clone() };
        let no_role = "";
        let who = Principal { from: from.into(), ..Principal::with(&user.name, no_role, Rights::default()) };
        let opened = match self.consensus.propose(&who, Action::OpenSession(open)).await? {
            Outcome::Opened(session) => session,
            Outcome::Refused(refusal) => return Err(refusal.into()),
            _ => return Err(unexpected_reply()),
        };

        if !self.passwords.has_current_cost(&user.verifier) {
            self.rehash(&user, password).await;
        }
        self.tokens(opened, &refresh_secret)
    }

    /// Hashes a password again, because the configured cost has changed since the password was set. A failure is
    /// harmless: the old hash stays valid.
    async fn rehash(&self, user: &wire::UserRecord, password: Secret) {
        let Ok(verifier) = self.passwords.verifier(password).await else { return };

        let change = wire::ChangeUser {
            name: user.name.clone(),
            verifier: Some(verifier),
            same_password: true,
            shown: user.verifier.clone(),
            ..Default::default()
        };
        let _ = self.consensus.propose(&Principal::system(), Action::ChangeUser(change)).await;
    }

    /// `Access.Refresh`.
    pub(super) async fn refresh(
        &self,
        from: &str,
        request: api::RefreshRequest,
    ) -> Result<api::TokenResponse, ApiError> {
        let refresh_token = Secret::from(request.refresh_token);
        let ended = || refused(Code::Unauthenticated, "the session has ended", "log in again");
        let (session, digest) =
            random_token::read(random_token::Kind::Refresh, refresh_token.expose()).ok_or_else(ended)?;
        self.consensus.confirm().await?;

        // Reject a token that is neither the current nor the previous one here, so that invalid tokens do not create
        // log entries.
        let record = self.consensus.access(|access| access.session(session).cloned()).ok_or_else(ended)?;
        let is_known = random_token::same(&record.secret, &digest) || random_token::same(&record.before, &digest);
        if !is_known {
            return Err(ended());
        }

        let user = record.user.clone();
        let next = random::<E::Rt, 32>();
        let refresh = wire::RefreshSession {
            session,
            shown: digest.to_vec().into(),
            next: random_token::digest(&next).to_vec().into(),
        };

        match self.consensus.propose(&Principal::system(), Action::RefreshSession(refresh)).await? {
            Outcome::Opened(session) => self.tokens(session, &next),
            Outcome::Refused(refusal) => {
                let why = ApiError::from(refusal);
                self.audit.refusal(&user, &format!("{session:x}"), from, "Access/Refresh", &user, &why);
                Err(why)
            }
            _ => Err(unexpected_reply()),
        }
    }

    /// `Access.Logout`. Does nothing for callers without a session, such as service accounts, even if `all` is set.
    pub(super) async fn logout(
        &self,
        who: &Principal,
        request: api::LogoutRequest,
    ) -> Result<api::LogoutResponse, ApiError> {
        if who.session == 0 {
            return Ok(api::LogoutResponse { sessions: 0 });
        }

        self.consensus.confirm().await?;
        let name = who.name.to_string();
        if request.all && self.consensus.is_token(who.session) {
            let message = "a machine token cannot end other sessions";
            let denial = refused(Code::Denied, message, Advice::LogIn);
            return Err(self.audit.audited(who, "Access/Logout", &who.name, denial));
        }

        let sessions = if request.all { self.consensus.access(|access| access.sessions_of(&name).count()) } else { 1 };
        let all_sessions = 0;
        let session = if request.all { all_sessions } else { who.session };
        let end = wire::EndSessions { session, user: name };
        match self.consensus.propose(who, Action::EndSessions(end)).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(api::LogoutResponse { sessions: sessions as u32 }),
        }
    }

    /// `Access.WhoAmI`.
    pub(super) fn who_am_i(&self, who: &Principal) -> api::WhoAmIResponse {
        let quota = self.consensus.access(|access| access.quota(&who.name));
        api::WhoAmIResponse {
            user: who.name.to_string(),
            role: who.role.to_string(),
            rights: who.rights.names().map(String::from).collect(),
            session: if who.session == 0 { String::new() } else { format!("{:x}", who.session) },
            expires_ms: if who.session == 0 { 0 } else { who.expires_ms },
            must_change: who.must_change,
            prefix: who.prefix.to_string(),
            quota: Some(quota),
        }
    }

    /// `Access.ChangePassword`.
    pub(super) async fn change_password(
        &self,
        who: &Principal,
        request: api::ChangePasswordRequest,
    ) -> Result<api::ChangePasswordResponse, ApiError> {
        let old = Secret::from(request.old_password);
        let new = Secret::from(request.new_password);
        self.consensus.confirm().await?;
        if who.session == 0 || self.consensus.is_token(who.session) {
            let message = "changing a password requires a login with that password";
            let denial = refused(Code::Denied, message, Advice::LogIn);
            return Err(self.audit.audited(who, "Access/ChangePassword", &who.name, denial));
        }

        check_length(&new)?;
        if old == new {
            return Err(refused(Code::Invalid, "the new password is the same as the old one", "choose another one"));
        }

        let shown = match self.check_password(&who.name, &who.from, old).await {
            Ok(user) => user.verifier.clone(),
            Err(why) => {
                self.audit.denied(who, "Access/ChangePassword", &who.name, &why);
                return Err(why);
            }
        };
        let change = wire::ChangeUser {
            name: who.name.to_string(),
            verifier: Some(self.passwords.verifier(new).await?),
            must_change: Some(false),
            keep_session: who.session,
            shown,
            ..Default::default()
        };

        match self.consensus.propose(who, Action::ChangeUser(change)).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(api::ChangePasswordResponse {}),
        }
    }

    /// `Access.Register`.
    pub(super) async fn register(
        &self,
        from: &str,
        request: api::RegisterRequest,
    ) -> Result<api::RegisterResponse, ApiError> {
        let name = request.user;
        let password = Secret::from(request.password);
        self.consensus.confirm().await?;

        // Rate-limit registrations like failed logins, so that nobody can probe for existing names or flood the state
        // with users.
        self.passwords.begin_attempt(&format!(" registers from {from}"), from)?;
        if !self.consensus.access(|access| access.registration()) {
            let denial = refused(Code::Denied, "registration is disabled", "ask an administrator for a user");
            let no_user = "";
            let no_session = "";
            self.audit.refusal(no_user, no_session, from, "Access/Register", &name, &denial);
            return Err(denial);
        }

        let verifier = self.passwords.verifier(password).await?;
        let user = wire::UserRecord { name: name.clone(), verifier, ..Default::default() };
        let add = wire::AddUser { user: Some(user), registers: true, ..Default::default() };
        let who = Principal { from: from.into(), ..Principal::system() };
        self.leftovers.check(&who, &add).await?;
        match self.consensus.propose(&who, Action::AddUser(add)).await? {
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Ok(api::RegisterResponse {}),
        }
    }

    /// `Access.Validate`.
    pub(super) async fn validate(&self, request: api::ValidateRequest) -> Result<api::ValidateResponse, ApiError> {
        let token = Secret::from(request.token);
        match self.gate.authenticate(token.expose()).await {
            Ok(who) => Ok(api::ValidateResponse {
                active: true,
                user: who.name.to_string(),
                role: who.role.to_string(),
                rights: who.rights.names().map(String::from).collect(),
                expires_ms: who.expires_ms,
            }),
            Err(ApiError::Refused { code: Code::Unauthenticated, .. }) => Ok(api::ValidateResponse::default()),
            Err(e) => Err(e),
        }
    }

    /// `Access.Jwks`.
    pub(super) fn jwks(&self) -> api::JwksResponse {
        let now_ms = self.consensus.time_ms();
        let jwk = |key: &wire::SigningKeyRecord| api::Jwk {
            kty: "OKP".into(),
            crv: "Ed25519".into(),
            x: URL_SAFE_NO_PAD.encode(&key.public),
            kid: key.kid.clone(),
            alg: "EdDSA".into(),
            r#use: "sig".into(),
        };

        let keys = self.consensus.access(|access| access.keys(now_ms).map(jwk).collect());
        api::JwksResponse { keys }
    }

    /// Checks a user's password. Also fails if the user does not exist or is disabled.
    async fn check_password(
        &self,
        name: &str,
        from: &str,
        password: Secret,
    ) -> Result<Arc<wire::UserRecord>, ApiError> {
        let user = self.consensus.access(|access| access.user(name).cloned());
        self.passwords.check(name, from, user, password).await
    }

    /// Signs an access token for a session.
    fn sign(&self, session: u64) -> Option<SignedToken> {
        let now_s = self.consensus.time_ms() / 1000;
        self.log.read_stale(|replica| {
            let access = replica.state.access();
            let session = access.session(session)?.clone();
            let user = access.user(&session.user)?.clone();
            let key = access.signing_key()?;
            let claims = Claims::new(replica.state.cluster(), &user.name, &user.role, session.id, now_s);
            let token = token::sign(&claims, &key.kid, &key.secret)?;
            Some(SignedToken { token, session, user, expires_ms: claims.exp * 1000 })
        })
    }

    fn tokens(&self, session: u64, refresh_secret: &Zeroizing<[u8; 32]>) -> Result<api::TokenResponse, ApiError> {
        let ended = || refused(Code::Unauthenticated, "the session has ended", "log in again");
        let SignedToken { token, session, user, expires_ms } = self.sign(session).ok_or_else(ended)?;
        let refresh_token = random_token::make(random_token::Kind::Refresh, session.id, refresh_secret);
        Ok(api::TokenResponse {
            access_token: token.expose().to_string(),
            expires_ms,
            refresh_token: refresh_token.expose().to_string(),
            session_expires_ms: session.expires_ms,
            must_change: user.must_change,
            user: user.name.clone(),
        })
    }
}
