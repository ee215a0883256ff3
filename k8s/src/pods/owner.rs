//! The Kubernetes owner of worker pods. Deleting the owner deletes the pods (*Garbage Collection*). The owner is the
//! masters' StatefulSet or another permanent object, never a master's pod.
//!
//! An owner reference needs the owner's UID. A master first looks in its own pod, which contains the UID of its
//! StatefulSet, so masters need no right to read StatefulSets. If that finds no UID, it reads the owner object. The UID
//! is cached for only a minute, because the owner may be deleted and recreated under the same name.

use std::time::Duration;

use gristmill_cluster::node::pods::Refusal;
use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Client;
use kube::api::GetParams;
use kube::core::Request;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::call::{TIMEOUT, ask};
use crate::json::Parsed;
use crate::reason::reason;

/// Cache lifetime of the owner's UID.
const CACHE_LIFETIME: Duration = Duration::from_secs(60);
/// Supported kinds of owners, as (kind, API version, plural name in API paths).
const KINDS: [(&str, &str, &str); 7] = [
    ("StatefulSet", "apps/v1", "statefulsets"),
    ("Deployment", "apps/v1", "deployments"),
    ("ReplicaSet", "apps/v1", "replicasets"),
    ("DaemonSet", "apps/v1", "daemonsets"),
    ("Job", "batch/v1", "jobs"),
    ("ConfigMap", "v1", "configmaps"),
    ("Service", "v1", "services"),
];

/// The owner, and how to find its UID.
#[derive(Debug)]
pub(super) struct Owner {
    kind: &'static str,
    version: &'static str,
    plural: &'static str,
    name: String,
    namespace: String,
    /// Name of the master's own pod.
    pod: Option<String>,
    cached: Mutex<Option<(Instant, OwnerReference)>>,
}

impl Owner {
    /// # Errors
    /// The kind is not supported. The error lists the supported kinds.
    pub(super) fn new(kind: &str, name: String, namespace: String, pod: Option<String>) -> Result<Self, String> {
        let Some((kind, version, plural)) = KINDS.into_iter().find(|(known, _, _)| *known == kind) else {
            return Err(KINDS.map(|(kind, _, _)| kind).join(", "));
        };
        Ok(Self { kind, version, plural, name, namespace, pod, cached: Mutex::default() })
    }

    /// The owner reference for new pods.
    pub(super) async fn reference(&self, client: &Client) -> Result<OwnerReference, Refusal> {
        let mut cached = self.cached.lock().await;
        if let Some((fetched_at, reference)) = cached.as_ref()
            && fetched_at.elapsed() < CACHE_LIFETIME
        {
            return Ok(reference.clone());
        }

        let uid = match self.uid_from_own_pod(client).await? {
            Some(uid) => uid,
            None => self.uid_from_owner(client).await?,
        };

        let reference = OwnerReference {
            api_version: self.version.into(),
            kind: self.kind.into(),
            name: self.name.clone(),
            uid,
            controller: Some(false),
            // With the `OwnerReferencesPermissionEnforcement` admission plugin, `true` would require the right to
            // update the owner's finalizers.
            block_owner_deletion: Some(false),
        };

        *cached = Some((Instant::now(), reference.clone()));
        Ok(reference)
    }

    /// A reference to the owner, for publishing events about it.
    pub(super) async fn object(&self, client: &Client) -> Result<ObjectReference, Refusal> {
        let reference = self.reference(client).await?;
        Ok(ObjectReference {
            api_version: Some(reference.api_version),
            kind: Some(reference.kind),
            name: Some(reference.name),
            namespace: Some(self.namespace.clone()),
            uid: Some(reference.uid),
            ..Default::default()
        })
    }

    async fn uid_from_own_pod(&self, client: &Client) -> Result<Option<String>, Refusal> {
        let Some(pod) = &self.pod else { return Ok(None) };
        let path = format!("/api/v1/namespaces/{}/pods", self.namespace);
        let request = Request::new(path).get(pod, &GetParams::default());
        let body = match ask(client, request, TIMEOUT).await {
            Ok(body) => body,
            Err(failure) if failure.is_not_found() => return Ok(None),
            Err(failure) => return Err(failure.into()),
        };
        let Parsed::<Pod>(pod) = serde_json::from_slice(&body).map_err(unreadable)?;
        let mut owners = pod.metadata.owner_references.into_iter().flatten();
        let reference = owners.find(|reference| self.is_target_of(reference));
        Ok(reference.map(|reference| reference.uid))
    }

    fn is_target_of(&self, reference: &OwnerReference) -> bool {
        reference.kind == self.kind && reference.api_version == self.version && reference.name == self.name
    }

    async fn uid_from_owner(&self, client: &Client) -> Result<String, Refusal> {
        let group = if self.version.contains('/') { "apis" } else { "api" };
        let path = format!("/{group}/{}/namespaces/{}/{}", self.version, self.namespace, self.plural);
        let owner = format!("{}/{}", self.kind, self.name);
        let request = Request::new(path).get(&self.name, &GetParams::default());
        let body = match ask(client, request, TIMEOUT).await {
            Ok(body) => body,
            // The owner may be missing because the whole installation is being deleted.
            Err(failure) if failure.is_not_found() => {
                let text = format!("{owner}, the owner of the pods, does not exist");
                return Err(Refusal::Later(reason("NoOwner", &text), None));
            }
            Err(failure) => {
                let with_context = |word: &str, text: &str| {
                    reason(word, &format!("cannot read {owner}, the owner of the pods: {text}"))
                };
                let refusal = match failure.into() {
                    Refusal::Later(why, delay) => Refusal::Later(with_context(&why.word, &why.text), delay),
                    Refusal::Never(why) => Refusal::Never(with_context(&why.word, &why.text)),
                };
                return Err(refusal);
            }
        };

        let object: Value = serde_json::from_slice(&body).map_err(unreadable)?;
        match object["metadata"]["uid"].as_str() {
            None | Some("") => Err(Refusal::Later(reason("NoOwner", &format!("{owner} has no UID")), None)),
            Some(uid) => Ok(uid.to_string()),
        }
    }
}

/// Treats an unparseable response as a temporary failure: it must have come from a proxy, not from the API server.
fn unreadable(error: serde_json::Error) -> Refusal {
    Refusal::Later(reason("Unreachable", &format!("cannot parse the answer of the API server: {error}")), None)
}
