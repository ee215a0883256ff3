//! Writes a job's output to a bucket, for jobs that run without a cluster. The job writes to a local temporary folder.
//! The files are then uploaded, and published in the same way as on a cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{fs, io};

use gristmill_cluster::node::with_retries;
use gristmill_cluster::publish::{self, Content, Decision, Obstacle, Source};
use gristmill_cluster::store::{Error, Kind, Name, Store};
use gristmill_engine::error;
use gristmill_engine::error::Message;
use gristmill_engine::mem::digest::Digest;
use gristmill_engine::output::PartSummary;
use gristmill_engine::output::commit::{Manifest, PartEntry, SUCCESS, part_name};
use gristmill_engine::output::table::{Append, Table};
use gristmill_engine::scratch::{Folder, Mapping, Scratch as _, TempFolder, map_file};
use gristmill_raft::tokio::TokioRuntime;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::inputs::split_bucket;
use super::outage::retry_through_outage;
use super::read_ahead::{io_error, stopped, unless_stopped};
use super::{Location, Shared};

/// Placeholder for the cluster's id in the names of temporary objects, because there is no cluster.
const CLUSTER: &str = "run";
/// Maximum number of parts that are uploaded at the same time.
const MAX_CONCURRENT: usize = 16;
/// Files other than parts are memory-mapped if they have at least this many bytes. Smaller ones are read, because the
/// number of mappings is limited.
const MIN_MAPPED_BYTES: u64 = 1 << 20;

/// The output of one job in a bucket. Dropping it deletes the job's temporary objects, but no published output.
pub struct Output<S: Store = Shared> {
    store: Arc<S>,
    url: String,
    /// Name of the output in `store`, whose root is the output's parent folder.
    name: Name,
    overwrite: bool,
    /// The job's id: 128 random bits, so that no other job uses the same temporary objects.
    job: String,
    folder: TempFolder,
    runtime: Handle,
}

impl Output {
    /// Opens the bucket, and fails early if the job would not be able to publish its output. Creates the job's
    /// temporary folder in `scratch`.
    ///
    /// # Errors
    /// The output exists, or the bucket cannot be written.
    pub fn begin(url: &str, overwrite: bool, scratch: &Path, runtime: &Handle) -> Result<Self, error::Error> {
        let (location, name) = split_url(url).map_err(|e| error::Error::Usage(format!("output {url}: {e}")))?;
        let store = runtime.block_on(Shared::open(&location)).map_err(|e| unwritable(url, e))?;
        Self::begin_in(store, url, name, overwrite, scratch, runtime)
    }

    /// Reads the table that a job will append to; `None` if the table does not exist yet.
    ///
    /// # Errors
    /// The URL names something other than a table, or the bucket cannot be read.
    pub fn table(url: &str, runtime: &Handle) -> Result<Option<Table>, error::Error> {
        let (location, name) = split_url(url).map_err(|e| error::Error::Usage(format!("output {url}: {e}")))?;
        let store = runtime.block_on(Shared::open(&location)).map_err(|e| unwritable(url, e))?;
        let table = with_retries::<TokioRuntime, _, _>(|| publish::table(&store, &name));
        runtime.block_on(table).map_err(|e| append_error(url, e))
    }
}

/// Splits an output's URL into its parent folder and its name. The job keeps its temporary objects in the parent
/// folder.
fn split_url(url: &str) -> Result<(Location, Name), Error> {
    let (bucket, name) = split_bucket(url)?;
    let name = name.trim_end_matches('/');
    if name.is_empty() {
        return Err(Error::new(Kind::Denied, format!("name a folder in the bucket, as in {bucket}/out")));
    }

    let (parent, name) = name.rsplit_once('/').unwrap_or(("", name));
    let location = format!("{bucket}/{parent}").parse().map_err(|e: String| Error::new(Kind::Denied, e))?;
    Ok((location, Name::new(name)?))
}

fn unwritable(url: &str, e: Error) -> error::Error {
    error::Error::Write { action: "write to", path: url.into(), source: io_error(e) }
}

fn append_error(url: &str, e: Error) -> error::Error {
    if e.kind == Kind::Changed { error::Error::Table { table: url.into(), why: e.text } } else { unwritable(url, e) }
}

