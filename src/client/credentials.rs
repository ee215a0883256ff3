//! The user's login sessions, one for each cluster address, in a file that only its owner can read.
//!
//! The file is JSON: credentials.json in the folder of the contexts file, or the path in GRISTMILL_CREDENTIALS. It is
//! replaced atomically. A command holds a lock while it refreshes a token: each refresh token can be used only once.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use gristmill_proto::v1 as api;
use gristmill_server::dates::now_ms;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use super::{Error, context};

/// Environment variable with the path of the file.
const VARIABLE: &str = "GRISTMILL_CREDENTIALS";
/// Timeout for the lock. Its holder may be waiting for a cluster.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause between two attempts to take the lock.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Upper bound on the assumed remaining lifetime of an access token. If the cluster's clock is ahead of the local one,
/// the reported expiry time is too late.
const MAX_VALIDITY: Duration = Duration::from_secs(30 * 60);

/// A user's session with a cluster. Its tokens are zeroed when it is dropped. It has no `Debug`, so that they are never
/// printed.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Entry {
    /// Name of the user who logged in.
    pub user: String,
    /// The token that calls send.
    pub access_token: String,
    /// When the access token expires, in Unix milliseconds by this machine's clock.
    pub expires_ms: u64,
    /// The token that is exchanged for the next access token.
    pub refresh_token: String,
    /// When the session ends, in Unix milliseconds.
    pub session_expires_ms: u64,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.access_token.zeroize();
        self.refresh_token.zeroize();
    }
}

impl Entry {
    /// The session in a response that has just arrived. Its access token expires at most [`MAX_VALIDITY`] from now.
    pub(crate) fn of(answer: api::TokenResponse) -> Self {
        let latest = now_ms().saturating_add(MAX_VALIDITY.as_millis() as u64);
        Self {
            user: answer.user,
            access_token: answer.access_token,
            expires_ms: answer.expires_ms.min(latest),
            refresh_token: answer.refresh_token,
            session_expires_ms: answer.session_expires_ms,
        }
    }

