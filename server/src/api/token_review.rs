//! Authenticates tokens of Kubernetes service accounts by asking the API server (TokenReview).
//!
//! Only the API server has the keys to verify a token, and only it knows whether the token's pod still exists. This
//! node authenticates to the API server with its own service account token. Results are cached for a few seconds.
//! `control::access` maps service accounts to users and their rights.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use gristmill_cluster::auth::token::issuer_claimed;
use gristmill_cluster::node::master::{ApiError, Code};
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, StatusCode, Url};
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use zeroize::Zeroizing;

/// The folder in which Kubernetes mounts a pod's service account token and the API server's CA certificate.
pub const FOLDER: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Default audience that tokens must name.
pub const AUDIENCE: &str = "gristmill";
/// API path of TokenReview.
const PATH: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
/// Deadline of a review, including the wait for one of the [`MAX_CONCURRENT`] slots.
const WITHIN: Duration = Duration::from_secs(5);
/// Maximum number of concurrent reviews.
const MAX_CONCURRENT: usize = 8;
/// Maximum size in bytes. Applies separately to a response, the token file and the CA certificate file.
const MAX_ANSWER_BYTES: usize = 64 << 10;
/// How long the review of a valid token is cached.
const VALID_REVIEW_LIFETIME: Duration = Duration::from_secs(10);
/// How long the review of an invalid token is cached.
const INVALID_REVIEW_LIFETIME: Duration = Duration::from_secs(2);
/// Maximum number of reviews in each of the two generations of `ReviewCache`.
const MAX_REVIEWS: usize = 5_000;
/// Issuer prefix of the tokens that Gristmill clusters issue. Such tokens are not sent to Kubernetes for review.
const OWN_ISSUER_PREFIX: &str = "gristmill/";
/// Prefix of a service account's user name in Kubernetes. The rest of the name is NAMESPACE:NAME.
const ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// Settings for the review of tokens.
#[derive(Debug, Clone)]
pub struct Config {
    /// The API server's URL, as [`api`] returns it.
    pub api: String,
    /// Folder with this node's own `token`, and the API server's CA certificate as `ca.crt`.
    pub folder: PathBuf,
    /// Audience that a token must name.
    pub audience: String,
}

impl Config {
    /// Checks that all files needed for a review can be read.
    ///
    /// # Errors
    /// The first file that cannot be read, and why.
    pub fn check(&self) -> Result<(), (PathBuf, io::Error)> {
        let mut files = vec![self.token()];
        if self.is_tls() {
            files.push(self.authority());
        }

        for path in files {
            read(&path).map_err(|source| (path, source))?;
        }
        Ok(())
    }

    fn token(&self) -> PathBuf {
        self.folder.join("token")
    }

    fn authority(&self) -> PathBuf {
        self.folder.join("ca.crt")
    }

    fn is_tls(&self) -> bool {
        self.api.starts_with("https:")
    }
}

/// Checks and normalises the URL of an API server.
///
/// # Errors
/// The URL is malformed, or would send tokens unencrypted over a network.
pub fn api(text: &str) -> Result<String, String> {
    let url = Url::parse(text).map_err(|e| format!("it is not a URL: {e}"))?;
    let host = url.host_str().unwrap_or_default();
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback = host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback());
    match url.scheme() {
        "https" => {}
        "http" if is_loopback => {}
        "http" => return Err("http:// works only for addresses of this machine; use https://".into()),
        _ => return Err("write it as https://HOST:PORT".into()),
    }

    let has_user = !url.username().is_empty() || url.password().is_some();
    let has_suffix = url.query().is_some() || url.fragment().is_some();
    if has_user || has_suffix {
        return Err("write it as https://HOST:PORT, without a user or query".into());
    }
    Ok(url.as_str().trim_end_matches('/').to_string())
}

/// The API server's URL from a pod's environment variables. `None` outside a pod.
pub fn api_of_pod(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port = variable("KUBERNETES_SERVICE_PORT")?;
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    api(&format!("https://{host}:{port}")).ok()
}

/// Reviews tokens. Clones share one cache.
#[derive(Clone)]
pub(crate) struct Reviewer(Arc<Inner>);

struct Inner {
    config: Config,
    /// Content of the CA certificate file, and the client that trusts only that CA.
    client: Mutex<Option<(Vec<u8>, Client)>>,
    slots: Semaphore,
    known: Mutex<ReviewCache>,
}

impl fmt::Debug for Reviewer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reviewer").field("config", &self.0.config).finish_non_exhaustive()
    }
}

