//! Transfers a Python program's lists and results to and from the store. The client does not retry a transfer if its
//! master dies, so this module does. Retrying is safe, because each transfer replaces a whole file.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gristmill_proto::v1 as api;

use crate::client::{Client, Error, ErrorKind};

/// Maximum number of attempts at one transfer. With `PAUSE` between them, the attempts outlast a leader election.
const ATTEMPTS: u32 = 10;
const PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn put(client: &Client, folder: &str, path: &Path) -> Result<(), Error> {
    let name = &format!("{folder}/{}", path.file_name().unwrap_or_default().display());
    retried(|| async move {
        let file = File::open(path).map_err(|e| Error::file("read", path, e))?;
        let overwrite = true;
        client.upload(name, overwrite, Box::new(file), path).await.map(drop)
    })
    .await
}

pub(super) async fn get(client: &Client, name: String, path: PathBuf) -> Result<(), Error> {
    let name = &name;
    let path = &path;
    retried(|| async move {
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
pub(super) async fn list(client: &Client, prefix: &str) -> Result<Vec<api::FileInfo>, Error> {
    match retried(|| client.list(prefix)).await {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        listed => Ok(listed?.files),
    }
}

async fn retried<T, F: Future<Output = Result<T, Error>>>(attempt: impl Fn() -> F) -> Result<T, Error> {
    for n in 1..ATTEMPTS {
        match attempt().await {
            // Retry an unreachable cluster only after a first attempt has reached it. Otherwise report it at once.
            Err(e) if e.kind() == ErrorKind::Unreachable && n > 1 => {}
            Err(e) if matches!(e.kind(), ErrorKind::Unknown | ErrorKind::Unavailable | ErrorKind::Damaged) => {}
            done => return done,
        }
        tokio::time::sleep(PAUSE).await;
    }
    attempt().await
}
