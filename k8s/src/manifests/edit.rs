//! Applies the user's `Choices` to the rendered manifests. The Helm chart (`k8s/deploy/chart`) makes the same changes
//! for the corresponding values.

use super::node::Node;
use super::{Choices, Error, document, print};

/// Name of the installation in the embedded manifests.
const NAME: &str = "gristmill";
/// Number of masters in the embedded manifests.
const MASTERS: u32 = 3;
/// The argument that selects the default store in the embedded manifests.
const DEFAULT_STORE_ARGUMENT: &str = "--store=/srv/gristmill";
/// Name of the default store's volume in pods.
const STORE_VOLUME: &str = "store";
/// YAML path to the default pool's file within the ConfigMap of pools. There is no other pool.
const POOL_PATH: [&str; 2] = ["data", "default.yaml"];
/// With a remote store, workers cache their input. 4 GiB fits in their scratch volume.
const CACHE_ARGUMENT: &str = "--input-cache=4GiB";

/// Applies the choices to the documents.
pub(super) fn apply(documents: &mut Vec<Node>, choices: &Choices) -> Result<(), Error> {
    if let Some(namespace) = &choices.namespace {
        set_namespace(documents, namespace)?;
    }

    set_masters(documents, choices.masters)?;
    if let Some(image) = &choices.image {
        for (kind, name) in [("StatefulSet", NAME), ("Job", "gristmill-init")] {
            let workload = find(documents, kind, name)?;
            set_text(workload, &["spec", "template", "spec", "containers", "0", "image"], image)?;
        }
        edit_pool(documents, |pool| set_text(pool, &["template", "spec", "containers", "0", "image"], image))?;
    }

    if let Some(url) = &choices.store {
        set_store(documents, url)?;
    }
    Ok(())
}

fn set_namespace(documents: &mut [Node], namespace: &str) -> Result<(), Error> {
    for node in documents {
        match kind(node) {
            "Namespace" => set_text(node, &["metadata", "name"], namespace)?,
            _ => set_text(node, &["metadata", "namespace"], namespace)?,
        }
        if kind(node) == "RoleBinding" {
            set_text(node, &["subjects", "0", "namespace"], namespace)?;
        }
    }
    Ok(())
}

/// Sets the number of masters, and rewrites the list of peer addresses for that number and the namespace.
fn set_masters(documents: &mut [Node], masters: Option<u32>) -> Result<(), Error> {
    let set = find(documents, "StatefulSet", NAME)?;
    let namespace_field = field(set, &["metadata", "namespace"])?;
    let namespace = namespace_field.text().unwrap_or_default().to_string();
    let masters = masters.unwrap_or(MASTERS);
    *field(set, &["spec", "replicas"])? = Node::Int(masters.into());
    let peers: Vec<_> =
        (0..masters).map(|index| format!("{NAME}-{index}.{NAME}-masters.{namespace}.svc:7070")).collect();
    let config_map = find(documents, "ConfigMap", "gristmill-masters")?;
    set_text(config_map, &["data", "peers"], &peers.join(","))
}

fn set_store(documents: &mut Vec<Node>, url: &str) -> Result<(), Error> {
    let masters = find(documents, "StatefulSet", NAME)?;
    use_remote_store(masters, &["spec", "template", "spec"], url)?;
    edit_pool(documents, |pool| {
        use_remote_store(pool, &["template", "spec"], url)?;
        add_input_cache(pool)
    })?;

    for name in ["gristmill-masters", "gristmill-workers"] {
        let policy = find(documents, "NetworkPolicy", name)?;
        let egress_rules = list(policy, &["spec", "egress"])?;
        egress_rules.push(https_rule());
    }

    // Fail if there is no claim to remove.
    find(documents, "PersistentVolumeClaim", "gristmill-store")?;
    let is_store_claim = |node: &Node| kind(node) == "PersistentVolumeClaim" && is_called(node, "gristmill-store");
    documents.retain(|node| !is_store_claim(node));
    Ok(())
}

