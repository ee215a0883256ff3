//! Applies the user's `Choices` to the rendered manifests. The Helm chart (`k8s/deploy/chart`) makes the same changes
//! for the corresponding values.

use super::node::Node;
use super::{Choices, Error, document, print};

/// Name of the installation in the embedded manifests.
const NAME: &str = "gristmill";
/// Number of masters in the embedded manifests.
const MASTERS: u32 = 3;
/// The argument that selects the default store in the embedded manifests.
const FOLDER: &str = "--store=/srv/gristmill";
/// Name of the default store's volume in pods.
const VOLUME: &str = "store";
/// YAML path to the default pool's file within the ConfigMap of pools. There is no other pool.
const POOL: [&str; 2] = ["data", "default.yaml"];
/// With a remote store, workers cache their input. 4 GiB fits in their scratch volume.
const CACHE: &str = "--input-cache=4GiB";

/// Applies the choices to the documents.
pub(super) fn apply(documents: &mut Vec<Node>, choices: &Choices) -> Result<(), Error> {
    if let Some(namespace) = &choices.namespace {
        set_namespace(documents, namespace)?;
    }

    set_masters(documents, choices.masters)?;
    if let Some(image) = &choices.image {
        for (kind, name) in [("StatefulSet", NAME), ("Job", "gristmill-init")] {
            put_text(find(documents, kind, name)?, &["spec", "template", "spec", "containers", "0", "image"], image)?;
        }
        in_pool(documents, |pool| put_text(pool, &["template", "spec", "containers", "0", "image"], image))?;
    }

    if let Some(url) = &choices.store {
        set_store(documents, url)?;
    }
    Ok(())
}

fn set_namespace(documents: &mut [Node], namespace: &str) -> Result<(), Error> {
    for node in documents {
        match kind(node) {
            "Namespace" => put_text(node, &["metadata", "name"], namespace)?,
            _ => put_text(node, &["metadata", "namespace"], namespace)?,
        }
        if kind(node) == "RoleBinding" {
            put_text(node, &["subjects", "0", "namespace"], namespace)?;
        }
    }
    Ok(())
}

/// Sets the number of masters, and rewrites the list of peer addresses for that number and the namespace.
fn set_masters(documents: &mut [Node], masters: Option<u32>) -> Result<(), Error> {
    let set = find(documents, "StatefulSet", NAME)?;
    let namespace = at(set, &["metadata", "namespace"])?.text().unwrap_or_default().to_string();
    let masters = masters.unwrap_or(MASTERS);
    *at(set, &["spec", "replicas"])? = Node::Int(masters.into());
    let peers: Vec<_> =
        (0..masters).map(|index| format!("{NAME}-{index}.{NAME}-masters.{namespace}.svc:7070")).collect();
    put_text(find(documents, "ConfigMap", "gristmill-masters")?, &["data", "peers"], &peers.join(","))
}

fn set_store(documents: &mut Vec<Node>, url: &str) -> Result<(), Error> {
    let use_remote_store = |node: &mut Node, pod: &[&str]| -> Result<(), Error> {
        *argument(node, pod, FOLDER)? = Node::Text(format!("--store={url}"));
        remove(at(node, &[pod, &["volumes"]].concat())?, VOLUME)?;
        remove(at(node, &[pod, &["containers", "0", "volumeMounts"]].concat())?, VOLUME)
    };

    use_remote_store(find(documents, "StatefulSet", NAME)?, &["spec", "template", "spec"])?;
    in_pool(documents, |pool| {
        use_remote_store(pool, &["template", "spec"])?;
        let arguments = list(pool, &["template", "spec", "containers", "0", "args"])?;
        let memory =
            arguments.iter().position(|argument| argument.text().is_some_and(|text| text.starts_with("--memory=")));
        let place = memory.ok_or_else(|| Error::Rendering("argument --memory= of workers".into()))?;
        arguments.insert(place + 1, Node::Text(CACHE.into()));
        Ok(())
    })?;

    for name in ["gristmill-masters", "gristmill-workers"] {
        let port = [("port".into(), Node::Int(443)), ("protocol".into(), Node::Text("TCP".into()))];
        let rule = Node::Map(vec![("ports".into(), Node::List(vec![Node::Map(port.into())]))]);
        list(find(documents, "NetworkPolicy", name)?, &["spec", "egress"])?.push(rule);
    }

    find(documents, "PersistentVolumeClaim", "gristmill-store")?;
    documents.retain(|node| !(kind(node) == "PersistentVolumeClaim" && is_called(node, "gristmill-store")));
    Ok(())
}

/// Edits the pool's file, which is YAML inside of a string.
fn in_pool(documents: &mut [Node], change: impl FnOnce(&mut Node) -> Result<(), Error>) -> Result<(), Error> {
    let file = at(find(documents, "ConfigMap", "gristmill-pools")?, &POOL)?;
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

fn at<'n>(node: &'n mut Node, path: &[&str]) -> Result<&'n mut Node, Error> {
    let what = format!("{} in a {}", path.join("."), kind(node));
    node.at_mut(path).ok_or(Error::Rendering(what))
}

fn list<'n>(node: &'n mut Node, path: &[&str]) -> Result<&'n mut Vec<Node>, Error> {
    at(node, path)?.list_mut().ok_or_else(|| Error::Rendering(format!("list {}", path.join("."))))
}

/// Finds the argument that begins with `start` in a pod's first container.
fn argument<'n>(node: &'n mut Node, pod: &[&str], start: &str) -> Result<&'n mut Node, Error> {
    let path: Vec<&str> = pod.iter().copied().chain(["containers", "0", "args"]).collect();
    let found = list(node, &path)?.iter_mut().find(|node| node.text().is_some_and(|text| text.starts_with(start)));
    found.ok_or_else(|| Error::Rendering(format!("argument {start}")))
}

/// Replaces the string at `path`. Fails if the value is missing or is not a string.
fn put_text(node: &mut Node, path: &[&str], text: &str) -> Result<(), Error> {
    let place = at(node, path)?;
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
    if items.len() + 1 == before { Ok(()) } else { Err(Error::Rendering(format!("one item {name}"))) }
}
