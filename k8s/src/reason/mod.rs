//! Explains why a pod is pending, terminating or ended: translates a Kubernetes Pod into the `cluster` crate's `Phase`
//! and `Reason`. No I/O.
//!
//! Kubernetes reports the cause in several places: pod conditions, the pod's own reason, and the states of its
//! containers. The most specific cause is used. Events are ignored, because Kubernetes delivers them only on a
//! best-effort basis.
//!
//! Sources: *Pod v1 core* in the API reference (`PodStatus`, `PodCondition`, `ContainerStateWaiting`,
//! `ContainerStateTerminated`), and in the documentation *Pod Lifecycle*, *Disruptions* (pod disruption conditions) and
//! *Node-pressure Eviction*.

use gristmill_cluster::node::pods::{Phase, Reason};
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateTerminated, ContainerStatus, Pod, PodCondition, PodStatus, ResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::client::line;
use crate::pod::CONTAINER;

/// Maximum number of bytes in a reason's word, which is a short code such as "Evicted".
const MAX_WORD_BYTES: usize = 64;
/// Maximum number of bytes in a reason's text.
const MAX_TEXT_BYTES: usize = 256;

/// The reason word by which the leader recognises a container that ran out of memory.
const OUT_OF_MEMORY: &str = gristmill_cluster::control::pools::decide::OUT_OF_MEMORY;

/// Builds a one-line `Reason`. Truncates the word to 64 bytes and the text to 256.
pub(crate) fn reason(word: &str, text: &str) -> Reason {
    Reason { word: cut(&line(word), MAX_WORD_BYTES), text: cut(&line(text), MAX_TEXT_BYTES) }
}

/// Cuts a text to at most `bytes` bytes, at a character boundary.
pub(crate) fn cut(text: &str, bytes: usize) -> String {
    text[..text.floor_char_boundary(bytes)].to_string()
}

/// A pod's phase, whether it is about to be deleted, and the reason for its state.
pub(crate) fn standing(pod: &Pod) -> (Phase, bool, Option<Reason>) {
    let empty = PodStatus::default();
    let status = pod.status.as_ref().unwrap_or(&empty);
    let phase = phase(status);
    let leaving = leaving(pod, status);
    let reason = match phase {
        Phase::Ended => ended(pod, status),
        _ if leaving => pod_reason(status).or_else(|| disrupted(status)).or_else(|| deleted(pod)),
        Phase::Pending => waiting(status).or_else(|| unscheduled(status)).or_else(|| pod_reason(status)),
        // Kubernetes sets a reason on a running pod if its node is unreachable (`NodeLost`).
        Phase::Running => pod_reason(status),
    };
    (phase, leaving, reason)
}

/// The phase of the worker container, not of the pod. Once that container has terminated, the pod is treated as ended,
/// since `restartPolicy` is `Never` (*Pod Lifecycle*, container restart policy). Other containers may keep running: a
/// service mesh's proxy may never exit.
fn phase(status: &PodStatus) -> Phase {
    let state = worker(status).and_then(|container| container.state.as_ref());
    match (status.phase.as_deref(), state) {
        (Some("Succeeded" | "Failed"), _) => Phase::Ended,
        (_, Some(ContainerState { terminated: Some(_), .. })) => Phase::Ended,
        (_, Some(ContainerState { running: Some(_), .. })) => Phase::Running,
        (_, Some(ContainerState { waiting: Some(_), .. })) => Phase::Pending,
        // `Unknown`: the node has stopped reporting. Assume that the pod still runs.
        (Some("Running" | "Unknown"), None) => Phase::Running,
        _ => Phase::Pending,
    }
}

fn worker(status: &PodStatus) -> Option<&ContainerStatus> {
    status.container_statuses.iter().flatten().find(|container| container.name == CONTAINER)
}

/// Whether the pod is being deleted (*ObjectMeta*, `deletionTimestamp`) or is about to be (*Disruptions*). Kubernetes
/// sets the `DisruptionTarget` condition before it deletes a pod, and clears it if the deletion does not happen.
fn leaving(pod: &Pod, status: &PodStatus) -> bool {
    pod.metadata.deletion_timestamp.is_some() || condition(status, "DisruptionTarget", "True").is_some()
}

fn condition<'s>(status: &'s PodStatus, kind: &str, value: &str) -> Option<&'s PodCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind && condition.status == value)
}

/// Why the pod ended. Prefers the most specific cause. The pod's `status.reason` comes first, because it names a cause
/// outside the container, such as an eviction. An out-of-memory kill takes precedence over a disruption, because it
/// explains the exit better.
fn ended(pod: &Pod, status: &PodStatus) -> Option<Reason> {
    if let Some(reason) = pod_reason(status) {
        return Some(reason);
    }

    let end = worker(status).and_then(termination);
    if let Some(end) = end
        && end.reason.as_deref() == Some(OUT_OF_MEMORY)
    {
        return Some(reason(OUT_OF_MEMORY, &out_of_memory_text(pod, status, end)));
    }

    if let Some(reason) = disrupted(status) {
        return Some(reason);
    }

    if let Some(end) = end {
        let word = end.reason.as_deref().unwrap_or("Ended");
        return Some(reason(word, &exit(end)));
    }
    other_container(status).or_else(|| deleted(pod))
}

fn termination(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container.state.as_ref()?.terminated.as_ref()
}

