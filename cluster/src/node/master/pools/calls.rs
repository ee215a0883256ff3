//! The calls that create and delete the pods of workers. The last output of a failed pod is stored before the pod is
//! deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1 as api;
use prost::Message as _;

use crate::control::commit;
use crate::control::pools::decide::Action;
use crate::control::task::truncate;
use crate::node::env::Note;
use crate::node::master::consensus::Consensus;
use crate::node::master::driver::Driver;
use crate::node::master::{Log, MasterEnv};
use crate::node::objects;
use crate::node::pods::{Event, Pods, Refusal};

/// Maximum number of bytes that are saved from the end of a failed pod's output.
const MAX_OUTPUT_BYTES: u32 = 64 << 10;
/// Maximum number of lines that are saved from the end of a failed pod's output.
const MAX_OUTPUT_LINES: usize = 200;
/// Maximum length of the last line that is quoted from a failed pod's output, in bytes.
const MAX_LINE_BYTES: usize = 256;

/// Result of a call.
pub(super) enum Done {
    Nothing,
    Created {
        pool: String,
    },
    NotCreated {
        pool: String,
        refusal: Refusal,
    },
    /// A failed pod, given by UID, was deleted. `line` is the last line of its output.
    LastOutput {
        pod: String,
        line: String,
    },
    /// Deleting the pod with this name failed.
    NotDeleted {
        pod: String,
        refusal: Refusal,
    },
}

/// For each ended pod, by UID: the jobs that had tasks or results on it, and why it ended.
pub(super) type Lost = BTreeMap<String, (BTreeSet<u64>, String)>;

/// Makes the calls of one round.
pub(super) struct Calls<'c, E: MasterEnv> {
    pub(super) env: &'c E,
    pub(super) log: &'c Log<E>,
    pub(super) consensus: &'c Consensus<E>,
    pub(super) driver: &'c Arc<Driver<E>>,
    pub(super) pods: &'c dyn Pods,
    pub(super) term: u64,
    pub(super) lost: &'c Lost,
    /// UIDs of the pods that had never had a worker when the round began.
    pub(super) unused: &'c BTreeSet<&'c str>,
}

impl<E: MasterEnv> Calls<'_, E> {
    /// Whether this node still believes that it leads in this term, without asking a quorum.
    fn leads(&self) -> bool {
        let leads = self.driver.leading().as_ref().is_some_and(|leading| leading.master.term() == self.term);
        leads && self.consensus.has_quorum() && self.log.leadership().term == self.term
    }

    /// Creates or deletes a pod. The call may have waited in a queue, so first checks that this node still leads.
    /// Before deleting a pod as unused, also checks that no worker has registered from it meanwhile.
    pub(super) async fn call(&self, action: Action) -> Done {
        if !self.leads() {
            return Done::Nothing;
        }

        match action {
            Action::Make(seat) => match self.pods.make(&seat, self.term).await {
                Ok(()) => Done::Created { pool: seat.pool },
                Err(refusal) => Done::NotCreated { pool: seat.pool, refusal },
            },
            Action::Delete { name, uid, why, failed, unused } => {
                let line = if failed { self.handle_failed_pod(&name, &uid, why).await } else { None };
                if !self.leads() {
                    return Done::Nothing;
                }
                if unused && self.has_worker(&uid) {
                    return Done::Nothing;
                }
                match self.pods.delete(&name, &uid).await {
                    Ok(()) => line.map_or(Done::Nothing, |line| Done::LastOutput { pod: uid, line }),
                    Err(refusal) => Done::NotDeleted { pod: name, refusal },
                }
            }
            Action::Retire { .. } | Action::Gone { .. } | Action::Leaves { .. } => Done::Nothing,
        }
    }

    /// Whether the worker of this pod takes tasks.
    fn has_worker(&self, uid: &str) -> bool {
        let leading = self.driver.leading();
        let Some(leading) = leading.as_ref() else { return false };
        leading.master.pod_workers().any(|worker| worker.uid == uid && !worker.draining)
    }

    /// Saves the last output of a failed pod, and publishes an event about the failure. Returns the last line of the
    /// output if the pod has failed to start. A pod's output is lost when the pod is deleted, so nothing is saved if
    /// somebody else deletes the pod first.
    async fn handle_failed_pod(&self, name: &str, uid: &str, why: String) -> Option<String> {
        let output = self.pods.last_output(name, uid, knob!(MAX_OUTPUT_BYTES, 8, 64)).await;
        if let Some((jobs, why)) = self.lost.get(uid) {
            self.store_output(jobs, name, uid, why, &output).await;
        }

        // An app that ran there may have printed records, which only the logs of its jobs may show.
        let is_failed_start = self.unused.contains(uid) && !self.has_worker(uid);
        let line = if is_failed_start { output.lines().rfind(|line| !line.trim().is_empty()) } else { None };
        let line = line.map(|line| truncate(line.into(), knob!(MAX_LINE_BYTES, 4, 16)));
        let text = match &line {
            Some(line) => format!("{why}; its last log line: {line}"),
            None => why,
        };

        let max_event_bytes = 1 << 10;
        let text = truncate(text, max_event_bytes);
        let pod = Some((name.to_string(), uid.to_string()));
        self.pods.publish_event(&Event { pod, reason: "WorkerLost".into(), text, warning: true }).await;
        line
    }

    /// Stores the end of a pod's output beside the task logs of these jobs.
    async fn store_output(&self, jobs: &BTreeSet<u64>, name: &str, uid: &str, why: &str, output: &str) {
        if jobs.is_empty() {
            return;
        }

        let time_ms = self.env.wall_ms();
        let task = format!("pod {name}");
        let skipped = output.lines().count().saturating_sub(knob!(MAX_OUTPUT_LINES, 0, 1));
        let last_lines = output.lines().skip(skipped);
        let lines = std::iter::once(why).chain(last_lines).map(|line| api::LogLine {
            time_ms,
            task: task.clone(),
            worker: name.to_string(),
            line: line.to_string(),
            ..Default::default()
        });

        let file = Arc::new(wire::LogFile { lines: lines.collect() }.encode_to_vec());
        let state = self.consensus.state();
        for job in jobs {
            // The logs of a pass are stored under its parent job.
            let job = state.job(*job).and_then(|job| job.parent()).unwrap_or(*job);
            let name = commit::log_of_pod(state.cluster(), job, uid);
            if let Err(e) = objects::put(self.env, &name, file.clone()).await {
                self.env.note(Note::Trouble { what: format!("cannot store the log of {task}: {e}") });
            }
        }
    }
}
