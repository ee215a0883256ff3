//! The access token that a client sends with every call, and its renewal while the client exists.
//!
//! A client with a saved login takes its token from GRISTMILL_TOKEN, else from the file named by GRISTMILL_TOKEN_FILE
//! (reread every 30 s), else from the session that the `login` command stored for the cluster. Calls may also be sent
//! without a token: if the cluster requires one, its error says how to get it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use tonic::codegen::http::HeaderMap;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use super::api::access_client::AccessClient;
use super::credentials::{Entry, Store, read_secret};
use super::{Client, Error, WITHIN, api, masters, request};

/// Environment variable with the token itself.
const VARIABLE: &str = "GRISTMILL_TOKEN";
/// Environment variable with the path of a file that contains the token.
const FILE: &str = "GRISTMILL_TOKEN_FILE";
/// A token that expires sooner than this is renewed when the client connects.
const MIN_VALIDITY: Duration = Duration::from_secs(60);
/// In the background, a token is renewed this long before it expires.
const RENEW_AHEAD: Duration = Duration::from_secs(5 * 60);
/// Interval between checks whether the token must be renewed. Shorter than `MIN_VALIDITY`, so that no token expires
/// between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a refresh is retried while the cluster has no leader.
const RETRY_FOR: Duration = Duration::from_secs(3);
/// Pause between these attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The `authorization` header of calls. Clones share the token.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bearer(Arc<SharedToken>);

type SharedToken = Mutex<Option<AsciiMetadataValue>>;

impl Bearer {
    /// The header's value; `None` without a token.
    pub(crate) fn value(&self) -> Option<AsciiMetadataValue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set(&self, token: &str) -> Result<(), Error> {
        let invalid = |_| Error::settings("the token contains invalid characters; copy it again, or run login");
        let text = Zeroizing::new(format!("Bearer {token}"));
        let mut value = AsciiMetadataValue::try_from(text.as_str()).map_err(invalid)?;
        value.set_sensitive(true);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(value);
        Ok(())
    }

    /// Adds the token to the headers of a call.
    pub(super) fn sign(&self, headers: &mut HeaderMap) {
        let Some(value) = self.value() else { return };
        let mut metadata = MetadataMap::from_headers(std::mem::take(headers));
        metadata.insert("authorization", value);
        *headers = metadata.into_headers();
    }
}

/// The token from the environment variables.
pub(crate) fn from_environment() -> Result<Option<Zeroizing<String>>, Error> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    match (variable(VARIABLE), variable(FILE)) {
        (Some(token), _) => {
            let invalid = |_| Error::settings(format!("{VARIABLE} is not a token: it is not valid UTF-8"));
            let token = Zeroizing::new(token.into_string().map_err(invalid)?);
            Ok(Some(first_line(&token)))
        }
        (None, Some(path)) => read_token(Path::new(&path)).map(Some),
        (None, None) => Ok(None),
    }
}

/// The file that GRISTMILL_TOKEN_FILE names, if the token comes from there.
fn token_file() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    if variable(VARIABLE).is_some() {
        return None;
    }
    variable(FILE).map(PathBuf::from)
}

/// Reads a token from a file.
fn read_token(path: &Path) -> Result<Zeroizing<String>, Error> {
    let missing = || Error::settings(format!("{FILE} names {}, which does not exist", path.display()));
    let text = read_secret(path)?.ok_or_else(missing)?;
    Ok(first_line(&text))
}

fn first_line(text: &str) -> Zeroizing<String> {
    Zeroizing::new(text.lines().next().unwrap_or_default().trim().to_string())
}

impl Client {
    /// Returns a client that sends the token from the environment, or that of the session which is stored under `address`,
    /// if there is one.
    pub(crate) async fn with_saved_login(self, address: &str) -> Result<Self, Error> {
        let (token, source) = if let Some(token) = from_environment()? {
            (Some(token), token_file().map(Source::File))
        } else if let Ok(store) = Store::new() {
            let address = masters::login_address(&store, address, &self).await?;
            let user = store.get(&address)?.map(|entry| entry.user.clone()).unwrap_or_default();
            let mut source = Source::Saved { store, address, user };
            let token = source.token(&self.refresher(), MIN_VALIDITY).await?;
            (token, Some(source))
        } else {
            // If there is no home directory, and so no credentials file, continue without a token.
            (None, None)
        };

        let Some(token) = token else { return Ok(self) };
        let client = self.with_token(&token)?;
        if let Some(source) = source {
            client.keep_renewing(source);
        }
        Ok(client)
    }