/// The pod's own reason (*PodStatus*, `reason` and `message`): "Evicted" (*Node-pressure Eviction*), "DeadlineExceeded"
/// (`activeDeadlineSeconds`), "Preempting" (the kubelet made room for a critical pod), "NodeLost", "Terminated" and
/// "NodeShutdown" (*Node Shutdowns*), "NodeAffinity", "OutOfcpu", "OutOfmemory", "UnexpectedAdmissionError" (the kubelet did not
/// admit it).
fn pod_reason(status: &PodStatus) -> Option<Reason> {
    let word = status.reason.as_deref().filter(|word| !word.is_empty())?;
    Some(reason(word, status.message.as_deref().unwrap_or_default()))
}

/// The reason of the `DisruptionTarget` condition (*Disruptions*): "PreemptionByScheduler", "DeletionByTaintManager",
/// "EvictionByEvictionAPI", "DeletionByPodGC", "TerminationByKubelet".
fn disrupted(status: &PodStatus) -> Option<Reason> {
    let condition = condition(status, "DisruptionTarget", "True")?;
    let word = condition.reason.as_deref().filter(|word| !word.is_empty()).unwrap_or("DisruptionTarget");
    Some(reason(word, condition.message.as_deref().unwrap_or_default()))
}

fn deleted(pod: &Pod) -> Option<Reason> {
    let deadline = pod.metadata.deletion_timestamp.as_ref()?;
    Some(reason("Deleted", &format!("it is being deleted and has until {} to exit", deadline.0)))
}

/// Why a container cannot start (*ContainerStateWaiting*, `reason`): "ErrImagePull", "ImagePullBackOff", "InvalidImageName",
/// "ErrImageNeverPull", "CreateContainerConfigError", "CreateContainerError", "RunContainerError", "CrashLoopBackOff" (of an
/// init container). "ContainerCreating" and "PodInitializing" are normal steps of a start and are skipped (*Images*, *Debug
/// Pods*).
fn waiting(status: &PodStatus) -> Option<Reason> {
    let first = worker(status).into_iter();
    let init = status.init_container_statuses.iter().flatten();
    let others = status.container_statuses.iter().flatten().filter(|container| container.name != CONTAINER);
    first.chain(init).chain(others).find_map(|container| {
        let waits = container.state.as_ref()?.waiting.as_ref()?;
        let word = waits.reason.as_deref()?;
        if matches!(word, "" | "ContainerCreating" | "PodInitializing") {
            return None;
        }

        let text = waits.message.as_deref().unwrap_or_default();
        match container.name.as_str() {
            CONTAINER => Some(reason(word, text)),
            name => Some(reason(word, &format!("container {name}: {text}"))),
        }
    })
}

/// Why the pod has no node (*PodCondition* `PodScheduled`): "Unschedulable", with the resources that are lacking, or
/// "SchedulingGated" (*Pod Scheduling Readiness*).
fn unscheduled(status: &PodStatus) -> Option<Reason> {
    let condition = condition(status, "PodScheduled", "False")?;
    let word = condition.reason.as_deref().filter(|word| !word.is_empty()).unwrap_or("Unschedulable");
    Some(reason(word, condition.message.as_deref().unwrap_or_default()))
}

/// The failure of a container other than the worker. For example, a failed init container fails the pod before the
/// worker starts (*Init Containers*).
fn other_container(status: &PodStatus) -> Option<Reason> {
    let init = status.init_container_statuses.iter().flatten();
    let others = status.container_statuses.iter().flatten().filter(|container| container.name != CONTAINER);
    init.chain(others).find_map(|container| {
        let end = termination(container).filter(|end| end.exit_code != 0)?;
        let text = format!("container {}: {}", container.name, exit(end));
        Some(reason(end.reason.as_deref().unwrap_or("Error"), &text))
    })
}

/// Exit code, signal and message of a terminated container (*ContainerStateTerminated*).
fn exit(end: &ContainerStateTerminated) -> String {
    let mut text = format!("exit code {}", end.exit_code);
    if let Some(signal) = end.signal
        && signal != 0
    {
        text.push_str(&format!(", signal {signal}"));
    }
    if let Some(message) = &end.message {
        text.push_str(&format!(": {message}"));
    }
    text
}

/// Describes an out-of-memory kill, including the memory limit. Uses the actual limit if it is known
/// (`ContainerStatus.resources`, which reflects resizes), and otherwise the limit in the pod's spec.
fn out_of_memory_text(pod: &Pod, status: &PodStatus, end: &ContainerStateTerminated) -> String {
    let actual = worker(status).and_then(|container| memory_limit(container.resources.as_ref()));
    let requested = pod.spec.as_ref().and_then(|spec| {
        let container = spec.containers.iter().find(|container| container.name == CONTAINER)?;
        let container_limit = memory_limit(container.resources.as_ref());
        let pod_limit = memory_limit(spec.resources.as_ref());
        container_limit.or(pod_limit)
    });
    match actual.or(requested) {
        Some(limit) => format!("{}, its memory limit is {}", exit(end), limit.0),
        None => format!("{}, it has no memory limit: its node ran out of memory", exit(end)),
    }
}

fn memory_limit(resources: Option<&ResourceRequirements>) -> Option<&Quantity> {
    resources?.limits.as_ref()?.get("memory")
}

#[cfg(test)]
mod tests;