    /// Whether the access token is valid for at least this long.
    pub(crate) fn is_valid_for(&self, duration: Duration) -> bool {
        now_ms().saturating_add(duration.as_millis() as u64) < self.expires_ms
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SavedCredentials {
    clusters: BTreeMap<String, Entry>,
}

/// Reads a whole file of secrets; `None` if it does not exist.
///
/// # Errors
/// Fails if the file cannot be read, or if users other than its owner have access to it.
pub(crate) fn read_secret(path: &Path) -> Result<Option<Zeroizing<String>>, Error> {
    let failed = |source| Error::file("read", path, source);
    let mut file = match File::open(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    let metadata = file.metadata().map_err(failed)?;
    let is_open_to_others = metadata.permissions().mode() & 0o077 != 0;
    if is_open_to_others {
        let message = format!("other users have access to it; restrict it to yourself: chmod 600 {}", path.display());
        return Err(failed(io::Error::new(io::ErrorKind::PermissionDenied, message)));
    }

    // Allocate room for the whole file: a reallocation would leave a copy of the secrets in freed memory.
    let length = usize::try_from(metadata.len()).unwrap_or(0);
    let mut text = Zeroizing::new(String::with_capacity(length + 1));
    file.read_to_string(&mut text).map_err(failed)?;
    Ok(Some(text))
}

/// The credentials file.
#[derive(Clone)]
pub(crate) struct Store {
    path: PathBuf,
}

/// Held while the file is changed. Dropping it releases the lock.
pub(crate) struct Lock {
    _file: File,
}

impl Store {
    /// The file named by the environment variable, else the file in the home directory.
    ///
    /// # Errors
    /// Fails if there is no home directory.
    pub(crate) fn new() -> Result<Self, Error> {
        if let Some(path) = std::env::var_os(VARIABLE).filter(|path| !path.is_empty()) {
            return Ok(Self { path: path.into() });
        }
        let no_home = |_| Error::settings(format!("cannot locate the credentials file; set HOME or {VARIABLE}"));
        Ok(Self { path: context::path().map_err(no_home)?.with_file_name("credentials.json") })
    }

    /// Path of another file of the user, in the same folder.
    pub(crate) fn beside(&self, name: &str) -> PathBuf {
        self.path.with_file_name(name)
    }

    /// Atomically replaces a file in the same folder with `value` as JSON.
    pub(crate) fn replace_beside(&self, name: &str, value: &impl serde::Serialize) -> std::io::Result<()> {
        let folder = self.make_folder().map_err(std::io::Error::other)?;
        let file = tempfile::NamedTempFile::new_in(folder)?;
        serde_json::to_writer_pretty(&file, value)?;
        file.persist(self.beside(name))?;
        Ok(())
    }

    /// Creates the folder if it does not exist. Only its owner has access.
    pub(crate) fn make_folder(&self) -> Result<&Path, Error> {
        let folder = self.path.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."));
        let created = DirBuilder::new().recursive(true).mode(0o700).create(folder);
        created.map_err(|source| Error::file("create", folder, source))?;
        Ok(folder)
    }

    fn load(&self) -> Result<SavedCredentials, Error> {
        let Some(text) = read_secret(&self.path)? else { return Ok(SavedCredentials::default()) };
        // Report only the position of the error: serde's message may quote a token.
        let position = |e: serde_json::Error| format!("line {}, column {}", e.line(), e.column());
        let path = self.path.display();
        let invalid = |e| Error::settings(format!("{path} is invalid at {}; remove it and log in again", position(e)));
        serde_json::from_str(&text).map_err(invalid)
    }

    fn write(&self, saved: &SavedCredentials) -> Result<(), Error> {
        let folder = self.make_folder()?;
        let write = || {
            let text = Zeroizing::new(serde_json::to_string_pretty(saved)?);
            let mut file = tempfile::NamedTempFile::new_in(folder)?;
            file.as_file().set_permissions(fs::Permissions::from_mode(0o600))?;
            file.write_all(text.as_bytes())?;
            file.write_all(b"\n")?;
            file.as_file().sync_all()?;
            file.persist(&self.path)?;
            Ok(())
        };
        write().map_err(|source| Error::file("write", &self.path, source))
    }

    /// The stored session with a cluster.
    pub(crate) fn get(&self, address: &str) -> Result<Option<Entry>, Error> {
        Ok(self.load()?.clusters.remove(address))
    }

    /// Stores the session with a cluster, or removes it.
    pub(crate) fn put(&self, _held: &Lock, address: &str, entry: Option<Entry>) -> Result<(), Error> {
        let mut saved = self.load()?;
        match entry {
            Some(entry) => saved.clusters.insert(address.into(), entry),
            None => saved.clusters.remove(address),
        };
        self.write(&saved)
    }

    /// Takes the lock, and stores or removes a session.
    pub(crate) async fn keep(&self, address: &str, entry: Option<Entry>) -> Result<(), Error> {
        let held = self.lock().await?;
        self.put(&held, address, entry)
    }

    /// Waits for the lock without blocking the thread: another task of this process may hold it.
    pub(crate) async fn lock(&self) -> Result<Lock, Error> {
        self.make_folder()?;
        let mut path = self.path.clone().into_os_string();
        path.push(".lock");
        let path = PathBuf::from(path);
        let failed = |source| Error::file("lock", &path, source);
        let opened = OpenOptions::new().create(true).write(true).truncate(false).mode(0o600).open(&path);
        let file = opened.map_err(failed)?;
        let begun = Instant::now();

        loop {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) => return Ok(Lock { _file: file }),
                Err(Errno::WOULDBLOCK) if begun.elapsed() < LOCK_TIMEOUT => {
                    tokio::time::sleep(LOCK_POLL_INTERVAL).await
                }
                Err(Errno::WOULDBLOCK) => {
                    return Err(failed(io::Error::other(
                        "another command is using it; try again when that command has ended",
                    )));
                }
                Err(e) => return Err(failed(e.into())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(user: &str, expires_ms: u64) -> Entry {
        let (access_token, refresh_token) = ("access".into(), "refresh".into());
        Entry { user: user.into(), access_token, expires_ms, refresh_token, session_expires_ms: expires_ms }
    }

    fn at(folder: &tempfile::TempDir) -> Store {
        Store { path: folder.path().join("own/credentials.json") }
    }

    #[tokio::test]
    async fn sessions_round_trip_and_only_their_owner_can_read_them() {
        let folder = tempfile::tempdir().unwrap();
        let store = at(&folder);
        assert!(store.get("a:1").unwrap().is_none());
        store.keep("a:1", Some(entry("ann", 7))).await.unwrap();
        store.keep("b:1", Some(entry("bob", 8))).await.unwrap();
        let kept = store.get("a:1").unwrap().unwrap();
        assert_eq!((kept.user.as_str(), kept.access_token.as_str(), kept.expires_ms), ("ann", "access", 7));
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&store.path), 0o600);
        assert_eq!(mode(store.path.parent().unwrap()), 0o700);
        store.keep("a:1", None).await.unwrap();
        assert!(store.get("a:1").unwrap().is_none() && store.get("b:1").unwrap().is_some());
    }

    #[tokio::test]
    async fn a_credentials_file_that_other_users_can_access_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let store = at(&folder);
        store.keep("a:1", Some(entry("ann", 7))).await.unwrap();
        for mode in [0o640, 0o604, 0o620] {
            fs::set_permissions(&store.path, fs::Permissions::from_mode(mode)).unwrap();
            let failure = store.get("a:1").err().unwrap();
            let cause = std::error::Error::source(&failure).and_then(|e| e.downcast_ref::<io::Error>()).unwrap();
            assert!(cause.to_string().contains("chmod 600"), "{cause}");
            assert_eq!(cause.kind(), io::ErrorKind::PermissionDenied);
        }
    }

    #[tokio::test]
    async fn parse_errors_do_not_quote_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let store = at(&folder);
        store.keep("a:1", None).await.unwrap();
        fs::write(&store.path, r#"{"clusters": "eyJ"}"#).unwrap();
        let line = store.get("a:1").err().unwrap().to_string();
        assert!(line.contains("remove it") && !line.contains("eyJ"), "{line}");
    }

    #[tokio::test]
    async fn only_one_command_changes_the_file_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let store = at(&folder);
        let held = store.lock().await.unwrap();
        let soon = Duration::from_millis(100);
        assert!(tokio::time::timeout(soon, store.keep("a:1", None)).await.is_err());
        drop(held);
        store.keep("a:1", None).await.unwrap();
    }

    #[test]
    fn a_token_is_valid_until_it_expires() {
        let entry = entry("ann", now_ms() + 90_000);
        assert!(entry.is_valid_for(Duration::from_secs(60)) && !entry.is_valid_for(Duration::from_secs(120)));
        let answer = api::TokenResponse { expires_ms: u64::MAX, ..Default::default() };
        assert!(
            !Entry::of(answer).is_valid_for(MAX_VALIDITY + Duration::from_secs(1)),
            "the expiry must not depend on the cluster's clock"
        );
    }
}
