//! Turns the objects that the doctor fetched into findings, with one function for each check. No I/O and no clock.

use std::collections::BTreeMap;

use gristmill_cluster::node::pods::Phase;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ResourceQuota, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::version::Info;
use k8s_openapi::jiff::fmt::rfc2822;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::ObjectMeta;

use super::rights::Right;
use super::storage::is_single_node;
use super::{Finding, Lookup, is_supported};
use crate::reason;

/// Tolerated clock difference, on top of the one-second resolution of the `Date` header.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(2);
/// Warn when at least this fraction of a quota is used.
const WARNING_SHARE: f64 = 0.9;
/// Maximum number of pods that are listed by name; the rest are only counted.
const MAX_NAMED: usize = 10;
/// Namespace label with the enforced Pod Security level.
const LEVEL: &str = "pod-security.kubernetes.io/enforce";
/// Annotation of dynamically provisioned claims, with the provisioner's name ("Well-Known Labels, Annotations and Taints").
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// Annotation that marks the default StorageClass, which applies to claims that specify no class.
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// Which rights the masters need, given their command line.
#[derive(Debug, PartialEq)]
pub(super) struct Needs {
    /// The masters' service account.
    pub(super) account: String,
    /// The masters create worker pods (`--pools`).
    pub(super) pools: bool,
    /// The masters run the operator of MapReduceJobs (`--operator`).
    pub(super) operator: bool,
}

impl Needs {
    /// Reads the flags and the account from the StatefulSet. If it cannot be read, assumes the chart's default account and both flags.
    pub(super) fn of(set: &Lookup<StatefulSet>, name: &str) -> Self {
        let spec = set.found().and_then(|set| set.spec.template.spec.as_ref());
        let account = spec.and_then(|spec| spec.service_account_name.clone());
        let has = |flag: &str| {
            let Some(spec) = spec else { return true };
            let mut args = spec.containers.iter().flat_map(|container| container.args.iter().flatten());
            args.any(|arg| arg.split('=').next() == Some(flag))
        };

        let account = account.unwrap_or_else(|| format!("{name}-master"));
        Self { account, pools: has("--pools"), operator: has("--operator") }
    }

    /// Whether the masters use this right of their Role.
    pub(super) fn has(&self, right: &Right) -> bool {
        match right.resource.as_str() {
            "pods" => self.pools,
            "mapreducejobs" => self.operator,
            _ => self.pools || self.operator,
        }
    }
}

/// Results of the access reviews: whose rights were checked, and the API server's answer for each right.
#[derive(Debug)]
pub(super) struct Rights {
    /// True if the review checked the current user, false if it checked the masters' service account.
    pub(super) is_current_user: bool,
    pub(super) account: String,
    pub(super) reviews: Vec<(Right, Lookup<bool>)>,
}

pub(super) fn unreachable(why: &str) -> Finding {
    Finding::bad(
        "api",
        format!("the API server does not answer: {why}"),
        "check KUBECONFIG, or the token of the pod's service account",
    )
}

pub(super) fn version(version: &Info) -> Finding {
    let what = format!("Kubernetes {}", version.git_version);
    match is_supported(version) {
        Some(true) => Finding::good("version", what),
        Some(false) => Finding::bad("version", what, "upgrade the cluster to 1.32 or later"),
        None => Finding::warning("version", format!("{what}: unknown version"), "make sure that it is 1.32 or later"),
    }
}

pub(super) fn clock(date: Option<&str>, before: Timestamp, after: Timestamp) -> Finding {
    let parsed = date.and_then(|date| rfc2822::DateTimeParser::new().parse_timestamp(date).ok());
    let Some(server) = parsed else {
        return Finding::warning(
            "clock",
            "the API server does not report its time",
            "make sure that all nodes run NTP",
        );
    };

    // The `Date` header is truncated to whole seconds, so the server's time is in `[server, server + 1 s)`.
    let server_latest = server.saturating_add(SignedDuration::from_secs(1)).unwrap_or(Timestamp::MAX);
    let early = before.duration_since(server_latest);
    let late = server.duration_since(after);
    let apart = early.max(late).max(SignedDuration::ZERO);
    if apart > MAX_CLOCK_SKEW {
        let what = format!("the local clock and the API server's differ by {} s", apart.as_secs());
        return Finding::warning("clock", what, "run NTP on all nodes: certificates and tokens depend on it");
    }
    Finding::good("clock", "the local clock agrees with the API server's")
}

