//! Builds the Pod for a seat (one worker's place in a pool) from the pool's template, and reads the seat and state back
//! from an existing Pod.
//!
//! No I/O. The pod's name is derived from its seat, so creating a pod twice yields one pod. Labels carry the cluster, pool,
//! generation, index and term. A pod is recognised by these labels alone, never by its name.

use std::collections::BTreeMap;

use gristmill_cluster::node::pods::{self, Seat};
use k8s_openapi::api::core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod, PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::reason;

/// Name of the container that runs the worker.
pub(crate) const CONTAINER: &str = "worker";
/// Maximum number of bytes in a pod's name, which is also its host name and therefore a DNS label (RFC 1123; *Object Names and IDs*).
pub(crate) const MAX_NAME_BYTES: usize = 63;
/// Maximum number of bytes in a pool's name.
pub(crate) const MAX_POOL_NAME_BYTES: usize = 32;
/// Maximum number of digits in a seat's index. Enough for the largest pool.
const INDEX_DIGITS: usize = 6;
/// Number of hexadecimal digits in a generation, and in the digest that replaces the end of a long prefix.
const HEX_DIGITS: usize = 8;

/// Label with the cluster's id, 16 hexadecimal digits.
pub const CLUSTER: &str = "gristmill.dev/cluster";
/// Label with the pool's name.
pub const POOL_LABEL: &str = "gristmill.dev/pool";
/// Label with the generation, 8 hexadecimal digits, as in the pod's name.
pub const GENERATION: &str = "gristmill.dev/generation";
/// Label with the index, decimal.
pub const INDEX_LABEL: &str = "gristmill.dev/index";
/// Label with the term of the leader that created the pod, decimal.
pub const TERM: &str = "gristmill.dev/term";
/// Templates may not set labels with this prefix.
const RESERVED_PREFIX: &str = "gristmill.dev/";
/// The *Recommended Labels* that gristmill sets itself, with their values. The instance label has the name prefix as its value.
const RECOMMENDED: [(&str, &str); 3] = [
    ("app.kubernetes.io/name", "gristmill"),
    ("app.kubernetes.io/component", "worker"),
    ("app.kubernetes.io/managed-by", "gristmill"),
];
const INSTANCE: &str = "app.kubernetes.io/instance";

/// The inputs for building a pod, besides its seat.
#[derive(Debug, Clone, Copy)]
pub struct PodInputs<'m> {
    /// Prefix of pod names, a DNS label.
    pub prefix: &'m str,
    /// The cluster's id.
    pub cluster: u64,
    /// Term of the leader that creates the pod.
    pub term: u64,
    /// Owner of the pod: Kubernetes deletes the pod together with it.
    pub owner: Option<&'m OwnerReference>,
    /// The pool's template, which must pass [`check`].
    pub template: &'m PodTemplateSpec,
    /// Capabilities that the pool's workers offer to jobs.
    pub capabilities: &'m [String],
}

/// Checks whether pods can be built from a template.
///
/// # Errors
/// The message names the invalid field and the reason.
pub fn check(template: &PodTemplateSpec) -> Result<(), String> {
    if let Some(metadata) = &template.metadata {
        let allowed = ObjectMeta {
            labels: metadata.labels.clone(),
            annotations: metadata.annotations.clone(),
            ..Default::default()
        };
        if *metadata != allowed {
            return Err("template.metadata may only have labels and annotations".into());
        }

        let mut labels = metadata.labels.iter().flat_map(BTreeMap::keys);
        if let Some(label) = labels.find(|label| is_reserved(label)) {
            return Err(format!("template.metadata.labels: {label} is set by gristmill; leave it out"));
        }
    }

    let Some(spec) = &template.spec else { return Err("template.spec is missing".into()) };
    let containers = spec.containers.iter().filter(|container| container.name == CONTAINER);
    if containers.count() != 1 {
        return Err(format!("template.spec.containers needs one container named {CONTAINER}"));
    }

    if let Some(policy) = &spec.restart_policy
        && policy != "Never"
    {
        return Err(format!(
            "template.spec.restartPolicy must be Never, not {policy}: masters replace pods that have ended"
        ));
    }

    if spec.automount_service_account_token == Some(true) {
        return Err(
            "template.spec.automountServiceAccountToken must be false: workers do not use the Kubernetes API".into()
        );
    }
    Ok(())
}

/// Whether gristmill sets this label itself.
fn is_reserved(label: &str) -> bool {
    let is_recommended = label == INSTANCE || RECOMMENDED.iter().any(|(name, _)| label == *name);
    is_recommended || label.starts_with(RESERVED_PREFIX)
}