impl<S: Store> Output<S> {
    fn begin_in(
        store: S,
        url: &str,
        name: Name,
        overwrite: bool,
        scratch: &Path,
        runtime: &Handle,
    ) -> Result<Self, error::Error> {
        let folder = TempFolder::new(scratch, "output").map_err(|source| error::Error::Write {
            action: "create a folder in",
            path: scratch.into(),
            source,
        })?;
        let job = format!("{:032x}", rand::random::<u128>());
        let store = Arc::new(store);
        let output = Self { store, url: url.into(), name, overwrite, job, folder, runtime: runtime.clone() };
        runtime.block_on(output.check())?;

        // Write an object now, so that missing permissions are reported before the job runs, not after.
        runtime.block_on(output.claim()).map_err(|e| unwritable(url, e))?;
        Ok(output)
    }

    async fn check(&self) -> Result<(), error::Error> {
        let found = with_retries::<TokioRuntime, _, _>(|| publish::obstacle(&*self.store, &self.name, self.overwrite));
        match found.await.map_err(|e| unwritable(&self.url, e))? {
            None => Ok(()),
            Some(Obstacle::Exists | Obstacle::Unfinished) => Err(error::Error::OutputExists(PathBuf::from(&self.url))),
            Some(Obstacle::Foreign) => Err(error::Error::NotAnOutput(PathBuf::from(&self.url))),
            Some(other) => {
                let (why, advice) = other.explained();
                Err(error::Error::Setting(Message::from(format!("output {} ", self.url)) + why + "; " + advice))
            }
        }
    }

    async fn claim(&self) -> Result<(), Error> {
        let name = publish::home(CLUSTER, &self.job)?.join("begun")?;
        let put_empty = || self.store.put(&name, Arc::new(Vec::<u8>::new()));
        let result = with_retries::<TokioRuntime, _, _>(put_empty).await;
        ignore_already_exists(result)
    }

    /// The folder that the job writes its output to. It does not exist yet.
    pub fn folder(&self) -> PathBuf {
        self.folder.path().join("out")
    }

    /// Whether publishing would replace an output that has records.
    ///
    /// # Errors
    /// The bucket cannot be read.
    pub fn replaces_rows(&self) -> Result<bool, error::Error> {
        let asked = with_retries::<TokioRuntime, _, _>(|| publish::replaces_rows(&*self.store, &self.name, &self.job));
        let has_rows = self.runtime.block_on(asked).map_err(|e| unwritable(&self.url, e))?;
        Ok(self.overwrite && has_rows)
    }

    /// Publishes the output that the job has written. Retries temporary errors of the bucket for up to an hour. `stop`
    /// interrupts the upload and the pauses between retries, but not the steps that make the output visible.
    ///
    /// # Errors
    /// The output was created by someone else while the job ran, or the bucket cannot be written.
    pub fn publish(&self, stop: &AtomicBool) -> Result<(), error::Error> {
        let failed = |e| unwritable(&self.url, e);
        let decision = self.upload_unless_stopped(stop)?;
        let calls = AtomicUsize::new(0);
        let publish = || async {
            let call = calls.fetch_add(1, Ordering::Relaxed).to_string();
            publish::publish(&*self.store, &decision, &call).await
        };
        self.runtime.block_on(retry_through_outage(stop, publish)).map_err(|e| match e.kind {
            Kind::AlreadyExists => error::Error::OutputExists(PathBuf::from(&self.url)),
            // Do not delete the published parts. `_SUCCESS` may have been written despite the error, and parts with
            // these names may belong to another job.
            kind => failed(Error::new(kind, format!("{e}; run the job again with --overwrite"))),
        })
    }

    /// Like [`Output::publish`], but appends the output to its table, whose manifest records it under the unique id
    /// `job`. The output must have been opened with `overwrite`.
    ///
    /// # Errors
    /// The table refuses the output, or the bucket cannot be written.
    pub fn append(&self, append: &Append, job: &str, stop: &AtomicBool) -> Result<(), error::Error> {
        let mut decision = self.upload_unless_stopped(stop)?;
        decision.manifest.job = Some(job.into());
        let add = || publish::append(&*self.store, &decision, append, |_| {});
        self.runtime.block_on(retry_through_outage(stop, add)).map_err(|e| match e.kind {
            Kind::Changed => append_error(&self.url, e),
            kind => {
                let text = format!("{e}; the job's rows were added only if {SUCCESS} lists the job {job}");
                unwritable(&self.url, Error::new(kind, text))
            }
        })
    }

