//! The environment of a check: its own namespace on an API server, clients with different rights, helpers that wait,
//! and the cleanup.

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use gristmill_cluster::node::pods::{Pod, Pods as _, Seat};
use gristmill_k8s::crd::{self, MapReduceJob};
use gristmill_k8s::pods::{Launcher, Options};
use gristmill_k8s::{client, manifests};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::authorization::v1::SelfSubjectAccessReview;
use k8s_openapi::api::core::v1::{ConfigMap, Event, Namespace, Pod as Object, ResourceQuota, Secret, ServiceAccount};
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kube::config::{AuthInfo, KubeConfigOptions};
use kube::core::{GroupVersionKind, Status};
use kube::discovery::{Scope, pinned_kind};
use kube::runtime::wait::{await_condition, conditions};
use kube::{Api, Client, Config, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

/// Timeout for everything that checks wait for. It is long enough for all checks to run in parallel.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);
/// The publisher's timeout: an event that takes this long is dropped.
const GIVEN_UP: Duration = Duration::from_secs(5);
/// Timeout of the cleanup.
const TIDY_WITHIN: Duration = Duration::from_secs(60);
/// Field manager of the objects that checks apply.
pub(crate) const MANAGER: &str = "gristmill-conformance";
/// Name of a scheduler that does not exist, so that the checks' pods are never scheduled.
pub(crate) const NOBODY: &str = "gristmill-conformance-nobody";
/// Id of the cluster to which the checks' worker pods belong.
pub(crate) const CLUSTER: u64 = 0xfeed;
/// Prefix of the pods' names.
pub(crate) const PREFIX: &str = "gm";
/// Namespace label with the enforced level of Pod Security Admission.
pub(crate) const ENFORCE: &str = "pod-security.kubernetes.io/enforce";
/// Name of the CustomResourceDefinition.
pub(crate) const DEFINITION: &str = "mapreducejobs.gristmill.dev";

/// The environment of one check.
pub(crate) struct World {
    /// An administrator's client.
    pub(crate) client: Client,
    pub(crate) namespace: String,
    config: Config,
    folder: TempDir,
    namespaces: Mutex<Vec<String>>,
}

/// Reads the file in KUBECONFIG. Does not fall back to the user's own kubeconfig, because its cluster may not be meant
/// for tests.
pub(crate) async fn config_of_environment() -> Config {
    let named = std::env::var_os("KUBECONFIG").is_some_and(|path| !path.is_empty());
    assert!(named, "set KUBECONFIG to a file for the API server to check, with an administrator's rights");
    Config::from_kubeconfig(&KubeConfigOptions::default()).await.expect("KUBECONFIG can be used")
}

/// A random name.
pub(crate) fn unique() -> String {
    format!("gristmill-conformance-{:016x}", RandomState::new().hash_one((Instant::now(), std::process::id())))
}

/// Repeats `check` until it succeeds. After the timeout, panics with its last error.
pub(crate) async fn until<T>(what: &str, within: Duration, mut check: impl AsyncFnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + within;
    loop {
        match check().await {
            Ok(found) => return found,
            Err(instead) => {
                assert!(Instant::now() < end, "{what}: not within {} s; last error: {instead}", within.as_secs_f64());
            }
        }
        sleep(Duration::from_millis(30)).await;
    }
}

/// Calls `publish` with the number of the round, until a call is so fast that no event can have been dropped. Returns
/// the number of that round.
pub(crate) async fn publish_in_time(mut publish: impl AsyncFnMut(u32)) -> u32 {
    let mut round = 0;
    loop {
        let begun = Instant::now();
        publish(round).await;
        if begun.elapsed() < GIVEN_UP {
            return round;
        }
        round += 1;
    }
}

/// The error of a request that the server must reject.
#[track_caller]
pub(crate) fn refused<T: std::fmt::Debug>(result: Result<T, kube::Error>) -> Status {
    match result {
        Err(kube::Error::Api(status)) => *status,
        other => panic!("the server did not reject the request: {other:?}"),
    }
}

/// Parses an object from JSON.
#[track_caller]
pub(crate) fn object<K: DeserializeOwned>(written: Value) -> K {
    serde_json::from_value(written).expect("the JSON matches the type")
}

/// The YAML for a pool whose pods are never scheduled. `more` is an extra field of the pods' spec, such as `hostname: a`.
pub(crate) fn pool(more: &str) -> String {
    let more = if more.is_empty() { String::new() } else { format!("{more}, ") };
    let containers = "containers: [{name: worker, image: 'gristmill.invalid/none:1'}]";
    format!("max: 3\nslots: 1\ntemplate: {{spec: {{schedulerName: {NOBODY}, {more}{containers}}}}}")
}

/// A pod that is not a worker and is never scheduled.
pub(crate) fn other_pod(name: &str, metadata: Value) -> Object {
    let mut pod = json!({"metadata": metadata, "spec": {"schedulerName": NOBODY, "automountServiceAccountToken": false,
        "containers": [{"name": "c", "image": "gristmill.invalid/none:1"}]}});
    pod["metadata"]["name"] = name.into();
    object(pod)
}

impl World {
    pub(crate) async fn new(config: Config) -> Self {
        let client = client::from_config(config.clone()).expect("the client can be created");
        let folder = tempfile::tempdir().expect("the folder can be created");
        let mut world = Self { client, namespace: String::new(), config, folder, namespaces: Mutex::default() };
        world.namespace = world.another(json!({})).await;
        world
    }

    /// Creates another namespace, which is deleted after the check. It allows pods of every Pod Security level unless
    /// the labels say otherwise, whatever the server's default is.
    pub(crate) async fn another(&self, mut labels: Value) -> String {
        let name = unique();
        if labels[ENFORCE].is_null() {
            labels[ENFORCE] = "privileged".into();
        }
        let api: Api<Namespace> = Api::all(self.client.clone());
        let namespace = object(json!({"metadata": {"name": name, "labels": labels}}));
        api.create(&PostParams::default(), &namespace).await.expect("the namespace is created");
        self.namespaces.lock().expect("no other test panicked").push(name.clone());
        // Create the default account here, because the server may run without the controller that normally does.
        self.account_in(&name, "default").await;
        name
    }

    /// Creates a service account if it does not exist.
    pub(crate) async fn account_in(&self, namespace: &str, name: &str) {
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), namespace);
        let account = object(json!({"metadata": {"name": name}}));
        match api.create(&PostParams::default(), &account).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(e) => panic!("service account {name}: {e}"),
        }
    }

    /// An administrator's view of the check's namespace.
    pub(crate) fn api<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// The events in the check's namespace.
    pub(crate) async fn events(&self) -> Vec<Value> {
        let all = self.api::<Event>().list(&ListParams::default()).await.expect("events can be listed");
        all.items.iter().map(|event| json!(event)).collect()
    }

    /// Issues a token of a service account for these audiences; without any, for the API server itself.
    pub(crate) async fn token(&self, account: &str, audiences: &[&str]) -> String {
        let request: TokenRequest = object(json!({"spec": {"audiences": audiences, "expirationSeconds": 3_600}}));
        let made = self.api::<ServiceAccount>().create_token_request(account, &PostParams::default(), &request).await;
        made.expect("the token is issued").status.and_then(|status| status.token).expect("the response has a token")
    }

    /// A client that authenticates only with this token.
    pub(crate) fn client_of(&self, token: String) -> Client {
        let mut config = self.config.clone();
        config.auth_info = AuthInfo { token: Some(token.into()), ..AuthInfo::default() };
        client::from_config(config).expect("the client can be created")
    }

    /// The output of `gristmill k8s manifests` for the check's namespace.
    pub(crate) fn manifests(&self) -> Vec<Value> {
        let namespace = Some(self.namespace.clone());
        let choices = manifests::Choices { namespace, ..manifests::Choices::default() };
        serde_saphyr::from_multiple(&manifests::render(&choices).expect("the choices are valid"))
            .expect("the manifests are YAML")
    }

    /// Finds a manifest by kind and name.
    pub(crate) fn manifest(&self, kind: &str, name: &str) -> Value {
        let is = |one: &Value| one["kind"] == kind && one["metadata"]["name"] == name;
        self.manifests().into_iter().find(is).unwrap_or_else(|| panic!("the manifests lack {kind} {name}"))
    }

    /// Applies an object of any kind.
    pub(crate) async fn apply(&self, object: &Value, params: &PatchParams) -> Result<DynamicObject, kube::Error> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        let version = text(&object["apiVersion"]);
        let (group, version) = version.split_once('/').unwrap_or(("", &version));
        let kind = GroupVersionKind::gvk(group, version, &text(&object["kind"]));
        let (resource, can) = pinned_kind(&self.client, &kind).await?;
        let api: Api<DynamicObject> = match can.scope {
            Scope::Cluster => Api::all_with(self.client.clone(), &resource),
            Scope::Namespaced => Api::namespaced_with(self.client.clone(), &self.namespace, &resource),
        };
        let name = text(&object["metadata"]["name"]);
        let mut tries = 0;
        loop {
            match api.patch(&name, params, &Patch::Apply(object)).await {
                // A concurrent check may apply the same object, such as the definition.
                Err(kube::Error::Api(status)) if status.code == 409 && tries < 10 => tries += 1,
                done => return done,
            }
            sleep(Duration::from_millis(30)).await;
        }
    }

    /// Installs one of the manifests' accounts with its Role, and returns a client for it. New Roles take effect with a
    /// delay, so this waits until the account has the right to `verb` on `resource`.
    pub(crate) async fn installed(&self, account: &str, verb: &str, resource: &str) -> Client {
        for kind in ["ServiceAccount", "Role", "RoleBinding"] {
            let params = PatchParams::apply(MANAGER).force();
            self.apply(&self.manifest(kind, account), &params)
                .await
                .unwrap_or_else(|e| panic!("{kind} {account}: {e}"));
        }
        let client = self.client_of(self.token(account, &[]).await);
        until("the Role takes effect", WITHIN, async || match may(&client, &self.namespace, verb, resource).await? {
            true => Ok(()),
            false => Err(format!("{account} may not {verb} {resource}")),
        })
        .await;
        client
    }

    /// A client with the rights of a master.
    pub(crate) async fn master(&self) -> Client {
        self.installed("gristmill-master", "create", "pods").await
    }

    /// Installs this version's definition of MapReduceJob and waits until it is served.
    pub(crate) async fn define(&self) {
        let api: Api<CustomResourceDefinition> = Api::all(self.client.clone());
        let text: Value = serde_saphyr::from_str(crd::YAML).expect("the text is valid YAML");
        let params = PatchParams::apply(MANAGER).force();
        // Concurrent checks apply the definition too, which can cause conflicts.
        until("the CRD is applied", WITHIN, async || {
            match api.patch(DEFINITION, &params, &Patch::Apply(&text)).await {
                Ok(_) => Ok(()),
                Err(kube::Error::Api(status)) if status.code == 409 => Err(status.message),
                Err(e) => panic!("the API server rejects the CRD: {e}"),
            }
        })
        .await;
        let established = await_condition(api, DEFINITION, conditions::is_crd_established());
        timeout(WITHIN, established).await.expect("the CRD is established in time").expect("the CRD can be watched");
        until("MapReduceJobs are served", WITHIN, async || {
            let list = self.api::<MapReduceJob>().list(&ListParams::default()).await;
            list.map(drop).map_err(|e| e.to_string())
        })
        .await;
    }

    /// A StatefulSet with 0 replicas, so that it can own pods while its controller creates none.
    pub(crate) async fn stateful_set(&self, name: &str) -> StatefulSet {
        let template = json!({"metadata": {"labels": {"app": name}},
            "spec": {"containers": [{"name": "master", "image": "gristmill.invalid/none:1"}]}});
        let spec = json!({"serviceName": "gm-masters", "replicas": 0, "selector": {"matchLabels": {"app": name}},
            "template": template});
        let set = object(json!({"metadata": {"name": name}, "spec": spec}));
        self.api::<StatefulSet>().create(&PostParams::default(), &set).await.expect("the StatefulSet is created")
    }

    /// A launcher with an administrator's rights and a single pool, "a". It does not lead yet.
    pub(crate) fn launcher(&self, pool: &str) -> Arc<Launcher> {
        self.launcher_with(self.client.clone(), "a", pool, |_| ())
    }

    pub(crate) fn launcher_with(
        &self,
        client: Client,
        name: &str,
        pool: &str,
        change: impl FnOnce(&mut Options),
    ) -> Arc<Launcher> {
        let folder = self.folder.path().join(unique());
        fs::create_dir(&folder).expect("the folder can be created");
        fs::write(folder.join(format!("{name}.yaml")), pool).expect("the file can be written");
        let mut options =
            Options { namespace: self.namespace.clone(), prefix: PREFIX.into(), folder, owner: None, pod: None };
        change(&mut options);
        Launcher::new(client, options).expect("the options are valid")
    }

    /// Deletes everything that the check created, on a best-effort basis. Without controllers a namespace is never
    /// removed, so its content is deleted first.
    pub(crate) async fn leave(self) {
        let namespaces = self.namespaces.lock().map(|all| all.clone()).unwrap_or_default();
        let tidy = async {
            for namespace in namespaces {
                empty(&self.client, &namespace).await;
                let api: Api<Namespace> = Api::all(self.client.clone());
                let _ = api.delete(&namespace, &DeleteParams::default()).await;
            }
        };
        let _ = timeout(TIDY_WITHIN, tidy).await;
    }
}