fn use_remote_store(node: &mut Node, pod_path: &[&str], url: &str) -> Result<(), Error> {
    let store_argument = argument(node, pod_path, DEFAULT_STORE_ARGUMENT)?;
    *store_argument = Node::Text(format!("--store={url}"));

    let volumes_path = [pod_path, &["volumes"]].concat();
    remove(field(node, &volumes_path)?, STORE_VOLUME)?;

    let mounts_path = [pod_path, &["containers", "0", "volumeMounts"]].concat();
    remove(field(node, &mounts_path)?, STORE_VOLUME)
}

fn add_input_cache(pool: &mut Node) -> Result<(), Error> {
    let arguments = list(pool, &["template", "spec", "containers", "0", "args"])?;
    let Some(memory_index) = arguments.iter().position(|argument| starts_with(argument, "--memory=")) else {
        return Err(Error::Rendering("argument --memory= of workers".into()));
    };
    arguments.insert(memory_index + 1, Node::Text(CACHE_ARGUMENT.into()));
    Ok(())
}

/// The rule of a NetworkPolicy that allows HTTPS.
fn https_rule() -> Node {
    let port = Node::Map(vec![("port".into(), Node::Int(443)), ("protocol".into(), Node::Text("TCP".into()))]);
    Node::Map(vec![("ports".into(), Node::List(vec![port]))])
}

fn starts_with(node: &Node, prefix: &str) -> bool {
    node.text().is_some_and(|text| text.starts_with(prefix))
}

/// Edits the pool's file, which is YAML inside of a string.
fn edit_pool(documents: &mut [Node], change: impl FnOnce(&mut Node) -> Result<(), Error>) -> Result<(), Error> {
    let config_map = find(documents, "ConfigMap", "gristmill-pools")?;
    let file = field(config_map, &POOL_PATH)?;
    let mut pool = document(file.text().unwrap_or_default())?;
    change(&mut pool)?;
    *file = Node::Text(print(&pool)?);
    Ok(())
}

fn find<'n>(documents: &'n mut [Node], wanted_kind: &str, name: &str) -> Result<&'n mut Node, Error> {
    let found = documents.iter_mut().find(|node| kind(node) == wanted_kind && is_called(node, name));
    found.ok_or_else(|| Error::Rendering(format!("{wanted_kind} {name}")))
}

fn kind(node: &Node) -> &str {
    node.at(&["kind"]).and_then(Node::text).unwrap_or_default()
}

fn is_called(node: &Node, name: &str) -> bool {
    node.at(&["metadata"]).is_some_and(|metadata| metadata.is_named(name))
}

fn field<'n>(node: &'n mut Node, path: &[&str]) -> Result<&'n mut Node, Error> {
    let description = format!("{} in a {}", path.join("."), kind(node));
    node.at_mut(path).ok_or(Error::Rendering(description))
}

fn list<'n>(node: &'n mut Node, path: &[&str]) -> Result<&'n mut Vec<Node>, Error> {
    field(node, path)?.list_mut().ok_or_else(|| Error::Rendering(format!("list {}", path.join("."))))
}

/// Finds the argument that begins with `start` in a pod's first container.
fn argument<'n>(node: &'n mut Node, pod: &[&str], start: &str) -> Result<&'n mut Node, Error> {
    let path = [pod, &["containers", "0", "args"]].concat();
    let arguments = list(node, &path)?;
    let found = arguments.iter_mut().find(|argument| starts_with(argument, start));
    found.ok_or_else(|| Error::Rendering(format!("argument {start}")))
}

/// Replaces the string at `path`. Fails if the value is missing or is not a string.
fn set_text(node: &mut Node, path: &[&str], text: &str) -> Result<(), Error> {
    let place = field(node, path)?;
    if place.text().is_none() {
        return Err(Error::Rendering(format!("text {}", path.join("."))));
    }
    *place = Node::Text(text.into());
    Ok(())
}

fn remove(items: &mut Node, name: &str) -> Result<(), Error> {
    let items = items.list_mut().ok_or_else(|| Error::Rendering(format!("list with {name}")))?;
    let before = items.len();
    items.retain(|node| !node.is_named(name));
    let removed_count = before - items.len();
    if removed_count == 1 { Ok(()) } else { Err(Error::Rendering(format!("one item {name}"))) }
}