pub(super) fn rights(rights: &Rights, name: &str) -> Finding {
    if rights.reviews.is_empty() {
        return Finding::good("rights", "masters need no rights: they create no pods and run no MapReduceJobs");
    }

    let account =
        if rights.is_current_user { "this user".to_string() } else { format!("service account {}", rights.account) };
    let missing: Vec<String> = rights
        .reviews
        .iter()
        .filter(|(_, allowed)| *allowed == Lookup::Found(false))
        .map(|(right, _)| right.to_string())
        .collect();
    let unknown = rights.reviews.iter().filter(|(_, allowed)| allowed.found().is_none()).count();
    if !missing.is_empty() {
        let what = format!("{account} may not {}", missing.join(", "));
        let next = format!("apply the Role and RoleBinding {name}-master of the chart (rbac.create)");
        // A user who only runs the doctor does not need a master's rights.
        return if rights.is_current_user {
            Finding::warning("rights", what, next)
        } else {
            Finding::bad("rights", what, next)
        };
    }

    if unknown > 0 {
        let what = format!("cannot check {unknown} of {} rights of {account}", rights.reviews.len());
        return Finding::warning("rights", what, "run the doctor again, or as an administrator");
    }
    Finding::good("rights", format!("{account} has all {} rights that masters need", rights.reviews.len()))
}

pub(super) fn definition(
    found: Lookup<CustomResourceDefinition>,
    served: Option<Lookup<()>>,
    wanted: &CustomResourceDefinition,
) -> Finding {
    let check = "mapreducejobs";
    let missing = || {
        let next = "run `gristmill k8s crd | kubectl apply --server-side --force-conflicts -f -`";
        Finding::bad(check, "the MapReduceJob CRD is not installed", next)
    };
    match (found, served) {
        (Lookup::Found(found), _) => {
            let schemas = |definition: &CustomResourceDefinition| {
                let versions = definition.spec.versions.iter().filter(|version| version.served);
                versions.map(|version| (version.name.clone(), version.schema.clone())).collect::<Vec<_>>()
            };
            if schemas(&found) == schemas(wanted) {
                return Finding::good(check, "the MapReduceJob CRD matches this version");
            }
            let next = "run `gristmill k8s crd | kubectl apply --server-side --force-conflicts -f -`: Helm does not upgrade CRDs";
            Finding::warning(check, "the MapReduceJob CRD differs from the one in this version", next)
        }
        (Lookup::Missing, _) | (_, Some(Lookup::Missing)) => missing(),
        (_, Some(Lookup::Found(()))) => {
            Finding::good(check, "the API server serves MapReduceJobs; their CRD was not checked")
        }
        (other, _) => other.or_finding(check, "the MapReduceJob CRD", missing).err().unwrap_or_else(missing),
    }
}

pub(super) fn namespace(found: Lookup<ObjectMeta>) -> Finding {
    let check = "namespace";
    let missing =
        || Finding::bad(check, "there is no such namespace", "choose the installation's namespace with --namespace");
    let metadata = match found.or_finding(check, "the namespace's Pod Security level", missing) {
        Ok(metadata) => metadata,
        Err(finding) => return finding,
    };
    let next =
        format!("run `kubectl label namespace {} {LEVEL}=restricted`", metadata.name.as_deref().unwrap_or("NAME"));
    match metadata.labels.unwrap_or_default().get(LEVEL).map(String::as_str) {
        Some("restricted") => Finding::good(check, "Pod Security enforces the level restricted"),
        Some(other) => {
            Finding::warning(check, format!("Pod Security enforces the level {other}, not restricted"), next)
        }
        None => Finding::good(check, "the namespace has the cluster's default level of Pod Security"),
    }
}

