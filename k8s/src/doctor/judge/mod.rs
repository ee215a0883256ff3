//! Turns the objects that the doctor fetched into findings, with one function for each check. No I/O and no clock.

use std::collections::BTreeMap;

use gristmill_cluster::node::pods::Phase;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ResourceQuota, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, CustomResourceValidation,
};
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
const LEVEL_LABEL: &str = "pod-security.kubernetes.io/enforce";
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
        let has_flag = |flag: &str| {
            let Some(spec) = spec else { return true };
            let mut args = spec.containers.iter().flat_map(|container| container.args.iter().flatten());
            args.any(|arg| arg.split('=').next() == Some(flag))
        };

        let account = account.unwrap_or_else(|| format!("{name}-master"));
        Self { account, pools: has_flag("--pools"), operator: has_flag("--operator") }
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
    let observation = format!("Kubernetes {}", version.git_version);
    match is_supported(version) {
        Some(true) => Finding::good("version", observation),
        Some(false) => Finding::bad("version", observation, "upgrade the cluster to 1.32 or later"),
        None => {
            Finding::warning("version", format!("{observation}: unknown version"), "make sure that it is 1.32 or later")
        }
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
        let observation = format!("the local clock and the API server's differ by {} s", apart.as_secs());
        return Finding::warning("clock", observation, "run NTP on all nodes: certificates and tokens depend on it");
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
        let observation = format!("{account} may not {}", missing.join(", "));
        let next_step = format!("apply the Role and RoleBinding {name}-master of the chart (rbac.create)");
        // A user who only runs the doctor does not need a master's rights.
        return if rights.is_current_user {
            Finding::warning("rights", observation, next_step)
        } else {
            Finding::bad("rights", observation, next_step)
        };
    }

    if unknown > 0 {
        let observation = format!("cannot check {unknown} of {} rights of {account}", rights.reviews.len());
        return Finding::warning("rights", observation, "run the doctor again, or as an administrator");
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
        let next_step = "run `gristmill k8s crd | kubectl apply --server-side --force-conflicts -f -`";
        Finding::bad(check, "the MapReduceJob CRD is not installed", next_step)
    };
    match (found, served) {
        (Lookup::Found(found), _) => {
            if served_schemas(&found) == served_schemas(wanted) {
                return Finding::good(check, "the MapReduceJob CRD matches this version");
            }
            let next_step = "run `gristmill k8s crd | kubectl apply --server-side --force-conflicts -f -`: Helm does not upgrade CRDs";
            Finding::warning(check, "the MapReduceJob CRD differs from the one in this version", next_step)
        }
        (Lookup::Missing, _) | (_, Some(Lookup::Missing)) => missing(),
        (_, Some(Lookup::Found(()))) => {
            Finding::good(check, "the API server serves MapReduceJobs; their CRD was not checked")
        }
        (unreadable, _) => match unreadable.or_finding(check, "the MapReduceJob CRD", missing) {
            Ok(_) => missing(),
            Err(finding) => finding,
        },
    }
}

/// Name and schema of each version that the API server serves.
fn served_schemas(definition: &CustomResourceDefinition) -> Vec<(&str, Option<&CustomResourceValidation>)> {
    let served = definition.spec.versions.iter().filter(|version| version.served);
    served.map(|version| (version.name.as_str(), version.schema.as_ref())).collect()
}

pub(super) fn namespace(found: Lookup<ObjectMeta>) -> Finding {
    let check = "namespace";
    let missing =
        || Finding::bad(check, "there is no such namespace", "choose the installation's namespace with --namespace");
    let metadata = match found.or_finding(check, "the namespace's Pod Security level", missing) {
        Ok(metadata) => metadata,
        Err(finding) => return finding,
    };

    let name = metadata.name.as_deref().unwrap_or("NAME");
    let next_step = format!("run `kubectl label namespace {name} {LEVEL_LABEL}=restricted`");
    let labels = metadata.labels.unwrap_or_default();
    match labels.get(LEVEL_LABEL).map(String::as_str) {
        Some("restricted") => Finding::good(check, "Pod Security enforces the level restricted"),
        Some(other) => {
            Finding::warning(check, format!("Pod Security enforces the level {other}, not restricted"), next_step)
        }
        None => Finding::good(check, "the namespace has the cluster's default level of Pod Security"),
    }
}

