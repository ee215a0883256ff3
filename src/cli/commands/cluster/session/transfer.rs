//! Transfers a Python program's lists and results to and from the store. The client does not retry a transfer if its
//! master dies, so this module does. It also waits while the store is down or throttles. Retrying is safe, because each
//! transfer replaces a whole file.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use backon::{ConstantBuilder, Retryable as _};
use gristmill_engine::job::Observer;
use gristmill_proto::v1 as api;
use tokio::time::Instant;

use crate::client::{Client, Error, ErrorKind};

/// Maximum number of attempts at one transfer. With `PAUSE` between them, the attempts outlast a leader election.
const ATTEMPTS: u32 = 10;
const PAUSE: Duration = Duration::from_secs(1);
/// How long a transfer waits for the store, as a job does.
const MAX_OUTAGE: Duration = Duration::from_secs(3600);

pub(super) async fn put(client: &Client, folder: &str, path: &Path, observer: &dyn Observer) -> Result<(), Error> {
    let name = &format!("{folder}/{}", path.file_name().unwrap_or_default().display());
    retried(observer, || async move {
        let file = File::open(path).map_err(|e| Error::file("read", path, e))?;
        let overwrite = true;
        client.upload(name, overwrite, Box::new(file), path).await.map(drop)
    })
    .await
}

pub(super) async fn get(client: &Client, name: String, path: PathBuf, observer: &dyn Observer) -> Result<(), Error> {
    let name = &name;
    let path = &path;
    retried(observer, || async move {
        let mut download = client.get(name).await?;
        let mut file = File::create(path).map_err(|e| Error::file("create", path, e))?;
        while let Some(piece) = download.next().await? {
            file.write_all(&piece).map_err(|e| Error::file("write", path, e))?;
        }
        Ok(())
    })
    .await
}

/// The files below a prefix. Empty if the prefix does not exist.
pub(super) async fn list(client: &Client, prefix: &str, observer: &dyn Observer) -> Result<Vec<api::FileInfo>, Error> {
    match retried(observer, || client.list(prefix)).await {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        listed => Ok(listed?.files),
    }
}

async fn retried<T, F>(observer: &dyn Observer, attempt: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut outage_began: Option<Instant> = None;
    let mut attempts = 0;
    let may_retry = |error: &Error| {
        if error.is_store_outage {
            if outage_began.is_none() {
                observer.note(&format!("waiting for the cluster's store, for up to an hour: {error}"));
            }
            return outage_began.get_or_insert_with(Instant::now).elapsed() < MAX_OUTAGE;
        }

        let has_failed_before = attempts > 0 || outage_began.is_some();
        attempts += 1;
        attempts < ATTEMPTS && is_temporary(error, has_failed_before)
    };

    let pauses = ConstantBuilder::new().with_delay(PAUSE).without_max_times();
    attempt.retry(pauses).when(may_retry).await
}

fn is_temporary(error: &Error, has_failed_before: bool) -> bool {
    match error.kind() {
        // Retry an unreachable cluster only after a first attempt has reached it. Otherwise report it at once.
        ErrorKind::Unreachable => has_failed_before,
        ErrorKind::Unknown | ErrorKind::Unavailable | ErrorKind::Damaged => true,
        _ => false,
    }
}