impl Reviewer {
    pub(crate) fn new(config: Config) -> Self {
        let client = Mutex::default();
        let slots = Semaphore::new(MAX_CONCURRENT);
        let known = Mutex::default();
        Self(Arc::new(Inner { config, client, slots, known }))
    }

    /// Whether Kubernetes may have issued a token: the token is a JWT, and its issuer is not a Gristmill cluster.
    pub(crate) fn may_be_from_kubernetes(token: &str) -> bool {
        issuer_claimed(token).is_some_and(|issuer| !issuer.starts_with(OWN_ISSUER_PREFIX))
    }

    /// The service account of a token, as NAMESPACE/NAME. `None` if the token is invalid, for another audience, or not a
    /// service account's.
    ///
    /// # Errors
    /// [`Code::Unavailable`] if the API server did not review the token.
    pub(crate) async fn account(&self, token: &str) -> Result<Option<Arc<str>>, ApiError> {
        let digest: [u8; 32] = Sha256::digest(token).into();
        if let Some(known) = self.cached(&digest) {
            return Ok(known.account);
        }

        let late = |_| Err(format!("no answer within {} s", WITHIN.as_secs()));
        let reviewed = timeout(WITHIN, self.reviewed(digest, token)).await.unwrap_or_else(late);
        reviewed.map_err(|why| ApiError::Refused {
            code: Code::Unavailable,
            message: format!("the Kubernetes API did not review the token: {why}").into(),
            next_step: "try again, or log in with `gristmill login`".into(),
        })
    }

    fn cached(&self, digest: &[u8; 32]) -> Option<CachedReview> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner).get(digest, Instant::now())
    }

    async fn reviewed(&self, digest: [u8; 32], token: &str) -> Result<Option<Arc<str>>, String> {
        // The semaphore is never closed.
        let _slot = self.0.slots.acquire().await.ok();

        // Another call may have reviewed the same token meanwhile.
        if let Some(known) = self.cached(&digest) {
            return Ok(known.account);
        }

        let account = self.ask(token).await?;
        let lifetime = if account.is_some() { VALID_REVIEW_LIFETIME } else { INVALID_REVIEW_LIFETIME };
        let review = CachedReview { until: Instant::now() + lifetime, account: account.clone() };
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner).put(digest, review);
        Ok(account)
    }

    /// Sends a token to the API server for review. Errors never quote the response, because the response contains the
    /// token.
    async fn ask(&self, token: &str) -> Result<Option<Arc<str>>, String> {
        let me = self.clone();
        let read = spawn_blocking(move || me.client()).await;
        let (client, own_token) = read.unwrap_or_else(|e| Err(e.to_string()))?;
        let Config { api, audience, .. } = &self.0.config;
        let review = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
            "spec": {"token": token, "audiences": [audience]},
        });

        let request = client.post(format!("{api}{PATH}")).bearer_auth(own_token.as_str());
        let request = request.header(CONTENT_TYPE, "application/json").header(ACCEPT, "application/json");
        let mut answer = request.body(review.to_string()).send().await.map_err(|e| describe(&e))?;
        match answer.status() {
            status if status.is_success() => {}
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                return Err(format!(
                    "it answered {status}: this node's service account must be allowed to create tokenreviews"
                ));
            }
            status => return Err(format!("it answered {status}")),
        }

        let mut body = Vec::new();
        while let Some(piece) = answer.chunk().await.map_err(|e| describe(&e))? {
            if body.len() + piece.len() > MAX_ANSWER_BYTES {
                return Err(format!("its answer is longer than {} KiB", MAX_ANSWER_BYTES >> 10));
            }
            body.extend_from_slice(&piece);
        }
        account_of(&body, audience)
    }

    /// The HTTP client and this node's own token. Reads the CA certificate and the token from their files on every call,
    /// because Kubernetes replaces them while the node runs.
    fn client(&self) -> Result<(Client, Zeroizing<String>), String> {
        let config = &self.0.config;
        let read = |path: &Path| read(path).map_err(|e| format!("cannot read {}: {e}", path.display()));
        let token = read(&config.token())?;
        let token =
            std::str::from_utf8(token.trim_ascii()).map_err(|_| "this node's own token is invalid".to_string())?;
        let token = Zeroizing::new(token.to_string());
        let authority = if config.is_tls() { read(&config.authority())?.to_vec() } else { Vec::new() };
        let mut cached = self.0.client.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((cached_authority, client)) = &*cached
            && *cached_authority == authority
        {
            return Ok((client.clone(), token));
        }

        let client = build_client(&authority, config)?;
        *cached = Some((authority, client.clone()));
        Ok((client, token))
    }
}

