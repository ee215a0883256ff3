//! Caches apps and their files on a worker. An app is instantiated once per job and shared by the job's tasks. A file
//! is fetched once and shared by all jobs. In the store, each file is named after its SHA-256, and downloads are
//! verified against that name.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use gristmill_engine::knob;
use gristmill_proto::internal::v1::Failure;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::v1::{AppFile, JobSpec};
use sha2::{Digest as _, Sha256};

use super::attempt::{failure, panicked, scratch_failure, store_failure};
use super::paths;
use crate::control::commit;
use crate::control::limits::{ACCIDENTS_LEVEL, LEVEL};
use crate::node::env::Env;
use crate::node::secrets::Mask;
use crate::node::{objects, spool};
use crate::store::{Error, Kind};
use gristmill_engine::job::Job;
use gristmill_engine::registry;
use gristmill_engine::steps::Pass;
use gristmill_engine::sync::lock;

/// Total size of cached app files above which unused files are deleted, in bytes.
const MAX_BYTES: u64 = 4 << 30;

type Digest = [u8; 32];

/// The apps of a worker's jobs, and the files that these apps need.
pub(super) struct AppCache<E: Env> {
    env: E,
    apps: Mutex<Apps>,
    files: Arc<Mutex<Files>>,
    /// Held while an app file is fetched, so that attempts that need the same file fetch it once.
    fetching: futures_util::lock::Mutex<()>,
    /// The cluster's feature level, as of the latest assignment.
    level: Mutex<u32>,
}

/// Apps by job number, with the files that they need.
type Apps = BTreeMap<u64, (App, FilesInUse)>;
/// A job's app, and the mask of its secrets.
type App = (Arc<dyn Job>, Mask);

/// App files that this worker has fetched completely.
#[derive(Default)]
struct Files {
    /// The size of each file in bytes, and the value of `requests` when the file was last requested.
    fetched: BTreeMap<Digest, (u64, u64)>,
    /// Counts lookups of files, to order the files for eviction.
    requests: u64,
    /// Number of apps that need each file, including apps that are being created.
    needed: BTreeMap<Digest, usize>,
}

impl Files {
    /// Whether a file is on this worker. Marks it as recently used.
    fn touch(&mut self, digest: &Digest) -> bool {
        self.requests += 1;
        let Some((_, last_request)) = self.fetched.get_mut(digest) else { return false };
        *last_request = self.requests;
        true
    }

    fn add(&mut self, digest: Digest, bytes: u64) {
        self.fetched.insert(digest, (bytes, self.requests));
    }

    /// Forgets files that no app needs, least recently used first, until at most `max_bytes` are left. Returns the
    /// digests of the forgotten files.
    fn shrink(&mut self, max_bytes: u64) -> Vec<Digest> {
        let mut bytes: u64 = self.fetched.values().map(|(bytes, _)| bytes).sum();
        let mut idle = Vec::new();
        for (digest, (len, last_request)) in &self.fetched {
            if !self.needed.contains_key(digest) {
                idle.push((*last_request, *digest, *len));
            }
        }
        idle.sort_unstable();

        let mut evicted = Vec::new();

        for (_, digest, len) in idle {
            if bytes <= max_bytes {
                break;
            }
            bytes -= len;
            self.fetched.remove(&digest);
            evicted.push(digest);
        }
        evicted
    }
}

/// Guard that protects an app's files from eviction until it is dropped.
struct FilesInUse {
    files: Arc<Mutex<Files>>,
    digests: Vec<Digest>,
}

impl FilesInUse {
    fn new(files: &Arc<Mutex<Files>>, digests: Vec<Digest>) -> Self {
        let mut locked = lock(files);
        for digest in &digests {
            *locked.needed.entry(*digest).or_default() += 1;
        }
        Self { files: files.clone(), digests }
    }
}

impl Drop for FilesInUse {
    fn drop(&mut self) {
        let mut locked = lock(&self.files);
        for digest in &self.digests {
            if let Entry::Occupied(mut count) = locked.needed.entry(*digest) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }
}

impl<E: Env> AppCache<E> {
    pub(super) fn new(env: E) -> Self {
        let fetching = futures_util::lock::Mutex::default();
        Self { env, apps: Mutex::default(), files: Arc::default(), fetching, level: Mutex::new(LEVEL) }
    }

    pub(super) fn set_level(&self, level: u32) {
        *lock(&self.level) = level;
    }