pub(super) fn volumes(
    claims: Lookup<Vec<PersistentVolumeClaim>>,
    classes: Lookup<Vec<StorageClass>>,
    name: &str,
) -> Vec<Finding> {
    let no_claims = || Finding::good("volumes", "there are no claims");
    let claims = match claims.or_finding("volumes", "PersistentVolumeClaims", no_claims) {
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
        return Ok(annotation(&claim.metadata, PROVISIONER).map(String::from));
    }

    let Some(classes) = classes.found() else { return Ok(None) };
    let wanted = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    let is_default = |class: &&StorageClass| annotation(&class.metadata, DEFAULT_CLASS) == Some("true");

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

fn annotation<'m>(metadata: &'m ObjectMeta, key: &str) -> Option<&'m str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

fn unusable(check: &'static str, claim: &str, why: &str) -> Finding {
    let next_step = "set a class from `kubectl get storageclass` in the chart's values (masters.volume.storageClass, store.volume.storageClass)";
    Finding::bad(check, format!("claim {claim}: {why}"), next_step)
}

/// Checks the PersistentVolumeClaim of the shared store, which all nodes must be able to write at the same time.
fn shared_store(claim: &PersistentVolumeClaim, provisioner: Option<&str>) -> Finding {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.clone()).unwrap_or_default();
    let classes = "storage class of Longhorn, NFS, CephFS, EFS, Azure Files or Filestore, or buckets (store.url)";
    if !modes.iter().any(|mode| mode == "ReadWriteMany") {
        let observation = format!("claim {name} has access mode {}: only one node can write to it", modes.join(", "));
        return Finding::bad("store", observation, format!("use access mode ReadWriteMany and a {classes}"));
    }

    // Being bound does not prove that the volume can be shared. Kubernetes checks the access modes, but some
    // provisioners of node-local volumes accept ReadWriteMany anyway.
    let single_node_provisioner = provisioner.filter(|provisioner| is_single_node(provisioner));
    match (phase(claim), single_node_provisioner) {
        ("Bound", Some(provisioner)) => {
            let observation = format!("claim {name} is bound, but only one node can use a volume of {provisioner}");
            Finding::warning("store", observation, format!("if the cluster has more than one node, use a {classes}"))
        }
        ("Pending", Some(provisioner)) => {
            let observation = format!("claim {name}: {provisioner} has no volumes that several nodes can write to");
            Finding::bad("store", observation, format!("use a {classes}"))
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
            let observation = format!("claim {name} is {phase}");
            Finding::warning(check, observation, format!("see the events in `kubectl describe pvc {name}`"))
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

    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let ready_count = endpoints.filter(|endpoint| is_endpoint_ready(endpoint)).count();
    let is_for_workers = service.strip_prefix(name) == Some("-workers");
    if ready_count == 0 && !is_for_workers {
        let next_step = format!("see the masters' logs: `kubectl logs {name}-0`");
        return Finding::bad(check, format!("Service {service} has no ready endpoint"), next_step);
    }

    let ready = counted(ready_count, "ready endpoint", "ready endpoints");
    Finding::good(check, format!("Service {service} has {ready}"))
}

fn is_endpoint_ready(endpoint: &Endpoint) -> bool {
    let ready = endpoint.conditions.as_ref().and_then(|conditions| conditions.ready);
    ready.unwrap_or(true)
}

pub(super) fn dns(host: &str, found: Result<usize, String>) -> Finding {
    let next_step = "check that the cluster's DNS runs and that the NetworkPolicy allows port 53";
    match found {
        Ok(0) => Finding::bad("dns", format!("{host} has no address"), next_step),
        Ok(count) => Finding::good("dns", format!("{host} has {}", counted(count, "address", "addresses"))),
        Err(why) => Finding::bad("dns", format!("cannot resolve {host}: {why}"), next_step),
    }
}

pub(super) fn network(policies: BTreeMap<String, Lookup<()>>) -> Finding {
    let check = "network";
    let mut missing = Vec::new();
    let mut unknown = Vec::new();
    for (name, lookup) in policies {
        match lookup {
            Lookup::Found(()) => {}
            Lookup::Missing => missing.push(name),
            Lookup::Forbidden | Lookup::Unknown(_) => unknown.push(name),
        }
    }

    if !missing.is_empty() {
        let observation =
            format!("there is no NetworkPolicy {}: any pod can connect to masters and workers", missing.join(", "));
        return Finding::warning(check, observation, "set networkPolicy.enabled in the chart's values");
    }

    if !unknown.is_empty() {
        let observation = format!("cannot read NetworkPolicy {}", unknown.join(", "));
        return Finding::warning(check, observation, "run the doctor as a user who may read the namespace");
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
    let observation = format!("ready masters: {ready} of {wanted}");
    let next_step = format!("see `kubectl describe pod {name}-0` and the logs of the masters that are not ready");
    let has_majority = ready * 2 > wanted;
    if ready >= wanted {
        Finding::good(check, observation)
    } else if has_majority {
        Finding::warning(check, observation, next_step)
    } else {
        Finding::bad(check, format!("{observation}, which is not a majority"), next_step)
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
    let (phase, is_leaving, why) = reason::standing(pod);
    let (observation, next_step) = match (phase, why) {
        (Phase::Pending, Some(why)) => (format!("pod {name} is pending: {why}"), describe),
        (Phase::Running, why) if is_leaving => {
            let why = why.map_or_else(|| "it is being deleted".to_string(), |why| why.to_string());
            (format!("pod {name} is terminating: {why}"), "wait: other workers get its tasks".to_string())
        }
        (Phase::Running, _) if !is_ready(pod) => {
            (format!("pod {name} is running but not ready"), format!("see `kubectl logs {name}`"))
        }
        (Phase::Ended, Some(why)) => (format!("pod {name} ended: {why}"), describe),
        _ => return None,
    };
    Some(Finding::warning(check, observation, next_step))
}

fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    // A pod without a `Ready` condition is treated as ready.
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready");
    ready.is_none_or(|condition| condition.status == "True")
}

pub(super) fn quota(found: Lookup<Vec<ResourceQuota>>) -> Finding {
    let check = "quota";
    let no_quota = || Finding::good(check, "there is no quota");
    let quotas = match found.or_finding(check, "quotas", no_quota) {
        Ok(quotas) => quotas,
        Err(finding) => return finding,
    };
    let next_step = "raise the quota, or lower max of the pools: Kubernetes creates no pods beyond the quota";
    let mut nearly_full = None;

    for quota in &quotas {
        let status = quota.status.clone().unwrap_or_default();
        let limits = status.hard.unwrap_or_default();
        let used = status.used.unwrap_or_default();
        for (resource, hard) in limits {
            let used_quantity = used.get(&resource).map_or("0", |quantity| quantity.0.as_str());
            let Some(limit) = number(&hard) else { continue };
            let Some(used_amount) = number(&Quantity(used_quantity.into())) else { continue };

            let name = quota.metadata.name.as_deref().unwrap_or_default();
            let observation = format!("quota {name}: {used_quantity} of {} {resource} in use", hard.0);
            if used_amount >= limit {
                return Finding::bad(check, observation, next_step);
            }
            if used_amount >= limit * WARNING_SHARE {
                nearly_full.get_or_insert(observation);
            }
        }
    }

    match nearly_full {
        Some(observation) => Finding::warning(check, observation, next_step),
        None if quotas.is_empty() => no_quota(),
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