/// The name of a seat's pod: PREFIX-POOL-GENERATION-INDEX. If the prefix is too long, it is truncated, and a digest of
/// the whole prefix is appended to it.
///
/// # Errors
/// The index has more than six digits, or the pool's name is too long.
pub fn name(prefix: &str, seat: &Seat) -> Result<String, String> {
    let index = seat.index.to_string();
    let suffix_bytes = "-".len() + seat.pool.len() + "-".len() + HEX_DIGITS + "-".len() + INDEX_DIGITS;
    let room = MAX_NAME_BYTES.saturating_sub(suffix_bytes);
    let digest_bytes = "-".len() + HEX_DIGITS;
    if room <= digest_bytes || index.len() > INDEX_DIGITS {
        return Err(format!("the name of pod {index} of pool {} would be too long", seat.pool));
    }

    let prefix = if prefix.len() <= room {
        prefix.to_string()
    } else {
        let start = reason::cut(prefix, room - digest_bytes);
        let digest = crc32c::crc32c(prefix.as_bytes());
        format!("{}-{digest:08x}", start.trim_end_matches('-'))
    };
    Ok(format!("{prefix}-{}-{:08x}-{index}", seat.pool, seat.generation))
}

/// Builds the pod for a seat.
///
/// # Errors
/// The pod has no valid name, or the template does not pass [`check`].
pub fn build(inputs: PodInputs<'_>, seat: &Seat) -> Result<Pod, String> {
    check(inputs.template)?;
    let name = name(inputs.prefix, seat)?;

    let template = inputs.template.metadata.clone().unwrap_or_default();
    let mut labels = template.labels.unwrap_or_default();
    labels.extend(RECOMMENDED.map(|(label, value)| (label.to_string(), value.to_string())));
    labels.insert(INSTANCE.into(), inputs.prefix.into());
    labels.insert(CLUSTER.into(), format!("{:016x}", inputs.cluster));
    labels.insert(POOL_LABEL.into(), seat.pool.clone());
    labels.insert(GENERATION.into(), format!("{:08x}", seat.generation));
    labels.insert(INDEX_LABEL.into(), seat.index.to_string());
    labels.insert(TERM.into(), inputs.term.to_string());

    let mut spec = inputs.template.spec.clone().unwrap_or_default();
    spec.restart_policy = Some("Never".into());
    spec.automount_service_account_token = Some(false);
    spec.hostname.get_or_insert_with(|| name.clone());
    for container in spec.containers.iter_mut().filter(|container| container.name == CONTAINER) {
        set_identity_env(container, inputs.cluster);
        add_capabilities(container, inputs.capabilities);
    }

    let metadata = ObjectMeta {
        name: Some(name),
        labels: Some(labels),
        annotations: template.annotations,
        owner_references: inputs.owner.map(|owner| vec![owner.clone()]),
        ..Default::default()
    };
    Ok(Pod { metadata, spec: Some(spec), status: None })
}

/// Adds a `--capability` argument for each capability that the template's arguments do not have yet.
fn add_capabilities(container: &mut Container, capabilities: &[String]) {
    let flags = capabilities.iter().map(|word| format!("--capability={word}"));
    let arguments = container.args.take().unwrap_or_default();
    let missing: Vec<String> = flags.filter(|flag| !arguments.contains(flag)).collect();

    let arguments = [arguments, missing].concat();
    if !arguments.is_empty() {
        container.args = Some(arguments);
    }
}

/// Passes the pod's identity to a container in environment variables (*Downward API*). These variables come first, so
/// that the template's own variables can refer to them (*Define Dependent Environment Variables*). Variables that the
/// template sets are not overwritten.
fn set_identity_env(container: &mut Container, cluster: u64) {
    let field = |name: &str, path: &str| EnvVar {
        name: name.into(),
        value: None,
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector { api_version: None, field_path: path.into() }),
            ..Default::default()
        }),
    };

    let defaults = [
        field("POD_NAME", "metadata.name"),
        field("POD_UID", "metadata.uid"),
        field("POD_IP", "status.podIP"),
        field("POD_NAMESPACE", "metadata.namespace"),
        EnvVar { name: "GRISTMILL_CLUSTER".into(), value: Some(format!("{cluster:016x}")), value_from: None },
    ];
    let template_env = container.env.take().unwrap_or_default();
    let is_set_by_template = |name: &str| template_env.iter().any(|variable| variable.name == name);
    let missing = defaults.into_iter().filter(|variable| !is_set_by_template(&variable.name));
    container.env = Some(missing.chain(template_env.iter().cloned()).collect());
}

