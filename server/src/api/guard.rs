//! Authenticates callers and checks their rights, before a call reaches any service of the node.
//!
//! The request path identifies the call. JSON requests have already been translated to gRPC calls when they arrive
//! here. `control::rights` lists the rights that each call requires, and unlisted calls are rejected. Services find the
//! caller's [`Principal`] in the request, and check ownership of jobs and files themselves.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::http::uri::PathAndQuery;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use gristmill_cluster::control::rights::{self, Caller, Denial, Needs, Principal};
use gristmill_cluster::node::master::{ApiError, Code, MasterNode};
use gristmill_engine::error::{Advice, Message};
use tonic::Status;
use tonic::service::Routes;

use super::http;
use super::services::api_status;
#[cfg(feature = "objects")]
use super::token_review::Reviewer;
use crate::metrics;
use crate::net::wire::PeerIdentity;
use crate::tls::roles::Roles;
use crate::world::World;

/// Maximum bytes of an `authorization` header.
const MAX_TOKEN_BYTES: usize = 8 << 10;
/// Header with the original caller's address, set by a master that forwards a call.
pub(crate) const FROM: &str = "gristmill-from";

/// Admits or rejects calls.
#[derive(Clone)]
pub(crate) struct Guard(Arc<Inner>);

struct Inner {
    /// The local master, which authenticates users. `None` if this node is only a worker.
    node: Option<MasterNode<World>>,
    /// Whether users must log in.
    login: bool,
    /// Verifies tokens of Kubernetes service accounts. If `None`, such tokens are rejected.
    #[cfg(feature = "objects")]
    reviewer: Option<Reviewer>,
}

/// The caller's address: the address of the connection, or for a forwarded call the address in the header [`FROM`].
#[derive(Debug, Clone)]
pub(crate) struct Origin(pub(crate) Arc<str>);

#[derive(Debug, Clone)]
pub(crate) struct Call(pub(crate) PathAndQuery);

/// The state against which a token is authenticated.
#[derive(Clone, Copy)]
enum Freshness {
    /// The changes that this master has applied so far.
    MayBeStale,
    /// This master first applies all changes that were committed before the call.
    Latest,
}

impl Guard {
    pub(crate) fn new(node: Option<MasterNode<World>>, login: bool) -> Self {
        Self(Arc::new(Inner {
            node,
            login,
            #[cfg(feature = "objects")]
            reviewer: None,
        }))
    }

    /// Makes the guard also accept service account tokens, which `reviewer` verifies.
    #[cfg(feature = "objects")]
    pub(crate) fn with_reviewer(self, reviewer: Option<Reviewer>) -> Self {
        Self(Arc::new(Inner { node: self.0.node.clone(), login: self.0.login, reviewer }))
    }

    /// Puts the guard in front of these services.
    pub(crate) fn before(self, services: Routes) -> Routes {
        let router: Router = services.into_axum_router();
        Routes::from(router.layer(from_fn_with_state(self, admit)))
    }

    /// Identifies the caller. Skips user authentication if the call does not need a user.
    async fn caller(
        &self,
        needs: Needs,
        headers: &HeaderMap,
        identity: &PeerIdentity,
        from: &Origin,
    ) -> Result<Caller, ApiError> {
        let master = identity.roles.has_any(Roles::MASTER);
        let worker = identity.roles.has_any(Roles::WORKER);
        match needs {
            Needs::Nothing => return Ok(Caller::Nobody),
            Needs::Master | Needs::Worker | Needs::Node => return Ok(Caller::Node { master, worker }),
            Needs::MasterOr(_) if master => return Ok(Caller::Node { master, worker }),
            _ => {}
        }

        let user = |who| Caller::User(Principal { from: from.0.clone(), ..who });
        match (bearer(headers)?, &self.0.node) {
            (Some(token), Some(node)) => {
                let known = user(self.user_of_token(node, token, Freshness::MayBeStale).await?);
                if rights::decide(&known, needs).is_ok() {
                    return Ok(known);
                }

                // This master's state may be stale. Before denying a call, authenticate again with the latest committed
                // state.
                let current = self.user_of_token(node, token, Freshness::Latest).await?;
                Ok(user(current))
            }
            (None, Some(_)) if !self.0.login => Ok(user(Principal::anonymous())),
            _ => Ok(Caller::Nobody),
        }
    }

