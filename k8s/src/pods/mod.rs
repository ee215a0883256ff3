//! Implements the `cluster` crate's `Pods` trait on Kubernetes: reads pools from a folder ([`crate::pool`]), creates
//! and deletes their pods, and reports the pods' state from a watch.
//!
//! This module makes no scaling decisions, and retries only its watch. Two masters cannot create duplicate pods: a
//! seat's pod has a fixed name, is created only while this node is the leader, and is labelled with the leader's term.
//! `call` sends one API request, `owner` finds the pods' owner, `folder` reads the pool files, and `watch` tracks the
//! pods.

mod call;
mod folder;
mod owner;
mod watch;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use gristmill_cluster::node::pods::{Event, Pod, Pods, Pool, Reason, Refusal, Seat};
use k8s_openapi::api::core::v1::{ObjectReference, Pod as Object};
use kube::api::{DeleteParams, GetParams, LogParams, PostParams, Preconditions};
use kube::core::Request;
use kube::{Api, Client};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use self::call::{TIMEOUT, ask};
use self::folder::Folder;
use self::owner::Owner;
use self::watch::PodCache;
use crate::events::EventPublisher;
use crate::json::Parsed;
use crate::pod;
use crate::reason::reason;

/// Maximum number of lines that are fetched from the end of a pod's log.
const MAX_LOG_LINES: i64 = 64;
/// Maximum number of bytes that are fetched from the end of a pod's log. The limit is generous because the server
/// enforces it by dropping the newest lines, which matter most (*Pod log*, `limitBytes` and `tailLines`).
const MAX_LOG_BYTES: i64 = 1 << 20;
/// Timeout for fetching a log.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of bytes in a label's value.
const MAX_LABEL_BYTES: usize = 63;

/// Settings of a [`Launcher`].
#[derive(Debug, Clone)]
pub struct Options {
    /// Namespace of the pods, the same as the masters'.
    pub namespace: String,
    /// Prefix of pod names, a DNS label.
    pub prefix: String,
    /// Folder with one file for each pool.
    pub folder: PathBuf,
    /// Kind and name of the object that owns the pods, in the same namespace.
    pub owner: Option<(String, String)>,
    /// Name of the pod that this node runs in, if any. It is used to find the owner's UID and as the source of events.
    pub pod: Option<String>,
}

/// Why a [`Launcher`] cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The prefix is not valid at the start of a pod's name.
    #[error(
        "{0:?} is not a valid prefix of pod names: use 1 to 63 lower-case letters, digits and '-', with a letter first"
    )]
    Prefix(String),
    /// Objects of this kind are not supported as owners of pods.
    #[error("a {kind} cannot own pods; the owner must be one of these kinds: {kinds}")]
    Owner {
        /// The kind that was given.
        kind: String,
        /// The supported kinds.
        kinds: String,
    },
    /// There is no tokio runtime to run the watch in.
    #[error("watching pods needs a tokio runtime")]
    Runtime,
}

/// Creates, deletes and watches worker pods.
#[derive(Debug)]
pub struct Launcher {
    shared: Arc<Shared>,
    prefix: String,
    owner: Option<Owner>,
    publisher: EventPublisher,
    runtime: Handle,
    leading: Mutex<Option<Leading>>,
}

/// State shared by the [`Launcher`] and the task that watches pods.
struct Shared {
    client: Client,
    namespace: String,
    folder: Folder,
    /// Wakes the master's loop that manages pools, which is the only waiter. If the loop is busy, it gets the
    /// notification when it next waits.
    changed: Notify,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared")
            .field("namespace", &self.namespace)
            .field("folder", &self.folder)
            .finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Leading {
    cluster: u64,
    term: u64,
    cache: Arc<PodCache>,
    task: AbortHandle,
}

impl Drop for Leading {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Launcher {
    /// Creates a launcher that does nothing until `lead` is called. Reads the folder once. An invalid pool file is not
    /// an error here, because the node can run without pools; `pools` reports it instead.
    ///
    /// # Errors
    /// The prefix or the owner is invalid, or there is no runtime.
    pub fn new(client: Client, options: Options) -> Result<Arc<Self>, Error> {
        let Options { namespace, prefix, folder, owner, pod } = options;
        if !is_valid_prefix(&prefix) {
            return Err(Error::Prefix(prefix));
        }

        let owner = match owner {
            Some((kind, name)) => {
                let owner = Owner::new(&kind, name, namespace.clone(), pod.clone());
                Some(owner.map_err(|kinds| Error::Owner { kind, kinds })?)
            }
            None => None,
        };

        let runtime = Handle::try_current().map_err(|_| Error::Runtime)?;
        let publisher = EventPublisher::new(client.clone(), pod.as_deref());
        let shared = Shared { client, namespace, folder: Folder::new(folder), changed: Notify::new() };
        Ok(Arc::new(Self { shared: Arc::new(shared), prefix, owner, publisher, runtime, leading: Mutex::default() }))
    }