pub(super) fn volumes(
    claims: Lookup<Vec<PersistentVolumeClaim>>,
    classes: Lookup<Vec<StorageClass>>,
    name: &str,
) -> Vec<Finding> {
    let claims = match claims
        .or_finding("volumes", "PersistentVolumeClaims", || Finding::good("volumes", "there are no claims"))
    {
        Ok(claims) => claims,
        Err(finding) => return vec![finding],
    };

    let store = format!("{name}-store");
    let name_of = |claim: &PersistentVolumeClaim| claim.metadata.name.clone().unwrap_or_default();

    let mut findings = Vec::new();
    for claim in &claims {
        let check = if name_of(claim) == store { "store" } else { "volumes" };
        let finding = match provisioner(claim, &classes) {
            Err(why) => unusable(check, &name_of(claim), &why),
            Ok(provisioner) if check == "store" => shared_store(claim, provisioner.as_deref()),
            Ok(_) => bound(check, claim),
        };
        findings.push(finding);
    }
    if !claims.iter().any(|claim| name_of(claim) == store) {
        findings.push(Finding::good(
            "store",
            format!("there is no claim {store}: the store is in buckets or on another volume"),
        ));
    }
    findings
}

/// The provisioner of a claim's volume, if known. The StorageClass is consulted only for a pending claim. A bound
/// claim's class need not exist: it may have been deleted, or it may be just a name that matched the claim to a
/// manually created volume.
fn provisioner(claim: &PersistentVolumeClaim, classes: &Lookup<Vec<StorageClass>>) -> Result<Option<String>, String> {
    if phase(claim) != "Pending" {
        return Ok(claim.metadata.annotations.as_ref().and_then(|annotations| annotations.get(PROVISIONER)).cloned());
    }

    let Some(classes) = classes.found() else { return Ok(None) };
    let wanted = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    let is_default = |class: &&StorageClass| {
        class
            .metadata
            .annotations
            .as_ref()
            .and_then(|annotations| annotations.get(DEFAULT_CLASS))
            .is_some_and(|value| value == "true")
    };

    match wanted {
        // An empty class name requests a manually created volume, which has no provisioner.
        Some("") => Ok(None),
        Some(name) => match classes.iter().find(|class| class.metadata.name.as_deref() == Some(name)) {
            Some(class) => Ok(Some(class.provisioner.clone())),
            None => Err(format!("there is no storage class {name}, and no volume matches the claim")),
        },
        None => match classes.iter().find(is_default) {
            Some(class) => Ok(Some(class.provisioner.clone())),
            None => Err("it names no storage class, and the cluster has no default class".to_string()),
        },
    }
}

fn unusable(check: &'static str, claim: &str, why: &str) -> Finding {
    let next = "set a class from `kubectl get storageclass` in the chart's values (masters.volume.storageClass, store.volume.storageClass)";
    Finding::bad(check, format!("claim {claim}: {why}"), next)
}

/// Checks the PersistentVolumeClaim of the shared store, which all nodes must be able to write at the same time.
fn shared_store(claim: &PersistentVolumeClaim, provisioner: Option<&str>) -> Finding {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.clone()).unwrap_or_default();
    let classes = "storage class of Longhorn, NFS, CephFS, EFS, Azure Files or Filestore, or buckets (store.url)";
    if !modes.iter().any(|mode| mode == "ReadWriteMany") {
        let what = format!("claim {name} has access mode {}: only one node can write to it", modes.join(", "));
        return Finding::bad("store", what, format!("use access mode ReadWriteMany and a {classes}"));
    }

    // Being bound does not prove that the volume can be shared. Kubernetes checks the access modes, but some
    // provisioners of node-local volumes accept ReadWriteMany anyway.
    match (phase(claim), provisioner.filter(|provisioner| is_single_node(provisioner))) {
        ("Bound", Some(provisioner)) => {
            let what = format!("claim {name} is bound, but only one node can use a volume of {provisioner}");
            Finding::warning("store", what, format!("if the cluster has more than one node, use a {classes}"))
        }
        ("Pending", Some(provisioner)) => {
            let what = format!("claim {name}: {provisioner} has no volumes that several nodes can write to");
            Finding::bad("store", what, format!("use a {classes}"))
        }
        _ => bound("store", claim),
    }
}

fn phase(claim: &PersistentVolumeClaim) -> &str {
    claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

fn bound(check: &'static str, claim: &PersistentVolumeClaim) -> Finding {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    match phase(claim) {
        "Bound" => Finding::good(check, format!("claim {name} is bound")),
        "Lost" => Finding::bad(check, format!("claim {name} has lost its volume"), "restore the volume or its content"),
        phase => {
            let what = format!("claim {name} is {phase}");
            Finding::warning(check, what, format!("see the events in `kubectl describe pvc {name}`"))
        }
    }
}

