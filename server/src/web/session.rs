//! Identifies the user behind a browser's request, and makes calls as that user.
//!
//! A login on a page creates the same tokens that API clients get. They are stored in a cookie that scripts cannot
//! read, and that browsers send only with requests from this origin (SameSite=Strict). When the access token is about
//! to expire, the next request renews it.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, COOKIE, HOST};
use axum::http::{HeaderMap, HeaderValue, Method};
use cookie::{CookieBuilder, SameSite};
use gristmill_cluster::control::ids::job_name;
use gristmill_engine::registry::Entry;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_client::AccessClient;
use gristmill_proto::v1::apps_client::AppsClient;
use gristmill_proto::v1::cluster_client::ClusterClient;
use gristmill_proto::v1::data_client::DataClient;
use gristmill_proto::v1::jobs_client::JobsClient;
use gristmill_proto::v1::pools_client::PoolsClient;
use gristmill_proto::v1::users_client::UsersClient;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::Instant;
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tonic::{Code, Status};

use super::once::ReceivedForms;
use super::outage::{Masters, Outage};
use crate::api::http;
use crate::dates::now_ms;
use crate::net::wire::PeerIdentity;
use crate::ui::Visitor;

/// An access token is renewed if it expires within this many milliseconds.
const RENEWED_BEFORE_MS: u64 = 60_000;
/// How long the result of a renewal is reused for other requests with the same refresh token. This is needed because
/// several browser tabs may renew at the same time. The cache is per master: if pages from two masters under one host
/// name renew at once, the user may have to log in again.
const RENEWAL_REUSE: Duration = Duration::from_secs(10);
/// Maximum number of cached renewals.
const MAX_CACHED_RENEWALS: usize = 256;

/// State shared by all requests for pages.
#[derive(Clone)]
pub(super) struct Web(Arc<Inner>);

struct Inner {
    /// All calls and JSON routes of this node, behind the guard.
    services: Routes,
    /// Id of the cluster.
    cluster: u64,
    /// Name of the cookie. It contains the cluster's id, so that clusters on the same machine do not share cookies.
    cookie: String,
    login: bool,
    /// The apps of this master, by name.
    apps: BTreeMap<String, Entry>,
    /// `None` if there are no masters to ask, as in tests.
    masters: Option<Masters>,
    renewed: Mutex<VecDeque<Renewal>>,
    received_forms: ReceivedForms,
    /// Limits uploads of app files to one at a time, because each is held in memory.
    pub(super) files: Semaphore,
}

/// A recent renewal of a session's tokens.
struct Renewal {
    /// The token that was exchanged for `tokens`.
    refresh_token: String,
    renewed_at: Instant,
    tokens: api::TokenResponse,
}

/// A cookie that scripts cannot read, and that browsers send only with requests from this origin.
pub(super) struct Cookie<'c> {
    pub(super) name: &'c str,
    pub(super) value: &'c str,
    pub(super) path: &'c str,
    pub(super) max_age_s: u64,
}

impl Cookie<'_> {
    /// The value of a `Set-Cookie` header. If `secure` is set, browsers send the cookie only over TLS.
    pub(super) fn header(&self, secure: bool) -> Option<HeaderValue> {
        let Self { name, value, path, max_age_s } = self;
        let max_age = cookie::time::Duration::seconds(i64::try_from(*max_age_s).unwrap_or(i64::MAX));
        let cookie = cookie::Cookie::build((*name, *value)).path(*path).max_age(max_age).secure(secure);
        set_cookie(cookie)
    }
}

/// The value of a `Set-Cookie` header that keeps the cookie from scripts and from other sites.
pub(super) fn set_cookie(cookie: CookieBuilder<'_>) -> Option<HeaderValue> {
    let cookie = cookie.http_only(true).same_site(SameSite::Strict).build();
    let mut header = HeaderValue::try_from(cookie.to_string()).ok()?;
    header.set_sensitive(true);
    Some(header)
}

/// The values of a request's cookies with this name.
pub(super) fn cookie_values<'h>(headers: &'h HeaderMap, name: &str) -> impl Iterator<Item = &'h str> {
    let lines = headers.get_all(COOKIE).into_iter().filter_map(|header| header.to_str().ok());
    let cookies = lines.flat_map(cookie::Cookie::split_parse).flatten();
    cookies.filter(move |cookie| cookie.name() == name).filter_map(|cookie| cookie.value_raw())
}

/// The value of a request's cookie; `None` if it is missing or empty.
pub(super) fn read_cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    cookie_values(headers, name).find(|value| !value.is_empty())
}

