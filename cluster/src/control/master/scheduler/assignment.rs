//! Builds the message that assigns a task, and identifies the objects that the task leaves in its worker's cache.

use bytes::Bytes;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::Phase;
use wire::assignment::Kind;

use super::ActiveJob;
use crate::control::commit;
use crate::control::ids::{AttemptId, Stage, TaskId, tag};

impl ActiveJob {
    /// Digests (`ids::tag`) of the input object that a task reads, and of the part of a dataset that it writes.
    pub(crate) fn objects_of(&self, task: TaskId) -> (Option<u64>, Option<u64>) {
        let record = &self.record;
        let reads = if task.stage == Stage::Map { self.maps_wait.tag(task.partition) } else { None };

        let (last_stage, _) = record.last_stage();
        let part = match record.parent() {
            Some(parent) if task.stage == last_stage => {
                commit::dataset_part(self.cluster, parent, &record.spec.output, task.partition)
            }
            _ => None,
        };
        let writes = part.map(|name| tag(&[name.as_bytes()]));
        (reads, writes)
    }

    /// The message that assigns a task to a worker.
    pub(crate) fn assignment(&self, task: TaskId, attempt: AttemptId, given_ms: u64, level: u32) -> wire::Assignment {
        let record = &self.record;
        let survey = record.survey.as_ref().and_then(|survey| survey.result.as_ref());
        let kind = match task.stage {
            Stage::Survey => Kind::Survey(wire::SurveyTask {}),
            Stage::Map => Kind::Map(wire::MapTask {
                survey: survey.map(|result| wire::SurveyResult {
                    attempt: Some(result.attempt.into()),
                    digest: Bytes::copy_from_slice(&result.digest),
                }),
                store_segments: record.phase() == Phase::Map,
            }),
            _ => Kind::Reduce(wire::ReduceTask { from_manifest: record.phase() == Phase::Reduce }),
        };

        wire::Assignment {
            task: Some(task.write(attempt, record.epoch)),
            job_name: self.name.clone(),
            spec: self.spec.clone(),
            maps: u32::try_from(record.maps.len()).unwrap_or(u32::MAX),
            reduces: record.plan.as_ref().map_or(0, |plan| plan.reduces),
            cluster: self.cluster,
            plan: self.plan.as_ref().map(|plan| Bytes::copy_from_slice(&plan.digest)).unwrap_or_default(),
            kind: Some(kind),
            given_ms,
            parent: record.parent().unwrap_or(0),
            level,
            principal: record.principal.to_string(),
            alone: false,
            share: 0,
        }
    }
}