/// Checks that a Service exists and has ready endpoints. The workers' Service may have none, since pools can scale to zero.
pub(super) fn service(
    service: &str,
    found: Lookup<Service>,
    slices: Lookup<Vec<EndpointSlice>>,
    name: &str,
) -> Finding {
    let check = "services";
    let missing = || Finding::bad(check, format!("there is no Service {service}"), "install the chart again");
    if let Err(finding) = found.or_finding(check, &format!("Service {service}"), missing) {
        return finding;
    }

    let slices = match slices.or_finding(check, &format!("the endpoints of Service {service}"), missing) {
        Ok(slices) => slices,
        Err(finding) => return finding,
    };
    let ready = |slice: &EndpointSlice| {
        let is_ready =
            |endpoint: &&Endpoint| endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true);
        slice.endpoints.iter().flatten().filter(is_ready).count()
    };

    match slices.iter().map(ready).sum::<usize>() {
        0 if service.strip_prefix(name) != Some("-workers") => {
            let next = format!("see the masters' logs: `kubectl logs {name}-0`");
            Finding::bad(check, format!("Service {service} has no ready endpoint"), next)
        }
        count => Finding::good(
            check,
            format!("Service {service} has {}", counted(count, "ready endpoint", "ready endpoints")),
        ),
    }
}

pub(super) fn dns(host: &str, found: Result<usize, String>) -> Finding {
    let next = "check that the cluster's DNS runs and that the NetworkPolicy allows port 53";
    match found {
        Ok(0) => Finding::bad("dns", format!("{host} has no address"), next),
        Ok(count) => Finding::good("dns", format!("{host} has {}", counted(count, "address", "addresses"))),
        Err(why) => Finding::bad("dns", format!("cannot resolve {host}: {why}"), next),
    }
}

pub(super) fn network(policies: BTreeMap<String, Lookup<()>>) -> Finding {
    let check = "network";
    let names_where = |wanted: &dyn Fn(&Lookup<()>) -> bool| -> Vec<&str> {
        policies.iter().filter(|(_, lookup)| wanted(lookup)).map(|(name, _)| name.as_str()).collect()
    };
    let missing = names_where(&|lookup| *lookup == Lookup::Missing);
    let unknown = names_where(&|lookup| matches!(lookup, Lookup::Forbidden | Lookup::Unknown(_)));
    if !missing.is_empty() {
        let what =
            format!("there is no NetworkPolicy {}: any pod can connect to masters and workers", missing.join(", "));
        return Finding::warning(check, what, "set networkPolicy.enabled in the chart's values");
    }

    if !unknown.is_empty() {
        let what = format!("cannot read NetworkPolicy {}", unknown.join(", "));
        return Finding::warning(check, what, "run the doctor as a user who may read the namespace");
    }
    Finding::good(check, "the NetworkPolicies exist; the cluster's network plugin must enforce them")
}

pub(super) fn masters(found: Lookup<StatefulSet>, name: &str) -> Finding {
    let check = "masters";
    let missing = || {
        Finding::bad(
            check,
            format!("there is no StatefulSet {name}"),
            "install the chart, or name the installation with --name",
        )
    };

    let set = match found.or_finding(check, &format!("StatefulSet {name}"), missing) {
        Ok(set) => set,
        Err(finding) => return finding,
    };
    let wanted = set.spec.replicas.unwrap_or(1);
    let ready = set.status.and_then(|status| status.ready_replicas).unwrap_or(0);
    let what = format!("ready masters: {ready} of {wanted}");
    let next = format!("see `kubectl describe pod {name}-0` and the logs of the masters that are not ready");
    if ready >= wanted {
        Finding::good(check, what)
    } else if ready * 2 > wanted {
        Finding::warning(check, what, next)
    } else {
        Finding::bad(check, format!("{what}, which is not a majority"), next)
    }
}

