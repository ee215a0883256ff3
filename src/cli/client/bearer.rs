//! The access token that a command sends with every call, and its renewal while the command runs.
//!
//! The token comes from GRISTMILL_TOKEN, or from the file that GRISTMILL_TOKEN_FILE names, which is read again every
//! 30 s. Otherwise, the token that `login` stored for the cluster is used. Calls may also be sent without a
//! token: if the cluster requires one, its error says how to get it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_client::AccessClient;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use zeroize::Zeroizing;

use super::call::{WITHIN, block_on, deadline, patience, runtime};
use super::credentials::{Entry, Store, read_secret};
use super::masters;
use super::retry::Retrying;
use crate::cli::output::Failure;
use gristmill_server::net::grpc_status;

/// Environment variable with the token itself.
const VARIABLE: &str = "GRISTMILL_TOKEN";
/// Environment variable with the path of a file that contains the token.
const FILE: &str = "GRISTMILL_TOKEN_FILE";
/// A token that expires sooner than this is renewed before the command starts.
const MIN_VALIDITY: Duration = Duration::from_secs(60);
/// While the command runs, its token is renewed this long before it expires.
const EARLY: Duration = Duration::from_secs(5 * 60);
/// Interval between checks whether the token must be renewed. Shorter than `MIN_VALIDITY`, so that no token expires
/// between two checks.
const LOOK: Duration = Duration::from_secs(30);
/// Timeout for the retries of a refresh while no master leads.
const PATIENCE: Duration = Duration::from_secs(3);
/// Pause between these attempts.
const AGAIN: Duration = Duration::from_millis(200);

/// A connection that sends the token with every call, and repeats calls where that is safe.
pub(crate) type Client = InterceptedService<Retrying, Bearer>;

/// The `authorization` header of calls. Clones share the token.
#[derive(Clone, Default)]
pub(crate) struct Bearer(Arc<SharedToken>);

type SharedToken = Mutex<Option<AsciiMetadataValue>>;

impl Bearer {
    /// The header's value; `None` without a token.
    pub(crate) fn value(&self) -> Option<AsciiMetadataValue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn show(&self, token: &str) -> Result<(), Failure> {
        let none = |_| Failure::Usage("the token contains invalid characters; copy it again, or run login".into());
        let text = Zeroizing::new(format!("Bearer {token}"));
        let mut value = AsciiMetadataValue::try_from(text.as_str()).map_err(none)?;
        value.set_sensitive(true);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(value);
        Ok(())
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = self.value() {
            request.metadata_mut().insert("authorization", value);
        }
        Ok(request)
    }
}

/// The token from the environment variables.
pub(crate) fn from_environment() -> Result<Option<Zeroizing<String>>, Failure> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    match (variable(VARIABLE), variable(FILE)) {
        (Some(token), _) => {
            let none = |_| Failure::Usage(format!("{VARIABLE} is not a token: it is not valid UTF-8"));
            Ok(Some(first_line(&Zeroizing::new(token.into_string().map_err(none)?))))
        }
        (None, Some(path)) => in_file(Path::new(&path)).map(Some),
        (None, None) => Ok(None),
    }
}

/// The file that GRISTMILL_TOKEN_FILE names, if the token comes from there.
fn given_file() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    variable(FILE).filter(|_| variable(VARIABLE).is_none()).map(PathBuf::from)
}

/// Reads a token from a file.
fn in_file(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let none = || Failure::Usage(format!("{FILE} names {}, which does not exist", path.display()));
    Ok(first_line(&read_secret(path)?.ok_or_else(none)?))
}

fn first_line(text: &str) -> Zeroizing<String> {
    Zeroizing::new(text.lines().next().unwrap_or_default().trim().to_string())
}

/// Rereads the token's file for as long as a connection uses the token: Kubernetes replaces a token that is projected
/// into a pod before it expires.
async fn keep_file(path: PathBuf, shown: Weak<SharedToken>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let Some(bearer) = shown.upgrade().map(Bearer) else { return };
        // If the file cannot be read, the last token may still be valid.
        if let Ok(token) = in_file(&path) {
            let _ = bearer.show(&token);
        }
    }
}

/// A connection that sends no token.
pub(crate) fn retrying(channel: Channel) -> Result<Retrying, Failure> {
    Ok(Retrying { channel, within: patience()? })
}

/// A connection that sends this token.
pub(crate) fn with(channel: Channel, token: &str) -> Result<Client, Failure> {
    let bearer = Bearer::default();
    bearer.show(token)?;
    Ok(InterceptedService::new(retrying(channel)?, bearer))
}