impl Web {
    pub(super) fn new(
        services: Routes,
        cluster: u64,
        login: bool,
        apps: BTreeMap<String, Entry>,
        masters: Option<Masters>,
    ) -> Self {
        let cookie = format!("gristmill-{cluster:016x}");
        Self(Arc::new(Inner {
            services,
            cluster,
            cookie,
            login,
            masters,
            apps,
            renewed: Mutex::default(),
            received_forms: ReceivedForms::default(),
            files: Semaphore::new(1),
        }))
    }

    pub(super) fn services(&self) -> Routes {
        self.0.services.clone()
    }

    pub(super) fn app(&self, name: &str) -> Option<&Entry> {
        self.0.apps.get(name)
    }

    /// Which masters answer. `None` if a majority does.
    pub(super) async fn outage(&self) -> Option<Outage> {
        self.0.masters.as_ref()?.outage().await
    }

    /// Expands a job's number to its full id.
    pub(super) fn job_id(&self, number: u64) -> String {
        job_name(self.0.cluster, number)
    }

    /// Name of the session's cookie.
    pub(super) fn cookie_name(&self) -> &str {
        &self.0.cookie
    }

    /// Creates a cookie with these tokens. Without tokens, creates an expired cookie that removes the stored one.
    pub(super) fn cookie(&self, tokens: Option<&api::TokenResponse>, secure: bool) -> Option<HeaderValue> {
        let mut value = String::new();
        let mut max_age_s = 0;
        if let Some(tokens) = tokens {
            value = format!("{}~{}~{}", tokens.expires_ms, tokens.access_token, tokens.refresh_token);
            max_age_s = tokens.session_expires_ms.saturating_sub(now_ms()) / 1000;
        }

        Cookie { name: self.cookie_name(), value: &value, path: "/ui", max_age_s }.header(secure)
    }

    /// Reads the expiry, the access token and the refresh token from a browser's cookie.
    pub(super) fn tokens_in_cookie(&self, headers: &HeaderMap) -> Option<(u64, String, String)> {
        let value = read_cookie(headers, self.cookie_name())?;
        let mut fields = value.splitn(3, '~');
        let expires_ms = fields.next()?.parse().ok()?;
        let access_token = fields.next()?.into();
        let refresh_token = fields.next()?.into();
        Some((expires_ms, access_token, refresh_token))
    }

    /// Renews the tokens of a session. Concurrent requests get the same tokens.
    async fn renew(&self, call: &Call, refresh_token: String) -> Result<api::TokenResponse, Status> {
        let mut renewed = self.0.renewed.lock().await;
        renewed.retain(|renewal| renewal.renewed_at.elapsed() < RENEWAL_REUSE);
        if let Some(renewal) = renewed.iter().find(|renewal| renewal.refresh_token == refresh_token) {
            return Ok(renewal.tokens.clone());
        }

        let request = call.request(api::RefreshRequest { refresh_token: refresh_token.clone() });
        let tokens = AccessClient::new(self.services()).refresh(request).await?.into_inner();
        if renewed.len() == MAX_CACHED_RENEWALS {
            renewed.pop_front();
        }

        renewed.push_back(Renewal { refresh_token, renewed_at: Instant::now(), tokens: tokens.clone() });
        Ok(tokens)
    }
}

/// The parts of a browser's request that are needed to make in-process API calls on its behalf.
#[derive(Clone, Default)]
pub(super) struct Call {
    token: Option<String>,
    identity: Option<PeerIdentity>,
    host: Option<HeaderValue>,
    /// Whether the browser uses TLS, either to this node or to a proxy in front of it.
    pub(super) secure: bool,
}

impl Call {
    pub(super) fn of(request: &Request) -> Self {
        let headers = request.headers();
        let identity = request.extensions().get::<PeerIdentity>().copied();
        let authority = request.uri().authority().and_then(|authority| HeaderValue::from_str(authority.as_str()).ok());
        let proxy_has_tls = headers.get("x-forwarded-proto").is_some_and(|proto| proto == "https");
        let secure = identity.is_some_and(|identity| identity.tls) || proxy_has_tls;
        Self { token: None, identity, host: authority.or_else(|| headers.get(HOST).cloned()), secure }
    }

    pub(super) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        if let Some(token) = &self.token
            && let Ok(bearer) = MetadataValue::try_from(format!("Bearer {token}"))
        {
            request.metadata_mut().insert("authorization", bearer);
        }
        if let Some(identity) = self.identity {
            request.extensions_mut().insert(identity);
        }
        request
    }
}