pub(super) fn pods(found: Lookup<Vec<Pod>>) -> Vec<Finding> {
    let check = "pods";
    let pods = match found.or_finding(check, "pods", || Finding::good(check, "there are no pods")) {
        Ok(pods) => pods,
        Err(finding) => return vec![finding],
    };

    let mut problems: Vec<Finding> = pods.iter().filter_map(|pod| pod_problem(check, pod)).collect();

    if problems.is_empty() {
        return vec![Finding::good(check, format!("no problem in {}", counted(pods.len(), "pod", "pods")))];
    }

    let more = problems.len().saturating_sub(MAX_NAMED);
    problems.truncate(MAX_NAMED);
    if more > 0 {
        problems.push(Finding::warning(
            check,
            format!("{} with problems", counted(more, "more pod", "more pods")),
            "see `kubectl get pods`",
        ));
    }
    problems
}

fn pod_problem(check: &'static str, pod: &Pod) -> Option<Finding> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let describe = format!("see `kubectl describe pod {name}`");
    let (what, next) = match reason::standing(pod) {
        (Phase::Pending, _, Some(why)) => (format!("pod {name} is pending: {why}"), describe),
        (Phase::Running, true, why) => {
            let why = why.map_or_else(|| "it is being deleted".to_string(), |why| why.to_string());
            (format!("pod {name} is terminating: {why}"), "wait: other workers get its tasks".to_string())
        }
        (Phase::Running, false, _) if !is_ready(pod) => {
            (format!("pod {name} is running but not ready"), format!("see `kubectl logs {name}`"))
        }
        (Phase::Ended, _, Some(why)) => (format!("pod {name} ended: {why}"), describe),
        _ => return None,
    };
    Some(Finding::warning(check, what, next))
}

fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    // A pod without a `Ready` condition is treated as ready.
    conditions.iter().find(|condition| condition.type_ == "Ready").is_none_or(|condition| condition.status == "True")
}

pub(super) fn quota(found: Lookup<Vec<ResourceQuota>>) -> Finding {
    let check = "quota";
    let none = || Finding::good(check, "there is no quota");
    let quotas = match found.or_finding(check, "quotas", none) {
        Ok(quotas) => quotas,
        Err(finding) => return finding,
    };
    let next = "raise the quota, or lower max of the pools: Kubernetes creates no pods beyond the quota";
    let mut nearly_full = None;

    for quota in &quotas {
        let status = quota.status.clone().unwrap_or_default();
        let hard = status.hard.unwrap_or_default();
        let used = status.used.unwrap_or_default();
        for (resource, hard) in hard {
            let used_quantity = used.get(&resource).map_or("0", |quantity| quantity.0.as_str());
            let (Some(limit), Some(used_amount)) = (number(&hard), number(&Quantity(used_quantity.into()))) else {
                continue;
            };
            let name = quota.metadata.name.as_deref().unwrap_or_default();
            let what = format!("quota {name}: {used_quantity} of {} {resource} in use", hard.0);
            if used_amount >= limit {
                return Finding::bad(check, what, next);
            }
            if used_amount >= limit * WARNING_SHARE {
                nearly_full.get_or_insert(what);
            }
        }
    }

    match nearly_full {
        Some(what) => Finding::warning(check, what, next),
        None if quotas.is_empty() => none(),
        None => Finding::good(check, "no quota is nearly used up"),
    }
}

/// A number with its noun, as in "1 address" and "2 addresses".
fn counted(number: usize, singular: &str, plural: &str) -> String {
    format!("{number} {}", if number == 1 { singular } else { plural })
}

/// Parses a quantity such as "100m", "4Gi" or "1e3".
fn number(quantity: &Quantity) -> Option<f64> {
    let text = quantity.0.trim();
    if let Ok(number) = text.parse::<f64>() {
        return Some(number);
    }

    let unit_start = text.find(|c: char| c.is_ascii_alphabetic())?;
    let (number, unit) = text.split_at(unit_start);
    let factor = match unit {
        "n" => 1e-9,
        "u" => 1e-6,
        "m" => 1e-3,
        "k" => 1e3,
        "M" => 1e6,
        "G" => 1e9,
        "T" => 1e12,
        "P" => 1e15,
        "E" => 1e18,
        "Ki" => 1024.0,
        "Mi" => 1024.0_f64.powi(2),
        "Gi" => 1024.0_f64.powi(3),
        "Ti" => 1024.0_f64.powi(4),
        "Pi" => 1024.0_f64.powi(5),
        "Ei" => 1024.0_f64.powi(6),
        _ => return None,
    };
    number.parse::<f64>().ok().map(|number| number * factor)
}

#[cfg(test)]
mod tests;