/// Whether a client has a right in a namespace.
async fn may(client: &Client, namespace: &str, verb: &str, resource: &str) -> Result<bool, String> {
    let attributes = json!({"namespace": namespace, "verb": verb, "resource": resource});
    let review: SelfSubjectAccessReview = object(json!({"spec": {"resourceAttributes": attributes}}));
    let api: Api<SelfSubjectAccessReview> = Api::all(client.clone());
    let done = api.create(&PostParams::default(), &review).await.map_err(|e| e.to_string())?;
    Ok(done.status.is_some_and(|status| status.allowed))
}

async fn empty(client: &Client, namespace: &str) {
    release::<MapReduceJob>(client, namespace).await;
    release::<ConfigMap>(client, namespace).await;
    clear::<MapReduceJob>(client, namespace).await;
    clear::<StatefulSet>(client, namespace).await;
    clear::<Object>(client, namespace).await;
    clear::<ResourceQuota>(client, namespace).await;
    clear::<Secret>(client, namespace).await;
    clear::<RoleBinding>(client, namespace).await;
    clear::<Role>(client, namespace).await;
    clear::<ServiceAccount>(client, namespace).await;
}

/// Removes the finalizers of all objects of a kind, because their controllers no longer run.
async fn release<K>(client: &Client, namespace: &str)
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let api: Api<K> = Api::namespaced(client.clone(), namespace);
    let Ok(all) = api.list(&ListParams::default()).await else { return };
    for one in all.items.iter().filter(|one| one.meta().finalizers.as_ref().is_some_and(|list| !list.is_empty())) {
        let none = Patch::Merge(json!({"metadata": {"finalizers": null}}));
        let _ = api.patch(one.meta().name.as_deref().unwrap_or_default(), &PatchParams::default(), &none).await;
    }
}