    fn leading(&self) -> MutexGuard<'_, Option<Leading>> {
        self.leading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cluster's id if this node is the leader in `term`, and an error otherwise.
    fn check_leading(&self, term: u64) -> Result<u64, Refusal> {
        if let Some(leading) = self.leading().as_ref()
            && leading.term == term
        {
            return Ok(leading.cluster);
        }

        let text = format!("this node is not the leader in term {term}");
        Err(Refusal::Later(reason("NotLeading", &text), None))
    }

    async fn make(&self, seat: &Seat, term: u64) -> Result<(), Refusal> {
        self.check_leading(term)?;
        let Some(file) = self.shared.folder.file(seat) else {
            let text = format!("the file of pool {} was changed or removed", seat.pool);
            return Err(Refusal::Later(reason("PoolChanged", &text), None));
        };
        let owner = match &self.owner {
            Some(owner) => Some(owner.reference(&self.shared.client).await?),
            None => None,
        };

        // Check the term again, because looking up the owner may have taken a long time.
        let cluster = self.check_leading(term)?;
        let inputs = pod::PodInputs {
            prefix: &self.prefix,
            cluster,
            term,
            owner: owner.as_ref(),
            template: &file.template,
            capabilities: &file.pool.capabilities,
        };

        let invalid = |text: String| Refusal::Never(reason("Invalid", &text));
        let object = pod::build(inputs, seat).map_err(invalid)?;
        let body = serde_json::to_vec(&object).map_err(|e| invalid(e.to_string()))?;
        let params = PostParams { field_manager: Some("gristmill".into()), ..Default::default() };
        let request = self.shared.pods().create(&params, body);
        match ask(&self.shared.client, request, TIMEOUT).await {
            Ok(response) => {
                // Cache the new pod. Ignore a response that cannot be parsed, because the watch also reports the pod.
                if let Ok(Parsed(created)) = serde_json::from_slice(&response) {
                    self.cache_created(&created);
                }
                Ok(())
            }
            Err(failure) if failure.is_already_exists() => self.adopt_existing(&object, cluster, seat).await,
            Err(failure) => Err(failure.into()),
        }
    }

    fn cache_created(&self, object: &Object) {
        if let Some(leading) = self.leading().as_ref() {
            leading.cache.add_created(object);
        }
    }

    /// Handles a name conflict when creating a pod: succeeds if the existing pod belongs to this cluster and seat.
    async fn adopt_existing(&self, wanted: &Object, cluster: u64, seat: &Seat) -> Result<(), Refusal> {
        let name = wanted.metadata.name.as_deref().unwrap_or_default();
        let request = self.shared.pods().get(name, &GetParams::default());
        let body = match ask(&self.shared.client, request, TIMEOUT).await {
            Ok(body) => body,
            Err(failure) if failure.is_not_found() => {
                let text = format!("pod {name} existed, but was deleted meanwhile");
                return Err(Refusal::Later(reason("AlreadyExists", &text), None));
            }
            Err(failure) => return Err(failure.into()),
        };

        let unreadable =
            |e: serde_json::Error| Refusal::Later(reason("Unreachable", &format!("pod {name}: {e}")), None);
        let Parsed::<Object>(existing) = serde_json::from_slice(&body).map_err(unreadable)?;
        if pod::cluster(&existing) == Some(cluster) && pod::seat(&existing).as_ref() == Some(seat) {
            self.cache_created(&existing);
            return Ok(());
        }

        let owner_text = match pod::cluster(&existing) {
            Some(other) if other == cluster => "a pod of another pool".to_string(),
            Some(other) => format!("a pod of cluster {other:016x}"),
            None => "a pod that no Gristmill cluster created".to_string(),
        };
        let text =
            format!("the name {name} is taken by {owner_text}: delete that pod, or choose another --pool-prefix");
        Err(Refusal::Never(reason("AlreadyExists", &text)))
    }

    async fn delete(&self, name: &str, uid: &str) -> Result<(), Refusal> {
        let preconditions = Preconditions { uid: Some(uid.into()), resource_version: None };
        let params = DeleteParams { preconditions: Some(preconditions), ..Default::default() };
        let request = self.shared.pods().delete(name, &params);
        match ask(&self.shared.client, request, TIMEOUT).await {
            Ok(_) => Ok(()),
            // The pod is gone, or another pod has its name.
            Err(failure) if failure.is_not_found() || failure.is_conflict() => Ok(()),
            Err(failure) => Err(failure.into()),
        }
    }

    async fn last_output(&self, name: &str, uid: &str, bytes: u32) -> String {
        // Logs are fetched by name, so make sure that the name still belongs to this UID.
        let current_uid = self.leading().as_ref().and_then(|leading| leading.cache.uid(name));
        if current_uid.is_some_and(|current_uid| current_uid != uid) {
            return String::new();
        }

        let params = LogParams {
            container: Some(pod::CONTAINER.into()),
            tail_lines: Some(MAX_LOG_LINES),
            limit_bytes: Some(MAX_LOG_BYTES),
            ..Default::default()
        };
        let request = self.shared.pods().logs(name, &params);
        let output = ask(&self.shared.client, request, LOG_TIMEOUT).await.unwrap_or_default();
        last_of(&String::from_utf8_lossy(&output), bytes as usize)
    }