    fn upload_unless_stopped(&self, stop: &AtomicBool) -> Result<Decision, error::Error> {
        let uploaded = self.runtime.block_on(unless_stopped(stop, self.upload()));
        uploaded.unwrap_or_else(|| Err(stopped())).map_err(|e| unwritable(&self.url, e))
    }

    /// Uploads all parts as temporary objects. Returns what `publish` needs to make them visible.
    async fn upload(&self) -> Result<Decision, Error> {
        let unreadable =
            |e| Error::new(Kind::Scratch, format!("cannot read the output in {}: {e}", self.folder().display()));
        let mut manifest = Manifest::read(&self.folder()).map_err(unreadable)?;
        manifest.job = Some(self.job.clone());
        let files = other_files(&self.folder(), &manifest).map_err(unreadable)?;
        if manifest.parts.is_empty() {
            // A script job may write no parts, but publishing needs at least one, so add an empty part.
            let part = PartEntry { name: part_name(0, None), summary: PartSummary::default() };
            fs::write(self.folder().join(&part.name), "").map_err(unreadable)?;
            manifest.parts.push(part);
        }

        let mut parts = Vec::new();
        let mut uploading = JoinSet::new();
        for (number, part) in manifest.parts.iter().enumerate() {
            let bytes = map_file(&self.folder().join(&part.name)).map_err(unreadable)?;
            let attempt = "0";
            let key = publish::attempt_key(CLUSTER, &self.job, number as u32, attempt)?;
            let len = bytes.bytes().len() as u64;
            let digest = Digest::of(bytes.bytes());
            parts.push(Source { key: key.clone(), len, digest });
            if uploading.len() == MAX_CONCURRENT {
                wait_for_upload(&mut uploading).await?;
            }
            uploading.spawn(put(self.store.clone(), key, bytes));
        }

        while !uploading.is_empty() {
            wait_for_upload(&mut uploading).await?;
        }

        let cluster = CLUSTER.into();
        let job = self.job.clone();
        let output = self.name.clone();
        Ok(Decision { cluster, job, output, overwrite: self.overwrite, parts, files, copies: Vec::new(), manifest })
    }
}

impl<S: Store> Drop for Output<S> {
    fn drop(&mut self) {
        // Ignore errors: objects left below `.gristmill/run/` are not part of the output (see `docs/guides/stores.md`).
        let _ = self.runtime.block_on(publish::clear(&*self.store, CLUSTER, &self.job));
    }
}

/// Waits until one of the uploads ends.
async fn wait_for_upload(uploading: &mut JoinSet<Result<(), Error>>) -> Result<(), Error> {
    match uploading.join_next().await {
        Some(Err(e)) => Err(Error::new(Kind::Retryable, format!("an upload was aborted: {e}"))),
        Some(Ok(result)) => result,
        None => Ok(()),
    }
}

async fn put<S: Store>(store: Arc<S>, name: Name, bytes: Arc<dyn Mapping>) -> Result<(), Error> {
    // No stop flag is needed: the caller cancels the upload by dropping this future.
    let never_stop = AtomicBool::new(false);
    let result = retry_through_outage(&never_stop, || store.put(&name, bytes.clone())).await;
    ignore_already_exists(result)
}

/// Treats "already exists" as success. The object has no other writer, so an earlier attempt must have succeeded.
fn ignore_already_exists(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(e) if e.kind == Kind::AlreadyExists => Ok(()),
        result => result,
    }
}