    /// Authenticates a token, and returns its user.
    async fn user_of_token(
        &self,
        node: &MasterNode<World>,
        token: &str,
        freshness: Freshness,
    ) -> Result<Principal, ApiError> {
        let found = match freshness {
            Freshness::MayBeStale => node.authenticate(token).await,
            Freshness::Latest => node.authenticate_fresh(token).await,
        };
        #[cfg(feature = "objects")]
        if matches!(&found, Err(ApiError::Refused { code: Code::Unauthenticated, .. }))
            && let Some(reviewer) = &self.0.reviewer
            && Reviewer::may_be_from_kubernetes(token)
            && let Some(account) = reviewer.account(token).await?
        {
            return match freshness {
                Freshness::MayBeStale => node.authenticate_account(&account).await,
                Freshness::Latest => node.authenticate_account_anew(&account).await,
            };
        }

        match found {
            // The token is probably from an earlier cluster at this address. Ignoring it would make its bearer an
            // administrator of a cluster that they may not have meant.
            Err(ApiError::Refused { code: code @ Code::Unauthenticated, message, .. }) if !self.0.login => {
                let next_step = "this cluster needs no login: run `gristmill logout`, or send no token".into();
                Err(ApiError::Refused { code, message, next_step })
            }
            found => found,
        }
    }

    /// The error for a request that is not a gRPC call and matches no route or page.
    fn no_page(&self, path: &str) -> Status {
        let next_step = match self.0.node {
            Some(_) => "see /v1/openapi.json for the routes of the API",
            None => "this is a worker; use the address of a master",
        };
        let message = format!("there is no page {path}");
        api_status(ApiError::Refused { code: Code::NotFound, message: message.into(), next_step: next_step.into() })
    }

    /// Records a rejected call in the audit log.
    fn audit_rejection(&self, caller: &Caller, call: &str, from: &Origin, why: &ApiError) {
        let Some(node) = &self.0.node else { return };
        let call = call.strip_prefix("gristmill.v1.").unwrap_or(call);
        match caller {
            Caller::User(who) => node.denied(who, call, "", why),
            _ => {
                let user = "";
                let session = "";
                let target = "";
                node.audit_refusal(user, session, &from.0, call, target, why)
            }
        }
    }
}

/// The bearer token of a request.
///
/// # Errors
/// There are several `authorization` headers, or the header has no bearer token.
fn bearer(headers: &HeaderMap) -> Result<Option<&str>, ApiError> {
    let malformed = |message: &str| ApiError::Refused {
        code: Code::Unauthenticated,
        message: message.into(),
        next_step: "send one header 'authorization: Bearer TOKEN'".into(),
    };

    let mut values = headers.get_all(AUTHORIZATION).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(malformed("the request has several 'authorization' headers"));
    }

    match parse_bearer(value) {
        Some(token) => Ok(Some(token)),
        None => Err(malformed("the header 'authorization' does not contain a bearer token")),
    }
}

/// The token in a header of the form `Bearer TOKEN`.
fn parse_bearer(value: &axum::http::HeaderValue) -> Option<&str> {
    let text = value.to_str().ok()?;
    if text.len() > MAX_TOKEN_BYTES {
        return None;
    }

    let (scheme, token) = text.split_once(' ')?;
    let token = token.trim();
    if !scheme.eq_ignore_ascii_case("bearer") || token.is_empty() {
        return None;
    }
    Some(token)
}

/// Converts a denial to the error that is returned to the caller.
fn denial_error(denial: Denial, identity: &PeerIdentity) -> ApiError {
    let mut message = denial.to_string();
    if let Denial::Nodes { masters, workers } = denial {
        let required_roles = if masters && workers {
            Roles::BOTH
        } else if masters {
            Roles::MASTER
        } else {
            Roles::WORKER
        };
        message = format!("{message}: {}", identity.lacks(required_roles));
    }

    let (code, next_step): (Code, Message) = match denial {
        Denial::Unknown => (Code::Unauthenticated, Advice::LogIn.into()),
        Denial::Password => (Code::Denied, Advice::ChangePassword.into()),
        Denial::Right(..) => (Code::Denied, "ask an administrator for another role".into()),
        Denial::Nodes { .. } if identity.tls => {
            (Code::Denied, "use a certificate with that role: see docs/guides/tls.md".into())
        }
        Denial::Nodes { .. } => (Code::Denied, "give all nodes the same --node-secret".into()),
    };
    ApiError::Refused { code, message: message.into(), next_step }
}