    /// The app of a job. The first call creates it, and caches it if `is_current` still returns `true` afterwards.
    pub(super) async fn get(
        &self,
        job: u64,
        spec: &JobSpec,
        user: &str,
        is_current: impl Fn() -> bool,
    ) -> Result<App, Failure> {
        if let Some((app, _)) = lock(&self.apps).get(&job) {
            return Ok(app.clone());
        }

        let mut app = spec.app.clone().unwrap_or_default();
        let secrets = spec.secrets.clone();
        let digest = |file: &AppFile| {
            Digest::try_from(&file.digest[..])
                .map_err(|_| failure(Cause::App, format!("the app's file {} has no valid digest", file.path)))
        };
        let digests = app.files.iter().map(digest).collect::<Result<Vec<_>, _>>()?;
        let needed = FilesInUse::new(&self.files, digests.clone());
        let mut copies = BTreeMap::new();
        for (file, digest) in app.files.iter().zip(digests) {
            copies.insert(file.path.clone(), self.file(&file.path, digest).await?);
        }

        // A master of an earlier release would refuse an output with origins.
        let is_tracing_pass = app.arguments.first().is_some_and(|flag| Pass::is_tracing_flag(flag));
        let traces_inputs = *lock(&self.level) >= ACCIDENTS_LEVEL && (is_tracing_pass || !spec.only_new.is_empty());

        let env = self.env.clone();
        if let Some(flag) = env.apps().user_flag(&app.name, user) {
            app.arguments.insert(0, flag);
        }
        let creating = self.env.blocking(move || {
            let (flags, mask) = env.apps().secret_flags(&secrets)?;
            app.arguments.splice(..0, flags);
            let job = env.apps().job(&app.name, &app.arguments, registry::Files::Copies(&copies));
            let mut job = job.map_err(|e| mask.cut_text(&e))?;
            if traces_inputs {
                job.trace_inputs();
            }
            Ok::<App, String>((job.into(), mask))
        });

        let created: App = creating.await.ok_or_else(panicked)?.map_err(|e| failure(Cause::App, e))?;
        // Do not cache the app if the job was dropped meanwhile, because nothing would remove it.
        if !is_current() {
            return Ok(created);
        }

        // Another attempt may have created the app first. All attempts of a job must share the same app.
        let mut apps = lock(&self.apps);
        let (shared, _) = apps.entry(job).or_insert((created, needed));
        Ok(shared.clone())
    }

    pub(super) fn len(&self) -> usize {
        lock(&self.apps).len()
    }

    /// Forgets the apps of dropped jobs. The apps are freed in the background, because that also deletes the files that
    /// their user code left behind, which may take a while.
    pub(super) fn forget(&self, is_dropped: impl Fn(u64) -> bool) {
        let mut apps = lock(&self.apps);
        let useless: Apps = apps.extract_if(.., |job, _| is_dropped(*job)).collect();
        drop(apps);
        if !useless.is_empty() {
            drop(self.env.blocking(move || drop(useless)));
        }
    }

    /// Deletes all app files.
    pub(super) async fn delete_files(&self) {
        let _fetching = self.fetching.lock().await;
        lock(&self.files).fetched.clear();
        spool::discard(&self.env, paths::APPS.to_string()).await;
    }

    /// Path of an app's file on this machine. Fetches the file if it is missing.
    async fn file(&self, path: &str, digest: Digest) -> Result<PathBuf, Failure> {
        let stored = commit::app_file(&digest);
        let name = format!("{}{}", paths::APPS, hex::encode(digest));
        let is_cached = lock(&self.files).touch(&digest);
        if is_cached {
            return Ok(self.env.scratch().place(&name));
        }

        let _fetching = self.fetching.lock().await;
        let was_fetched_meanwhile = lock(&self.files).touch(&digest);
        if !was_fetched_meanwhile {
            let bytes = objects::whole(&self.env, &stored).await.map_err(|e| match e.kind {
                Kind::NotFound => {
                    let message = format!("the app's file {path} is no longer in the store; submit the job again");
                    failure(Cause::App, message)
                }
                _ => store_failure(e),
            })?;
            let checked = self.env.blocking(move || (Digest::from(Sha256::digest(&bytes)), bytes)).await;
            let (found, bytes) = checked.ok_or_else(panicked)?;
            if found != digest {
                return Err(store_failure(Error::new(
                    Kind::Corrupt,
                    format!("{stored} is damaged: its SHA-256 does not match its name"),
                )));
            }

            let len = bytes.len() as u64;
            spool::write(&self.env, name.clone(), bytes).await.map_err(scratch_failure)?;
            let evicted = {
                let mut files = lock(&self.files);
                files.add(digest, len);
                files.shrink(knob!(MAX_BYTES, 0, 4))
            };
            for digest in evicted {
                spool::discard(&self.env, format!("{}{}", paths::APPS, hex::encode(digest))).await;
            }
        }
        Ok(self.env.scratch().place(&name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unneeded_files_are_deleted_least_recently_used_first() {
        let files = Arc::new(Mutex::new(Files::default()));
        for n in 0..5 {
            assert!(!lock(&files).touch(&[n; 32]));
            lock(&files).add([n; 32], 100);
        }
        assert!(lock(&files).touch(&[0; 32]));
        let needed = [FilesInUse::new(&files, vec![[1; 32]]), FilesInUse::new(&files, vec![[1; 32], [2; 32]])];
        assert_eq!(lock(&files).shrink(300), [[3; 32], [4; 32]]);
        drop(needed);
        assert_eq!(lock(&files).shrink(100), [[1; 32], [2; 32]]);
        assert!(lock(&files).touch(&[0; 32]) && !lock(&files).touch(&[1; 32]));
        assert_eq!(lock(&files).shrink(100), <[Digest; 0]>::default());
    }
}