/// A client that trusts only this CA, uses no proxy and follows no redirects.
fn build_client(authority: &[u8], config: &Config) -> Result<Client, String> {
    // Fails harmlessly if another caller has installed a TLS provider.
    let _ = crate::tls::provider().install_default();
    let certificates = Certificate::from_pem_bundle(authority).unwrap_or_default();
    if certificates.is_empty() && config.is_tls() {
        return Err(format!("{} contains no certificate", config.authority().display()));
    }
    let builder = Client::builder().tls_certs_only(certificates).no_proxy().redirect(Policy::none());
    builder.timeout(WITHIN).build().map_err(|e| describe(&e))
}

/// Reads one of the pod's files, of at most [`MAX_ANSWER_BYTES`].
fn read(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    // Allocate the full size once: a growing buffer would leave copies of the token in memory that are not wiped.
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_ANSWER_BYTES + 2));
    File::open(path)?.take(MAX_ANSWER_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_ANSWER_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it is longer than 64 KiB"));
    }
    Ok(bytes)
}

/// The innermost cause of an error, which contains no URL.
fn describe(e: &reqwest::Error) -> String {
    let causes = std::iter::successors(std::error::Error::source(e), |e| (*e).source());
    causes.last().map_or_else(|| e.to_string(), ToString::to_string)
}

/// The fields of a TokenReview that are read.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Review {
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    authenticated: bool,
    audiences: Vec<String>,
    user: User,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    username: String,
}