/// A request from a browser, with its user.
#[derive(Clone)]
pub(super) struct Visit {
    pub(super) web: Web,
    pub(super) call: Call,
    pub(super) visitor: Visitor,
    /// Whether the user must change their password before anything else.
    pub(super) must_change: bool,
    renewed: Option<api::TokenResponse>,
}

macro_rules! clients {
    ($($name:ident: $client:ident),+ $(,)?) => {
        $(pub(super) fn $name(&self) -> $client<Routes> {
            $client::new(self.services())
        })+
    };
}

impl Visit {
    /// Identifies the user.
    ///
    /// # Errors
    /// [`Code::Unauthenticated`] if the user has to log in first.
    pub(super) fn begin(web: &Web, request: &Request) -> impl Future<Output = Result<Self, Status>> + Send + use<> {
        let call = Call::of(request);
        let cookie_tokens = if web.0.login { web.tokens_in_cookie(request.headers()) } else { None };
        let is_foreign_host = !web.0.login && !http::has_trusted_host(request);
        let visitor = Visitor { form_key: format!("{:032x}", rand::random::<u128>()), ..Visitor::default() };
        let visit = Self { web: web.clone(), call, visitor, must_change: false, renewed: None };
        async move {
            if is_foreign_host {
                return Err(http::untrusted_host());
            }
            visit.authenticated(cookie_tokens).await
        }
    }

    async fn authenticated(mut self, cookie_tokens: Option<(u64, String, String)>) -> Result<Self, Status> {
        let Some((expires_ms, access, refresh)) = cookie_tokens else {
            self.load_visitor().await?;
            return Ok(self);
        };
        if now_ms() + RENEWED_BEFORE_MS < expires_ms {
            self.call.token = Some(access);
            match self.load_visitor().await {
                // The token may be rejected because the signing keys were rotated. The session would then still be
                // valid, so try to renew the token.
                Err(status) if status.code() == Code::Unauthenticated => self.call.token = None,
                Err(status) => return Err(status),
                Ok(()) => return Ok(self),
            }
        }

        let tokens = self.web.renew(&self.call, refresh).await?;
        self.call.token = Some(tokens.access_token.clone());
        self.renewed = Some(tokens);
        self.load_visitor().await?;
        Ok(self)
    }

    async fn load_visitor(&mut self) -> Result<(), Status> {
        let request = self.call.request(api::WhoAmIRequest {});
        let who = self.access().who_am_i(request).await?.into_inner();
        self.must_change = who.must_change;
        self.visitor.name = who.user;
        self.visitor.rights = who.rights;
        self.visitor.prefix = who.prefix;
        self.visitor.session = !who.session.is_empty();
        Ok(())
    }

    /// Whether the user's token is still valid, and the user has the same rights as at the start of this request.
    pub(super) async fn is_unchanged(&self) -> Result<bool, Status> {
        let mut current = self.clone();
        match current.load_visitor().await {
            Ok(()) => Ok(current.visitor.fingerprint() == self.visitor.fingerprint()),
            Err(status) if status.code() == Code::Unauthenticated => Ok(false),
            Err(status) => Err(status),
        }
    }

    /// The new cookie for the browser if the tokens were renewed, otherwise `None`.
    pub(super) fn cookie(&self) -> Option<HeaderValue> {
        let renewed = self.renewed.as_ref()?;
        self.web.cookie(Some(renewed), self.call.secure)
    }

    pub(super) fn services(&self) -> Routes {
        self.web.services()
    }

    pub(super) fn received_forms(&self) -> &ReceivedForms {
        &self.web.0.received_forms
    }

    pub(super) fn files(&self) -> &Semaphore {
        &self.web.0.files
    }

    clients! {
        access: AccessClient, apps: AppsClient, cluster: ClusterClient, data: DataClient, jobs: JobsClient, pools: PoolsClient,
        users: UsersClient,
    }

    /// Creates a request for the routes of `http`, inside this process.
    pub(super) fn http(&self, method: Method, address: &str, body: Body) -> Result<Request, Status> {
        let request = Request::builder().method(method).uri(address).body(body);
        let mut request = request.map_err(|e| Status::invalid_argument(e.to_string()))?;

        if let Some(token) = &self.call.token
            && let Ok(bearer) = HeaderValue::try_from(format!("Bearer {token}"))
        {
            request.headers_mut().insert(AUTHORIZATION, bearer);
        }
        if let Some(host) = &self.call.host {
            request.headers_mut().insert(HOST, host.clone());
        }
        if let Some(identity) = self.call.identity {
            request.extensions_mut().insert(identity);
        }
        Ok(request)
    }
}