    /// Renews the token in the background, until the client and its clones are dropped.
    pub(super) fn keep_renewing(&self, source: Source) {
        let shared_token = Arc::downgrade(&self.bearer.0);
        tokio::spawn(source.renew_periodically(self.refresher(), shared_token));
    }

    fn refresher(&self) -> Refresher {
        Refresher { channel: self.channel.clone(), within: WITHIN + self.wait }
    }
}

/// Where the next access token comes from.
pub(super) enum Source {
    /// A file with a token. Kubernetes replaces a token that is projected into a pod before it expires.
    File(PathBuf),
    /// A session of `user` in the credentials file, which is shared with other processes. Renewal stops if a login as
    /// another user replaces the entry.
    Saved { store: Store, address: String, user: String },
    /// A session that only this client has.
    Memory(Entry),
}

impl Source {
    /// The current token, refreshed if it expires within `margin`; `None` once the session has ended.
    async fn token(&mut self, refresher: &Refresher, margin: Duration) -> Result<Option<Zeroizing<String>>, Error> {
        let entry = match self {
            Self::File(path) => return read_token(path).map(Some),
            Self::Saved { store, address, user } => match store.get(address)?.filter(|entry| entry.user == *user) {
                Some(entry) if !entry.is_valid_for(margin) => {
                    let lock = store.lock().await?;
                    // Read the entry again: another process may have refreshed the session while this one waited for
                    // the lock.
                    let Some(entry) = store.get(address)?.filter(|entry| entry.user == *user) else { return Ok(None) };
                    let renewed = refresher.renewed(&entry, margin).await;
                    let is_unchanged =
                        renewed.as_ref().is_some_and(|renewed| renewed.refresh_token == entry.refresh_token);
                    if !is_unchanged {
                        store.put(&lock, address, renewed.clone())?;
                    }
                    renewed
                }
                stored => stored,
            },
            Self::Memory(entry) => {
                let renewed = refresher.renewed(entry, margin).await;
                if let Some(renewed) = &renewed {
                    entry.clone_from(renewed);
                }
                renewed
            }
        };
        Ok(entry.map(|entry| Zeroizing::new(entry.access_token.clone())))
    }

    async fn renew_periodically(mut self, refresher: Refresher, shared: Weak<SharedToken>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(bearer) = shared.upgrade().map(Bearer) else { return };
            match self.token(&refresher, RENEW_AHEAD).await {
                Ok(Some(token)) => drop(bearer.set(&token)),
                // The session has ended, or its user was removed.
                Ok(None) => return,
                // Keep the current token, which may still be valid, and try again at the next check.
                Err(_) => {}
            }
        }
    }
}

/// Exchanges refresh tokens for new tokens.
struct Refresher {
    channel: Channel,
    /// Time limit of one attempt.
    within: Duration,
}

impl Refresher {
    /// The session, refreshed if its token expires within `margin`; `None` once it has ended. Retries are safe after a
    /// lost answer: for a short time the cluster accepts the same refresh token again.
    async fn renewed(&self, entry: &Entry, margin: Duration) -> Option<Entry> {
        let begun = Instant::now();
        while !entry.is_valid_for(margin) {
            let refresh = api::RefreshRequest { refresh_token: entry.refresh_token.clone() };
            let mut client = AccessClient::new(self.channel.clone());
            match tokio::time::timeout(self.within, client.refresh(request(refresh))).await {
                Ok(Ok(answer)) => return Some(Entry::of(answer.into_inner())),
                Ok(Err(status)) if status.code() == Code::Unauthenticated => return None,
                Ok(Err(status)) if is_transient(&status) && begun.elapsed() < RETRY_FOR => {
                    tokio::time::sleep(RETRY_PAUSE).await
                }
                // Give up silently: the client's next call will fail for the same reason and report the error.
                _ => break,
            }
        }
        Some(entry.clone())
    }
}

/// Whether a retry a moment later may succeed.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Aborted | Code::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_send_the_token_and_debug_output_hides_it() {
        let (bearer, mut headers) = (Bearer::default(), HeaderMap::new());
        bearer.sign(&mut headers);
        assert!(headers.is_empty());
        bearer.clone().set("abc").unwrap();
        bearer.sign(&mut headers);
        assert_eq!(headers["authorization"], "Bearer abc");
        assert!(!format!("{bearer:?} {headers:?}").contains("abc"), "{bearer:?} {headers:?}");
        assert!(bearer.set("a\nb").is_err());
    }
}