/// Label selector for the worker pods of a cluster.
pub fn selector(cluster: u64) -> String {
    let (label, component) = RECOMMENDED[1];
    format!("{CLUSTER}={cluster:016x},{label}={component}")
}

/// The cluster of a worker pod, from its labels.
pub(crate) fn cluster(pod: &Pod) -> Option<u64> {
    u64::from_str_radix(label(pod, CLUSTER)?, 16).ok()
}

/// The seat of a pod, from its labels.
pub fn seat(pod: &Pod) -> Option<Seat> {
    Some(Seat {
        pool: label(pod, POOL_LABEL).filter(|pool| !pool.is_empty())?.to_string(),
        generation: u32::from_str_radix(label(pod, GENERATION)?, 16).ok()?,
        index: label(pod, INDEX_LABEL)?.parse().ok()?,
    })
}

fn label<'p>(pod: &'p Pod, name: &str) -> Option<&'p str> {
    pod.metadata.labels.as_ref()?.get(name).map(String::as_str)
}

/// Converts a Kubernetes pod to the `Pod` type of the `cluster` crate. `None` if the pod has no name or UID, but pods
/// from an API server always have both.
pub(crate) fn engine_view(pod: &Pod) -> Option<pods::Pod> {
    let (phase, leaving, reason) = reason::standing(pod);
    let created = pod.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_millisecond());
    Some(pods::Pod {
        name: pod.metadata.name.clone()?,
        uid: pod.metadata.uid.clone()?,
        seat: seat(pod),
        term: label(pod, TERM).and_then(|term| term.parse().ok()).unwrap_or_default(),
        created_ms: u64::try_from(created).unwrap_or_default(),
        phase,
        leaving,
        reason,
    })
}

/// The worker's number of concurrent tasks, from `--slots` in its container's arguments. `None` if the flag is missing
/// or its value is not a number.
pub(crate) fn slots(spec: &PodSpec) -> Option<u32> {
    let container = spec.containers.iter().find(|container| container.name == CONTAINER)?;
    let arguments = || container.command.iter().flatten().chain(container.args.iter().flatten());
    if let Some(value) = arguments().find_map(|word| word.strip_prefix("--slots=")) {
        return value.parse().ok();
    }

    let flag_index = arguments().position(|word| word == "--slots")?;
    let value = arguments().nth(flag_index + 1)?;
    value.parse().ok()
}

/// Whether the worker container has `args`, so that flags can be appended. Without `args`, added flags would replace
/// the image's default command.
pub(crate) fn has_arguments(spec: &PodSpec) -> bool {
    spec.containers.iter().any(|container| container.name == CONTAINER && container.args.is_some())
}