/// The files of an output that are neither parts nor its manifest, with their paths in the output.
fn other_files(output: &Path, manifest: &Manifest) -> io::Result<Vec<(String, Content)>> {
    let mut files = Vec::new();
    for (name, len) in Folder::new(output).list("")? {
        if name != SUCCESS && !manifest.parts.iter().any(|part| part.name == name) {
            let path = output.join(&name);
            let content = if len >= MIN_MAPPED_BYTES { Content(map_file(&path)?) } else { fs::read(path)?.into() };
            files.push((name, content));
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use gristmill_cluster::store::{Memory, Publish, list_all};

    use tempfile::TempDir;

    use super::*;

    static NEVER: AtomicBool = AtomicBool::new(false);

    struct World {
        store: Memory,
        scratch: TempDir,
        runtime: tokio::runtime::Runtime,
    }

    impl World {
        fn new() -> Self {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
            Self { store: Memory::new(Publish::Copy), scratch: tempfile::tempdir().unwrap(), runtime }
        }

        fn begin(&self, overwrite: bool) -> Result<Output<Memory>, error::Error> {
            let name = Name::new("out").unwrap();
            Output::begin_in(
                self.store.clone(),
                "s3://b/out",
                name,
                overwrite,
                self.scratch.path(),
                self.runtime.handle(),
            )
        }

        /// Names of all objects.
        fn names(&self) -> Vec<String> {
            let all = self.runtime.block_on(list_all(&self.store, "")).unwrap();
            all.into_iter().map(|(name, _)| name.into()).collect()
        }

        fn put(&self, name: &str) {
            self.runtime.block_on(self.store.put(&Name::new(name).unwrap(), Arc::new(b"x".to_vec()))).unwrap();
        }
    }

    /// Writes an output as a job does: `parts` parts, the manifest and one other file.
    fn write(folder: &Path, parts: usize) {
        fs::create_dir_all(folder.join("_bad")).unwrap();
        let part = |n| PartEntry { name: part_name(n, None), summary: PartSummary::default() };
        let manifest = Manifest::new("test", (0..parts).map(part).collect(), BTreeMap::new(), 0);
        manifest.parts.iter().for_each(|part| fs::write(folder.join(&part.name), &part.name).unwrap());
        fs::write(folder.join("_bad/records.jsonl"), "{}").unwrap();
        fs::write(folder.join(SUCCESS), manifest.to_bytes().unwrap()).unwrap();
    }

    #[test]
    fn an_output_is_published_and_leaves_nothing_else() {
        let world = World::new();
        let output = world.begin(false).unwrap();
        write(&output.folder(), 6);
        fs::write(output.folder().join("index"), vec![7; MIN_MAPPED_BYTES as usize]).unwrap();
        output.publish(&NEVER).unwrap();
        drop(output);
        let parts = (0..6).map(|n| format!("out/part-{n:05}"));
        let files = ["out/_SUCCESS", "out/_bad/records.jsonl", "out/index"].map(String::from);
        let want: Vec<_> = files.into_iter().chain(parts).collect();
        assert_eq!(world.names(), want);
        assert_eq!(fs::read_dir(world.scratch.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_job_that_does_not_publish_leaves_nothing() {
        let world = World::new();
        let output = world.begin(false).unwrap();
        assert_eq!(world.names().len(), 1, "the job has found out that it may write");
        write(&output.folder(), 1);
        assert!(output.publish(&AtomicBool::new(true)).is_err());
        drop(output);
        assert!(world.names().is_empty());
    }

    #[test]
    fn an_existing_output_is_replaced_only_on_request() {
        let world = World::new();
        for parts in [2, 0] {
            let output = world.begin(parts == 0).unwrap();
            write(&output.folder(), parts);
            output.publish(&NEVER).unwrap();
        }
        let names = world.names();
        assert!(names.len() == 3 && names[2].starts_with("out/part-00000-"), "{names:?}");
        assert!(matches!(world.begin(false), Err(error::Error::OutputExists(_))));
        let world = World::new();
        world.put("out/notes.txt");
        world.put("out-2/_SUCCESS");
        assert!(matches!(world.begin(true), Err(error::Error::NotAnOutput(_))));
        assert_eq!(world.names(), ["out-2/_SUCCESS", "out/notes.txt"]);
    }

    #[test]
    fn an_output_needs_a_name_below_its_bucket() {
        for (url, above) in [("s3://b/out/", "s3://b"), ("gs://b/a/c/out", "gs://b/a/c")] {
            let (location, name) = split_url(url).unwrap();
            assert_eq!((location.to_string().as_str(), name.as_str()), (above, "out"));
        }
        assert!(split_url("s3://b/").unwrap_err().text.contains("as in s3://b/out"));
    }
}