/// A connection that sends the stored or given token for the cluster, if there is one.
pub(crate) fn client(address: &str, channel: Channel) -> Result<Client, Failure> {
    Ok(InterceptedService::new(retrying(channel.clone())?, bearer(address, channel)?))
}

/// The token for a cluster. It is renewed in the background for as long as a connection uses it.
pub(crate) fn bearer(address: &str, channel: Channel) -> Result<Bearer, Failure> {
    let bearer = Bearer::default();
    if let Some(token) = from_environment()? {
        bearer.show(&token)?;
        if let Some(path) = given_file() {
            runtime()?.spawn(keep_file(path, Arc::downgrade(&bearer.0)));
        }
        return Ok(bearer);
    }
    // Without a home directory there are no stored credentials.
    if let Ok(store) = Store::new()
        && let address = masters::login_address(&store, address, &channel)?
        && let Some(entry) = store.get(&address)?
    {
        let session = Session { store, address, channel };
        let entry = if entry.holds(MIN_VALIDITY) { Some(entry) } else { block_on(session.renewed(MIN_VALIDITY))? };
        if let Some(entry) = entry {
            bearer.show(&entry.access_token)?;
            let shown = Arc::downgrade(&bearer.0);
            runtime()?.spawn(session.keep(shown));
        }
    }
    Ok(bearer)
}

/// A login session from the credentials file.
struct Session {
    store: Store,
    address: String,
    channel: Channel,
}

impl Session {
    /// The stored credentials, refreshed if their token expires within `least`; `None` once the session has ended.
    async fn renewed(&self, least: Duration) -> Result<Option<Entry>, Failure> {
        let held = self.store.lock().await?;
        // Another command may have refreshed them before this command got the lock.
        let Some(entry) = self.store.get(&self.address)? else { return Ok(None) };
        if entry.holds(least) {
            return Ok(Some(entry));
        }
        let entry = match self.refresh(&entry, deadline(WITHIN)?).await {
            Ok(answer) => Some(Entry::of(answer)),
            Err(status) if status.code() == Code::Unauthenticated => None,
            // The command's own call will fail for the same reason and report it.
            Err(_) => return Ok(Some(entry)),
        };
        self.store.put(&held, &self.address, entry.clone())?;
        Ok(entry)
    }

    /// Exchanges the refresh token for new tokens. Retries are safe after a lost answer: for a short time the cluster
    /// accepts the same refresh token again.
    async fn refresh(&self, entry: &Entry, within: Duration) -> Result<api::TokenResponse, Status> {
        let begun = Instant::now();
        loop {
            let refresh = api::RefreshRequest { refresh_token: entry.refresh_token.clone() };
            let mut client = AccessClient::new(self.channel.clone());
            let asked = client.refresh(grpc_status::request(refresh, WITHIN));
            let late = |_| Err(Status::deadline_exceeded("no answer"));
            match tokio::time::timeout(within, asked).await.unwrap_or_else(late) {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) if passes(&status) && begun.elapsed() < PATIENCE => tokio::time::sleep(AGAIN).await,
                Err(status) => return Err(status),
            }
        }
    }

    /// Renews the token for as long as a connection uses it.
    async fn keep(self, shown: Weak<SharedToken>) {
        loop {
            tokio::time::sleep(LOOK).await;
            let Some(bearer) = shown.upgrade().map(Bearer) else { return };
            let entry = match self.store.get(&self.address) {
                Ok(Some(entry)) if !entry.holds(EARLY) => self.renewed(EARLY).await,
                kept => kept,
            };
            match entry {
                Ok(Some(entry)) => drop(bearer.show(&entry.access_token)),
                // The session has ended, or its user was removed.
                Ok(None) => return,
                // The file may be readable at the next check.
                Err(_) => {}
            }
        }
    }
}

/// Whether a retry a moment later may succeed.
fn passes(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Aborted | Code::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_send_the_token_and_debug_output_hides_it() {
        let mut bearer = Bearer::default();
        let call = |bearer: &mut Bearer| bearer.call(Request::new(())).unwrap();
        assert!(call(&mut bearer).metadata().get("authorization").is_none());
        bearer.clone().show("abc").unwrap();
        let request = call(&mut bearer);
        let value = request.metadata().get("authorization").unwrap();
        assert_eq!(value.to_str().unwrap(), "Bearer abc");
        assert!(!format!("{request:?}").contains("abc"), "{request:?}");
        assert!(bearer.show("a\nb").is_err());
    }
}