    async fn publish_event(&self, event: &Event) {
        let about = async {
            match (&event.pod, &self.owner) {
                (Some((name, uid)), _) => Some(self.shared.reference(name, uid)),
                (None, Some(owner)) => owner.object(&self.shared.client).await.ok(),
                (None, None) => None,
            }
        };
        self.publisher.publish(about, &event.reason, &event.text, event.warning).await;
    }
}

impl Shared {
    /// Request builder for the namespace's pods.
    fn pods(&self) -> Request {
        Request::new(format!("/api/v1/namespaces/{}/pods", self.namespace))
    }

    fn reference(&self, name: &str, uid: &str) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Pod".into()),
            name: Some(name.into()),
            namespace: Some(self.namespace.clone()),
            uid: Some(uid.into()),
            ..Default::default()
        }
    }
}

fn is_valid_prefix(prefix: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let has_valid_ends = prefix.starts_with(|c: char| c.is_ascii_lowercase()) && !prefix.ends_with('-');
    has_valid_ends && prefix.len() <= MAX_LABEL_BYTES && prefix.bytes().all(is_allowed)
}

/// Returns at most the last `bytes` bytes of a text. Drops a partial first line, unless it is the only line.
fn last_of(text: &str, bytes: usize) -> String {
    let text = text.trim_end();
    let start = text.ceil_char_boundary(text.len().saturating_sub(bytes));
    let (before, end) = text.split_at(start);
    let starts_mid_line = !before.is_empty() && !before.ends_with('\n');
    match end.split_once('\n') {
        Some((_, lines)) if starts_mid_line => lines.into(),
        _ => end.into(),
    }
}

/// Reads the folder again every few seconds.
async fn reread_folder(shared: &Arc<Shared>) {
    loop {
        let for_task = shared.clone();
        let has_changed = tokio::task::spawn_blocking(move || for_task.folder.read_again()).await;
        if let Ok(true) = has_changed {
            shared.changed.notify_one();
        }
        tokio::time::sleep(folder::READ_INTERVAL).await;
    }
}

impl Pods for Launcher {
    fn pools(&self) -> Result<Vec<Pool>, Reason> {
        self.shared.folder.pools()
    }

    fn trouble(&self) -> Option<Reason> {
        self.shared.folder.trouble()
    }

    fn pods(&self) -> Result<Vec<Pod>, Reason> {
        match self.leading().as_ref() {
            Some(leading) => leading.cache.pods(),
            None => Err(reason("NotLeading", "this node is not the leader, so it does not watch pods")),
        }
    }

    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.changed.notified())
    }

    fn lead(&self, cluster: u64, term: Option<u64>) {
        let mut leading = self.leading();
        let Some(term) = term else {
            *leading = None;
            self.shared.changed.notify_one();
            return;
        };
        if let Some(current) = leading.as_mut()
            && current.cluster == cluster
        {
            // The watch selects pods by cluster and not by term, so it keeps running.
            current.term = term;
            return;
        }

        let cache = Arc::new(PodCache::default());
        let shared = self.shared.clone();
        let watched = cache.clone();
        let task = self.runtime.spawn(async move {
            let api = Api::namespaced(shared.client.clone(), &shared.namespace);
            let watch = watch::watch(api, cluster, &watched, || shared.changed.notify_one());
            tokio::join!(watch, reread_folder(&shared));
        });
        *leading = Some(Leading { cluster, term, cache, task: task.abort_handle() });
    }

    fn make<'s>(&'s self, seat: &'s Seat, term: u64) -> BoxFuture<'s, Result<(), Refusal>> {
        Box::pin(self.make(seat, term))
    }

    fn delete<'s>(&'s self, name: &'s str, uid: &'s str) -> BoxFuture<'s, Result<(), Refusal>> {
        Box::pin(self.delete(name, uid))
    }

    fn last_output<'s>(&'s self, name: &'s str, uid: &'s str, bytes: u32) -> BoxFuture<'s, String> {
        Box::pin(self.last_output(name, uid, bytes))
    }

    fn publish_event<'s>(&'s self, event: &'s Event) -> BoxFuture<'s, ()> {
        Box::pin(self.publish_event(event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_cut_to_their_last_whole_lines() {
        for (text, bytes, output) in [
            ("one\ntwo\nthree\n", 100, "one\ntwo\nthree"),
            ("one\ntwo\nthree\n", 8, "three"),
            ("one\ntwo\nthree\n", 9, "two\nthree"),
            ("one\ntwo\nthree\n", 3, "ree"),
            ("äöü", 3, "ü"),
            ("", 9, ""),
            ("a", 0, ""),
        ] {
            assert_eq!(last_of(text, bytes), output, "{text:?} in {bytes}");
        }
    }
}