async fn clear<K>(client: &Client, namespace: &str)
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let api: Api<K> = Api::namespaced(client.clone(), namespace);
    let _ = api.delete_collection(&DeleteParams::default(), &ListParams::default()).await;
}

/// A seat in a launcher's only pool.
pub(crate) fn seat(launcher: &Launcher, index: u32) -> Seat {
    let pool = gristmill_cluster::node::pods::Pods::pools(launcher).expect("the pool is valid").remove(0);
    Seat { pool: pool.name, generation: pool.generation, index }
}

/// Waits until a launcher's pods fulfil a condition, in the same way as the engine.
pub(crate) async fn seen(launcher: &Launcher, what: &str, within: Duration, so: impl Fn(&[Pod]) -> bool) -> Vec<Pod> {
    let finished = timeout(within, async {
        loop {
            if let Ok(pods) = launcher.pods()
                && so(&pods)
            {
                return pods;
            }
            launcher.changed().await;
        }
    });
    finished
        .await
        .unwrap_or_else(|_| panic!("{what}: not within {} s; known pods: {:?}", within.as_secs(), launcher.pods()))
}

/// Makes a launcher lead, and waits for its first list of pods.
pub(crate) async fn lead(launcher: &Launcher, term: u64) -> Vec<Pod> {
    launcher.lead(CLUSTER, Some(term));
    seen(launcher, "the list of pods", WITHIN, |_| true).await
}
