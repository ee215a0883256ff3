//! Commands for login sessions and machine tokens. A client keeps using a login session by exchanging refresh tokens. A
//! machine token stays the same until it expires.

use std::sync::Arc;

use gristmill_engine::error::Advice;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::refused::Code;
use gristmill_proto::internal::v1::reply::Outcome;

use super::{ACCEPTED, ALREADY, ApplyContext};
use crate::auth::random_token;
use crate::control::accounts::Access;
use crate::control::limits;
use crate::control::refusal::{Decision, no_user, refused, session_ended};
use crate::control::rights::SYSTEM;
use crate::control::task::truncate;

/// Whether these bytes have the length of a secret's SHA-256 digest.
fn is_digest(bytes: &[u8]) -> bool {
    bytes.len() == 32
}

impl Access {
    pub(super) fn open_session(&mut self, cx: &ApplyContext, open: wire::OpenSession) -> Decision<Outcome> {
        let mut session = open.session.unwrap_or_default();
        let user = self.users.get(session.user.as_str()).ok_or_else(|| no_user(&session.user))?;

        // The password was verified before this command was proposed. Since then, the user may have been disabled or
        // the password changed.
        let is_stale_login = !session.token && user.verifier != open.verifier;
        if user.disabled || is_stale_login {
            return Err(session_ended());
        }

        if session.token && *cx.principal != *SYSTEM {
            // Only a live login session can create a machine token. If a machine token could create tokens, they could
            // outlive it.
            let parent = self.sessions.get(&cx.session).filter(|parent| parent.user == session.user);
            let is_live_login = parent.is_some_and(|parent| !parent.token && parent.expires_ms > cx.now_ms);
            if !is_live_login {
                return Err(session_ended());
            }
        }

        if !is_digest(&session.secret) {
            return Err(refused(Code::Invalid, "the session has no secret".into(), ""));
        }

        if !session.role.is_empty() && !self.has_role(&session.role) {
            let message = format!("role {:?} does not exist", session.role);
            return Err(refused(Code::NotFound, message, Advice::SeeRoles));
        }

        let now_ms = cx.now_ms;
        self.forget_ended(now_ms);
        let same_kind = self.sessions_of(&session.user).filter(|other| other.token == session.token);
        let same_kind: Vec<u64> = same_kind.map(|other| other.id).collect();
        if same_kind.len() >= limits::SESSIONS_OF_A_USER {
            if session.token {
                let message = format!("{} already has {} tokens", session.user, same_kind.len());
                return Err(refused(Code::Limit, message, "end unused ones first"));
            }
            if let Some(&oldest) = same_kind.first() {
                self.end_session(oldest);
            }
        }

        if self.sessions.len() >= limits::SESSIONS {
            let message = format!("the cluster already has {} sessions", limits::SESSIONS);
            return Err(refused(Code::Limit, message, "try again later"));
        }

        let lifetime_ms = if session.token {
            let requested_ms = session.expires_ms.saturating_sub(now_ms);
            requested_ms.clamp(*limits::TOKEN_MS.start(), *limits::TOKEN_MS.end())
        } else {
            limits::SESSION_MS
        };
        session.expires_ms = now_ms.saturating_add(lifetime_ms);

        session.id = cx.index;
        session.created_ms = now_ms;
        session.used_ms = now_ms;
        session.before = bytes::Bytes::new();
        session.label = truncate(session.label, limits::LONG_NAME_BYTES);
        self.insert_session(session);
        Ok(Outcome::Opened(cx.index))
    }

    /// Exchanges a refresh token for the next one. Each token is meant to be used once, but the previous token still
    /// works for a minute, because the response with the new token may have been lost. If the previous token is used
    /// after that minute, it is assumed stolen, and the session ends.
    pub(super) fn refresh_session(&mut self, cx: &ApplyContext, refresh: wire::RefreshSession) -> Decision<Outcome> {
        let now_ms = cx.now_ms;
        let principal = self.principal(refresh.session, now_ms);
        let stored = self.sessions.get(&refresh.session).ok_or_else(session_ended)?;
        if stored.token || principal.is_err() {
            return Err(session_ended());
        }
        let mut session = wire::SessionRecord::clone(stored);
        let is_current = random_token::same(&session.secret, &refresh.shown);
        let is_previous = random_token::same(&session.before, &refresh.shown);
        let is_retry = is_previous && now_ms < session.used_ms.saturating_add(limits::REFRESH_AGAIN_MS);
        let is_accepted = is_current || is_retry;
        if !is_digest(&refresh.next) || !is_accepted {
            // Tokens older than the previous one are not stored, so they are rejected without ending the session.
            if is_previous {
                self.end_session(session.id);
            }
            return Err(session_ended());
        }

        if is_current {
            session.before = session.secret;
            session.used_ms = now_ms;
        }

        session.secret = refresh.next;
        self.sessions.insert(session.id, Arc::new(session));
        Ok(Outcome::Opened(refresh.session))
    }

    pub(super) fn end_sessions(&mut self, cx: &ApplyContext, end: &wire::EndSessions) -> Decision<Outcome> {
        let role = self.users.get(end.user.as_str()).map(|user| user.role.clone()).unwrap_or_default();
        if *cx.principal != *end.user {
            self.check_takes(cx, &role)?;
        }

        if end.session == 0 {
            let keep_no_session = 0;
            let ended = self.end_sessions_of(&end.user, keep_no_session);
            return Ok(if ended > 0 { ACCEPTED } else { ALREADY });
        }

        let belongs_to_user = self.sessions.get(&end.session).is_some_and(|session| session.user == end.user);
        if !belongs_to_user {
            return Ok(ALREADY);
        }
        self.end_session(end.session);
        Ok(ACCEPTED)
    }
}