/// The service account in a TokenReview. `None` if the token is invalid, for another audience, or not a service account's.
fn account_of(answer: &[u8], audience: &str) -> Result<Option<Arc<str>>, String> {
    let review: Review = serde_json::from_slice(answer).map_err(|_| "its answer is not a TokenReview".to_string())?;
    let Status { authenticated, audiences, user } = review.status;

    // An API server that does not support audiences returns an empty list. Reject the token in that case too, because
    // it is only valid for the API server itself.
    let is_for_audience = audiences.iter().any(|accepted| accepted == audience);
    if !authenticated || !is_for_audience {
        return Ok(None);
    }

    let is_plain = |part: &str| !part.is_empty() && !part.contains([':', '/']);
    let account = user.username.strip_prefix(ACCOUNT_PREFIX).and_then(|account| account.split_once(':'));
    let account = account.filter(|(namespace, name)| is_plain(namespace) && is_plain(name));
    Ok(account.map(|(namespace, name)| format!("{namespace}/{name}").into()))
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct CachedReview {
    until: Instant,
    account: Option<Arc<str>>,
}

/// Cached reviews by the tokens' digests, in two generations: when the newer one is full, the older one is dropped.
#[derive(Default)]
struct ReviewCache {
    new: BTreeMap<[u8; 32], CachedReview>,
    old: BTreeMap<[u8; 32], CachedReview>,
}

impl ReviewCache {
    fn get(&mut self, digest: &[u8; 32], now: Instant) -> Option<CachedReview> {
        if let Some(review) = self.new.get(digest) {
            return if now < review.until { Some(review.clone()) } else { None };
        }
        let review = self.old.remove(digest)?;
        if now >= review.until {
            return None;
        }
        self.put(*digest, review.clone());
        Some(review)
    }

    fn put(&mut self, digest: [u8; 32], review: CachedReview) {
        if self.new.len() >= MAX_REVIEWS {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(digest, review);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(status: &serde_json::Value) -> Option<String> {
        let answer = json!({"kind": "TokenReview", "spec": {"token": "canary"}, "status": status}).to_string();
        account_of(answer.as_bytes(), "gristmill").unwrap().map(|account| account.to_string())
    }

    #[test]
    fn only_service_accounts_with_our_audience_are_accepted() {
        let account = |authenticated: bool, audiences: &[&str], username: &str| {
            let user = json!({"username": username, "uid": "u", "groups": ["system:serviceaccounts"]});
            found(&json!({"authenticated": authenticated, "audiences": audiences, "user": user}))
        };
        let loader = "system:serviceaccount:batch:loader";
        assert_eq!(account(true, &["other", "gristmill"], loader).as_deref(), Some("batch/loader"));
        assert_eq!(account(false, &["gristmill"], loader), None);
        assert_eq!(account(true, &["https://kubernetes.default.svc"], loader), None);
        assert_eq!(account(true, &[], loader), None);
        for other in [
            "ann",
            "system:node:n1",
            "system:serviceaccount:",
            "system:serviceaccount:batch",
            "system:serviceaccount::x",
        ] {
            assert_eq!(account(true, &["gristmill"], other), None, "{other}");
        }
        for odd in ["batch:", "batch:a:b", "batch:a/b", "a/b:c"] {
            assert_eq!(account(true, &["gristmill"], &format!("{ACCOUNT_PREFIX}{odd}")), None, "{odd}");
        }
        assert_eq!(found(&json!({"error": "invalid bearer token"})), None);
        assert_eq!(found(&json!({})), None);
    }

    #[test]
    fn errors_do_not_quote_malformed_reviews() {
        for none in
            ["", "canary", r#""canary""#, r#"{"status": "canary"}"#, r#"{"status": {"authenticated": "canary"}}"#]
        {
            let why = account_of(none.as_bytes(), "gristmill").unwrap_err();
            assert_eq!(why, "its answer is not a TokenReview", "{none}");
        }
    }

    #[test]
    fn reviews_expire_and_the_cache_is_bounded() {
        let (mut known, now) = (ReviewCache::default(), Instant::now());
        let digest = |n: usize| -> [u8; 32] { Sha256::digest(n.to_string()).into() };
        let kept = |seconds: u64, account: Option<&str>| CachedReview {
            until: now + Duration::from_secs(seconds),
            account: account.map(Arc::from),
        };
        known.put(digest(0), kept(10, Some("batch/loader")));
        known.put(digest(1), kept(2, None));
        assert_eq!(known.get(&digest(0), now), Some(kept(10, Some("batch/loader"))));
        assert_eq!(known.get(&digest(1), now), Some(kept(2, None)));
        let later = now + Duration::from_secs(2);
        assert!(known.get(&digest(0), later).is_some() && known.get(&digest(1), later).is_none());
        assert!(known.get(&digest(0), now + Duration::from_secs(10)).is_none());
        // Keep reading entry 0 while the cache fills up. It must survive, while unused entries are evicted.
        for n in 2..5 * MAX_REVIEWS {
            known.put(digest(n), kept(10, None));
            assert!(known.get(&digest(0), now).is_some(), "entry {n} has replaced entry 0");
            assert!(known.new.len() + known.old.len() <= 2 * MAX_REVIEWS);
        }
        assert!(known.get(&digest(2), now).is_none());
    }

    #[test]
    fn plain_http_is_allowed_to_loopback_only() {
        for good in
            ["https://10.96.0.1:443", "https://kubernetes.default.svc", "http://127.0.0.1:8001", "http://[::1]:8001"]
        {
            api(good).unwrap();
        }
        assert_eq!(api("https://k8s:6443/").unwrap(), "https://k8s:6443");
        assert_eq!(api("https://k8s/prefix/").unwrap(), "https://k8s/prefix");
        for bad in [
            "http://10.96.0.1",
            "http://127.0.0.1.example.com",
            "ftp://k8s",
            "k8s:443",
            "",
            "https://a:b@k8s",
            "https://k8s?x=1",
        ] {
            assert!(api(bad).is_err(), "{bad}");
        }
        let pod = |host: &'static str| {
            move |name: &str| {
                let value = if name.ends_with("HOST") { host } else { "443" };
                Some(value.to_string())
            }
        };
        assert_eq!(api_of_pod(pod("10.96.0.1")).as_deref(), Some("https://10.96.0.1"));
        assert_eq!(api_of_pod(pod("fd00::1")).as_deref(), Some("https://[fd00::1]"));
        assert_eq!(api_of_pod(|_| None), None);
    }

    #[test]
    fn tokens_are_not_in_debug_output() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("token"), "canary\n").unwrap();
        let config =
            Config { api: "http://127.0.0.1:1".into(), folder: folder.path().into(), audience: "gristmill".into() };
        config.check().unwrap();
        let reviewer = Reviewer::new(config.clone());
        assert_eq!(reviewer.client().unwrap().1.as_str(), "canary");
        assert!(!format!("{reviewer:?}").contains("canary"));
        // Over TLS, the CA certificate is required.
        let config = Config { api: "https://127.0.0.1:1".into(), ..config };
        assert_eq!(config.check().unwrap_err().0, folder.path().join("ca.crt"));
        std::fs::write(folder.path().join("ca.crt"), "none\n").unwrap();
        let why = Reviewer::new(config).client().unwrap_err();
        assert!(why.contains("contains no certificate"), "{why}");
    }
}