/// The caller's address.
fn origin(headers: &HeaderMap, identity: &PeerIdentity) -> Origin {
    // Trust this header only from masters.
    if identity.roles.has_any(Roles::MASTER)
        && let Some(header) = headers.get(FROM)
        && let Ok(forwarded) = header.to_str()
    {
        return Origin(forwarded.into());
    }

    let peer = identity.peer.map(|peer| peer.ip().to_string()).unwrap_or_default();
    Origin(peer.into())
}

async fn admit(State(guard): State<Guard>, request: Request, next: Next) -> Response {
    if request.uri().path() != metrics::PATH {
        if !http::is_grpc(request.headers()) {
            return http::refusal(&guard.no_page(request.uri().path()));
        }
        let call = request.uri().path().trim_start_matches('/').to_string();
        return authorize_and_run(guard, call, request, next).await;
    }

    // The metrics endpoint is plain HTTP, not gRPC. Browsers open it too, so return HTTP errors.
    let call = format!("{} {}", request.method(), metrics::PATH);
    if guard.0.node.is_none() {
        let why =
            "workers cannot check who may read metrics; start this one with --metrics ADDRESS, and read them there";
        return http::refusal(&Status::permission_denied(why));
    }

    if !guard.0.login && !http::has_trusted_host(&request) {
        return http::refusal(&http::untrusted_host());
    }

    let answer = authorize_and_run(guard, call, request, next).await;
    match Status::from_header_map(answer.headers()) {
        Some(refusal) => http::refusal(&refusal),
        None => answer,
    }
}

/// Forwards a call to its service, or answers with the reason for its rejection.
async fn authorize_and_run(guard: Guard, call: String, mut request: Request, next: Next) -> Response {
    let identity = request.extensions().get::<PeerIdentity>().copied().unwrap_or_default();
    let from = origin(request.headers(), &identity);
    let Some(needs) = rights::needs(&call) else {
        return refusal(&Status::unimplemented(format!("unknown call {call}")));
    };

    let caller = guard.caller(needs, request.headers(), &identity, &from).await;
    let decided = caller.and_then(|caller| match rights::decide(&caller, needs) {
        Ok(()) => Ok(caller),
        Err(denial) => {
            let why = denial_error(denial, &identity);
            guard.audit_rejection(&caller, &call, &from, &why);
            Err(why)
        }
    });

    match decided {
        Ok(caller) => {
            if let Caller::User(who) = caller {
                request.extensions_mut().insert(who);
            }
            request.extensions_mut().insert(from);
            if let Some(path) = request.uri().path_and_query().cloned() {
                request.extensions_mut().insert(Call(path));
            }
            next.run(request).await
        }
        Err(why) => {
            // Record invalid tokens in the audit log. They fail before the rights check above, which records all other
            // rejections.
            if let ApiError::Refused { code: Code::Unauthenticated, message, .. } = &why
                && message.as_str() != Denial::Unknown.to_string()
            {
                guard.audit_rejection(&Caller::Nobody, &call, &from, &why);
            }
            refusal(&api_status(why))
        }
    }
}

fn refusal(status: &Status) -> Response {
    status.clone().into_http::<Body>()
}

/// Returns the caller that the guard identified.
///
/// # Errors
/// The request has not passed through the guard.
pub(crate) fn who<T>(request: &tonic::Request<T>) -> Result<Principal, Status> {
    let who = request.extensions().get::<Principal>().cloned();
    who.ok_or_else(|| Status::permission_denied("the request is not authenticated"))
}

/// The caller's address.
pub(crate) fn from<T>(request: &tonic::Request<T>) -> Arc<str> {
    request.extensions().get::<Origin>().map_or_else(|| "".into(), |from| from.0.clone())
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn a_request_has_at_most_one_bearer_token() {
        let read = |values: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(AUTHORIZATION, HeaderValue::from_static(value));
            }
            bearer(&headers).map(|token| token.map(String::from))
        };
        assert_eq!(read(&[]), Ok(None));
        assert_eq!(read(&["Bearer a.b.c"]), Ok(Some("a.b.c".into())));
        assert_eq!(read(&["bearer  a"]), Ok(Some("a".into())));
        for wrong in [&["Bearer a", "Bearer a"][..], &["Basic a"], &["Bearer"], &["Bearer "], &[""]] {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
    }
}