/// Whether the template's worker may run user programs as processes. Assumed true if the container does not start
/// `worker` directly, because a wrapper command could pass any flag.
pub(crate) fn runs_programs(spec: &PodSpec) -> bool {
    let Some(container) = spec.containers.iter().find(|container| container.name == CONTAINER) else { return true };
    let words = container.args.clone().unwrap_or_default().join("=");
    let starts_worker_directly = container.command.is_none() && words.starts_with("worker");
    if !starts_worker_directly {
        return true;
    }
    words.contains("--processes=") && !words.contains("--processes=never")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn template(change: impl FnOnce(&mut Value)) -> PodTemplateSpec {
        let mut template = json!({"metadata": {}, "spec": {"containers": [{"name": "worker", "image": "i"}]}});
        change(&mut template);
        serde_json::from_value(template).expect("the JSON is a valid template")
    }

    fn seat_of(pool: &str, generation: u32, index: u32) -> Seat {
        Seat { pool: pool.into(), generation, index }
    }

    #[test]
    fn names_are_short_and_unique() {
        assert_eq!(name("gristmill", &seat_of("default", 0xbeef, 7)), Ok("gristmill-default-0000beef-7".into()));
        let pool = "p".repeat(MAX_POOL_NAME_BYTES);
        let mut names = std::collections::BTreeSet::new();
        for prefix in ["gristmill".to_string(), "r".repeat(53), "r".repeat(63), "abcd-efgh-ijkl-mnop-qrst".into()] {
            for seat in [seat_of(&pool, u32::MAX, 999_999), seat_of("a", 0, 0)] {
                let name = name(&prefix, &seat).expect("the name is valid");
                assert!(name.len() <= MAX_NAME_BYTES && !name.contains("--"), "{name}");
                assert!(name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-'), "{name}");
                assert!(names.insert(name));
            }
        }
        assert!(names.iter().any(|name| name.len() == MAX_NAME_BYTES));
        assert!(name("gristmill", &seat_of("a", 0, 1_000_000)).is_err());
        // An overlong pool name, which `pool::parse` would have rejected, gives an error and not a panic.
        assert!(name("gristmill", &seat_of(&"p".repeat(80), 0, 0)).is_err());
    }

    #[test]
    fn invalid_templates_are_rejected() {
        assert_eq!(check(&template(|_| ())), Ok(()));
        type Change = fn(&mut Value);
        let wrong: [(Change, &str); 7] = [
            (|t| t["spec"] = Value::Null, "template.spec is missing"),
            (|t| t["spec"]["containers"][0]["name"] = "other".into(), "needs one container named worker"),
            (
                |t| t["spec"]["containers"] = json!([{"name": "worker"}, {"name": "worker"}]),
                "needs one container named worker",
            ),
            (|t| t["spec"]["restartPolicy"] = "Always".into(), "must be Never"),
            (|t| t["spec"]["automountServiceAccountToken"] = true.into(), "must be false"),
            (
                |t| t["metadata"]["labels"] = json!({"gristmill.dev/term": "9"}),
                "gristmill.dev/term is set by gristmill",
            ),
            (|t| t["metadata"]["finalizers"] = json!(["a.b/c"]), "may only have labels and annotations"),
        ];
        for (change, says) in wrong {
            let found = check(&template(change)).expect_err(says);
            assert!(found.contains(says), "{found}");
        }
    }

    #[test]
    fn pods_are_read_back_by_their_labels() {
        let template = template(|_| ());
        let inputs =
            PodInputs { prefix: "gm", cluster: 0xabc, term: 12, owner: None, template: &template, capabilities: &[] };
        let seat = seat_of("default", 0xfeed_beef, 3);
        let mut pod = build(inputs, &seat).expect("the template is valid");
        assert_eq!(engine_view(&pod), None);
        pod.metadata.uid = Some("u-1".into());
        pod.metadata.creation_timestamp =
            serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("the time is valid");
        let known = engine_view(&pod).expect("the pod has a name and a UID");
        assert_eq!((known.seat, known.term, known.created_ms), (Some(seat), 12, 1_767_225_600_000));
        assert_eq!((cluster(&pod), known.name.as_str()), (Some(0xabc), "gm-default-feedbeef-3"));
        // A pod with an invalid index label has no seat, but still belongs to its cluster.
        pod.metadata.labels.as_mut().expect("the pod has labels").insert(INDEX_LABEL.into(), "many".into());
        assert_eq!((super::seat(&pod), cluster(&pod)), (None, Some(0xabc)));
    }

    #[test]
    fn values_set_by_the_template_are_kept() {
        let template = template(|t| {
            t["spec"]["hostname"] = "fixed".into();
            t["spec"]["subdomain"] = "workers".into();
            t["spec"]["containers"][0]["env"] =
                json!([{"name": "A", "value": "$(POD_UID)"}, {"name": "POD_NAME", "value": "own"}]);
        });
        let inputs =
            PodInputs { prefix: "gm", cluster: 1, term: 1, owner: None, template: &template, capabilities: &[] };
        let spec = build(inputs, &seat_of("a", 1, 0)).expect("the template is valid").spec.expect("the pod has a spec");
        assert_eq!((spec.hostname.as_deref(), spec.subdomain.as_deref()), (Some("fixed"), Some("workers")));
        let env = spec.containers[0].env.clone().unwrap_or_default();
        let names: Vec<&str> = env.iter().map(|env| env.name.as_str()).collect();
        assert_eq!(names, ["POD_UID", "POD_IP", "POD_NAMESPACE", "GRISTMILL_CLUSTER", "A", "POD_NAME"]);
        assert_eq!(env[5].value.as_deref(), Some("own"));
    }

    #[test]
    fn slots_are_parsed_from_the_arguments() {
        let of = |args: &[&str]| {
            let template = template(|t| t["spec"]["containers"][0]["args"] = json!(args));
            slots(&template.spec.expect("the pod has a spec"))
        };
        assert_eq!(of(&["worker", "--slots=3"]), Some(3));
        assert_eq!(of(&["worker", "--slots", "4", "--memory", "1GiB"]), Some(4));
        assert_eq!(of(&["worker", "--slots=$(SLOTS)"]), None);
        assert_eq!(of(&["worker"]), None);
    }
}
