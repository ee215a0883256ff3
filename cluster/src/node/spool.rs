//! Scratch files that async code writes piece by piece. Each write runs outside the runtime's tasks, which must not
//! block.

use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;

use super::env::{Env, Note};
use gristmill_engine::scratch::{self, Mapping};

/// A file that is being written.
pub(crate) struct Spool {
    name: String,
    /// Moved out while a write is in progress. Stays `None` if the caller was cancelled during a write.
    writer: Option<Box<dyn Write + Send>>,
    len: u64,
}

/// Guard that removes a newly created file if the caller was cancelled while the file was being created. The caller's
/// own cleanup cannot be relied on, because it may have run before the file existed.
struct Unclaimed {
    scratch: Arc<dyn scratch::Scratch>,
    file: Option<String>,
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        // A file that cannot be removed now is deleted at the node's next start.
        if let Some(file) = &self.file {
            drop(self.scratch.remove(file));
        }
    }
}

impl Spool {
    pub(crate) async fn create<E: Env>(env: &E, name: String) -> Result<Self, scratch::Error> {
        let scratch = env.scratch().clone();
        let file = name.clone();
        let created = env.blocking(move || {
            let writer = scratch.create(&file)?;
            Ok((writer, Unclaimed { scratch, file: Some(file) }))
        });
        let (writer, mut unclaimed) = created.await.unwrap_or_else(|| Err(interrupted("create", env, &name)))?;
        unclaimed.file = None;
        Ok(Self { name, writer: Some(writer), len: 0 })
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) async fn write<E: Env>(&mut self, env: &E, bytes: Bytes) -> Result<(), scratch::Error> {
        let Some(mut writer) = self.writer.take() else { return Err(interrupted("write", env, &self.name)) };
        self.len += bytes.len() as u64;
        let written = env.blocking(move || writer.write_all(&bytes).map(|()| writer)).await;
        let failed = scratch::Error::at("write", env.scratch().place(&self.name));
        let written = written.unwrap_or_else(|| Err(panicked()));
        self.writer = Some(written.map_err(failed)?);
        Ok(())
    }

    /// Flushes the file and maps it.
    pub(crate) async fn map<E: Env>(self, env: &E) -> Result<Arc<dyn Mapping>, scratch::Error> {
        let Some(mut writer) = self.writer else { return Err(interrupted("write", env, &self.name)) };
        let scratch = env.scratch().clone();
        let file = self.name.clone();
        let mapped = env.blocking(move || {
            writer.flush().map_err(scratch::Error::at("write", scratch.place(&file)))?;
            drop(writer);
            scratch.map(&file)
        });
        mapped.await.unwrap_or_else(|| Err(interrupted("map", env, &self.name)))
    }
}

pub(crate) async fn write<E: Env>(env: &E, name: String, bytes: Vec<u8>) -> Result<(), scratch::Error> {
    let mut spool = Spool::create(env, name).await?;
    spool.write(env, bytes.into()).await?;
    spool.map(env).await.map(drop)
}

pub(crate) async fn map<E: Env>(env: &E, name: String) -> Result<Arc<dyn Mapping>, scratch::Error> {
    let scratch = env.scratch().clone();
    let file = name.clone();
    env.blocking(move || scratch.map(&file)).await.unwrap_or_else(|| Err(interrupted("map", env, &name)))
}

/// Removes all files whose names start with `prefix`.
pub(crate) async fn remove<E: Env>(env: &E, prefix: String) -> Result<(), scratch::Error> {
    let scratch = env.scratch().clone();
    let below = prefix.clone();
    let removed = env.blocking(move || {
        for (name, _) in scratch.list(&below)? {
            scratch.remove(&name)?;
        }
        Ok(())
    });
    removed.await.unwrap_or_else(|| Err(interrupted("remove", env, &prefix)))
}

/// Like `remove`, for files that nothing needs any more. A failure is only reported to operators.
pub(crate) async fn discard<E: Env>(env: &E, prefix: String) {
    if let Err(e) = remove(env, prefix).await {
        env.note(Note::Trouble { what: e.to_string() });
    }
}

fn panicked() -> io::Error {
    io::Error::other("an operation on the file was cancelled or panicked")
}

fn interrupted<E: Env>(action: &'static str, env: &E, name: &str) -> scratch::Error {
    let with_context = scratch::Error::at(action, env.scratch().place(name));
    with_context(panicked())
}
