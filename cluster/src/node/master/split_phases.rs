//! Jobs whose phases run separately: a `--phase map` job stores its segments as its output, and a `--phase reduce` job
//! reads them later. This module creates the segment index of the map job and the plan of the reduce job.
//!
//! The output of a map job is an ordinary output folder. Its parts are segment files, one for each map task. An index
//! in the same folder records the position of each segment and the spec of the job.

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::job_error::Reason;
use prost::Message as _;

use super::MasterEnv;
use super::operations::{Operations, never, step_failed};
use crate::control::commit::Publication;
use crate::control::job::Job;
use crate::control::master::EffectError;
use crate::node::{index, objects};
use crate::store::{Kind, Name};
use gristmill_engine::output::commit::{Manifest, SUCCESS};

/// Name of the segment index in the output of a `--phase map` job.
const INDEX: &str = "_segments";
/// Maximum number of segments in the output of a `--phase map` job. This bounds the size of its index.
pub(super) const MAX_SEGMENTS: u64 = 4 << 20;

/// Name of the segment file of map `n`.
pub(super) fn segments_name(n: usize) -> String {
    format!("segments-{n:05}")
}

impl<E: MasterEnv> Operations<E> {
    /// Creates the segment index of a `--phase map` job. Returns the index's file name and content.
    pub(super) async fn index_of(&self, publication: &Publication) -> Result<(String, Vec<u8>), EffectError> {
        let state = self.state();
        let job = state
            .job(publication.job)
            .ok_or_else(|| EffectError::Later("the job is not in this master's state".into()))?;
        let digest = job.plan.as_ref().map(|plan| plan.plan.clone()).unwrap_or_default();
        let plan = self.plan_file(job).await?;

        let mut index = wire::StoredHalf { spec: Some((*job.spec).clone()), plan: digest, ..Default::default() };
        index.inputs = plan.objects.into_iter().map(|object| object.name).collect();
        index.reduces = plan.reduces;

        for object in &publication.objects {
            let name = format!("{}.index", object.from);
            let bytes = objects::whole(&self.env, &name).await.map_err(step_failed(Reason::Output))?;
            let damaged = || EffectError::Later(format!("{name} is damaged"));
            let map_index = index::decode(&bytes).ok_or_else(damaged)?;
            index.maps.push(map_index);
        }
        Ok((INDEX.into(), index.encode_to_vec()))
    }

    /// Plans a `--phase reduce` job, which reads the segments of an earlier map job.
    pub(super) async fn plan_reduce_phase(&self, job: &Job) -> Result<wire::PlanFile, EffectError> {
        let folder = job.spec.inputs.first().map(|input| input.trim_end_matches('/')).unwrap_or_default();
        let bad_input = |why: String| never(Reason::Input, why, "name the output of a `--phase map` job");
        let folder = Name::new(folder).map_err(|e| bad_input(e.to_string()))?;

        let not_an_output = || bad_input(format!("{folder} is not the output of a job (it has no {SUCCESS})"));
        let success = folder.join(SUCCESS).map_err(|e| bad_input(e.to_string()))?;
        let success = match objects::whole(&self.env, success.as_str()).await {
            Err(e) if e.kind == Kind::NotFound => return Err(not_an_output()),
            read => read.map_err(step_failed(Reason::Input))?,
        };
        let manifest =
            Manifest::from_bytes(&success).map_err(|e| bad_input(format!("cannot read {folder}/{SUCCESS}: {e}")))?;
        if !manifest.segments {
            return Err(bad_input(format!("{folder} is the output of a whole job, not of a `--phase map` job")));
        }

        let index = folder.join(INDEX).map_err(|e| bad_input(e.to_string()))?;
        let index = objects::whole(&self.env, index.as_str()).await.map_err(step_failed(Reason::Input))?;
        let index = wire::StoredHalf::decode(&index[..])
            .map_err(|e| bad_input(format!("cannot read {folder}/{INDEX}: {e}")))?;
        self.check_same_job(job, &folder, &index)?;

        let mut plan = wire::PlanFile { reduces: index.reduces, ..wire::PlanFile::default() };
        plan.objects.extend(index.inputs.into_iter().map(|name| wire::PlannedObject { name, ..Default::default() }));
        for (part, map_index) in manifest.parts.iter().zip(index.maps) {
            let name = folder.join(&part.name).map_err(|e| bad_input(e.to_string()))?;
            plan.segments.push(wire::StoredSegments { name: name.as_str().into(), slots: map_index.slots });
        }

        if plan.segments.len() != manifest.parts.len() {
            return Err(bad_input(format!("{INDEX} and {SUCCESS} in {folder} belong to different jobs")));
        }
        Ok(plan)
    }

    /// Checks that this job has the same app, flags, format and number of reducers as the map job.
    fn check_same_job(&self, job: &Job, folder: &Name, index: &wire::StoredHalf) -> Result<(), EffectError> {
        let map_spec = index.spec.clone().unwrap_or_default();
        let app = |spec: &gristmill_proto::v1::JobSpec| {
            let app = spec.app.clone().unwrap_or_default();
            let mut words = vec![app.name];
            words.extend(app.arguments);
            words.join(" ")
        };
        let refused = |why: String| {
            never(Reason::Arguments, why, "use the same app, flags and --input-format as in the `--phase map` job")
        };

        if app(&map_spec) != app(&job.spec) {
            return Err(refused(format!("{folder} was mapped by {:?}, not by {:?}", app(&map_spec), app(&job.spec))));
        }

        if map_spec.format != job.spec.format {
            return Err(refused(format!(
                "{folder} was mapped with format {:?}, not {:?}",
                map_spec.format, job.spec.format
            )));
        }

        if job.spec.reducers != 0 && job.spec.reducers != index.reduces {
            let text = format!("{folder} is divided into {} parts, not {}", index.reduces, job.spec.reducers);
            return Err(never(Reason::Arguments, text, "leave --reducers out, or run the `--phase map` job again"));
        }
        Ok(())
    }
}
