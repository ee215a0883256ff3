//! Lists the objects that a job reads, for its plan.
//!
//! All passes of a job with steps must read the same objects, as in a local run. So the first pass stores the object
//! list of each input in the job's scratch folder, and all passes are planned from these lists. If two masters store a
//! list, the first write wins. Workers fail the job if a listed object has changed since. For a job that appends to a
//! table, `append` selects the new objects.

pub(super) mod append;
mod find;

use std::sync::Arc;

use gristmill_engine::input::Hidden;
use gristmill_engine::steps::flags::KEPT_APART;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{JobSpec, job_error::Reason};
use prost::Message as _;

use super::MasterEnv;
use super::operations::{Operations, never, step_failed};
use crate::control::job::Job;
use crate::control::master::EffectError;
use crate::control::passes::{Steps, is_within};
use crate::control::{commit, ids};
use crate::node::objects;
use crate::store::{Kind, Meta, Name, Store as _};

type Listed = Result<Vec<wire::PlannedObject>, EffectError>;

impl<E: MasterEnv> Operations<E> {
    /// The objects that a job or a pass reads, in the order of their names.
    pub(super) async fn inputs(&self, job: &Job) -> Listed {
        let state = self.state();
        let patterns = &job.spec.inputs;
        let Some(parent) = job.parent() else {
            return self.list_input(job, ("", patterns)).await;
        };
        let parent = state.job(parent).ok_or_else(|| EffectError::Later("the job of this pass has ended".into()))?;
        let steps = Steps::of(&parent.spec).map_err(|e| never(Reason::Arguments, e, ""))?;
        let inputs = Vec::from_iter(steps.iter().flat_map(|steps| steps.input_names().zip(steps.inputs())));

        // Find the job input that this pass reads. If several inputs have the same patterns, prefer the one that the
        // pass names as its source: the inputs may differ in which file names they hide, or in whether they read only
        // new objects.
        let source = steps.as_ref().and_then(|steps| steps.source_of(&job.spec));
        let own = (0..inputs.len()).filter(|n| inputs[*n].1 == patterns).min_by_key(|n| source != Some(inputs[*n].0));

        // If the pass reads none of the job's inputs, it reads datasets. These never change, so they need no stored
        // list.
        let Some(own) = own else {
            let converts = job.is_last_pass() && steps.as_ref().is_some_and(Steps::converts);
            let kept = if converts { self.kept_columns(parent).await? } else { None };
            return Ok(kept.into_iter().chain(planned(self.find(patterns, Hidden::Hadoop).await?)).collect());
        };
        let name = |input| commit::inputs(state.cluster(), parent.id, input);
        for (n, (input, patterns)) in inputs.into_iter().enumerate() {
            self.store_list(&name(n), parent, (input, patterns)).await?;
        }
        self.stored_list(&name(own)).await
    }

    /// Lists an input of a job with steps, and stores the list, prefixed with its digest. Does nothing if it is already stored.
    pub(super) async fn store_list(&self, name: &str, job: &Job, input: (&str, &[String])) -> Result<(), EffectError> {
        let key = Name::new(name).map_err(step_failed(Reason::Output))?;
        match objects::patiently::<E::Rt, _, _>(|| self.env.store().head(&key)).await {
            Err(e) if e.kind == Kind::NotFound => {}
            found => return found.map(drop).map_err(step_failed(Reason::Output)),
        }
        let listed = self.list_input(job, input).await?;
        let list = wire::PlanFile { objects: listed, ..Default::default() }.encode_to_vec();
        let bytes = [&ids::digest(&[&list])[..], &list].concat();
        objects::put(&self.env, name, Arc::new(bytes)).await.map_err(step_failed(Reason::Output))
    }

    pub(super) async fn stored_list(&self, name: &str) -> Listed {
        let bytes = objects::whole(&self.env, name).await.map_err(step_failed(Reason::Input))?;
        let intact = bytes.split_first_chunk().filter(|(digest, list)| **digest == ids::digest(&[list]));
        let list = intact.and_then(|(_, list)| wire::PlanFile::decode(list).ok());
        let damaged = || never(Reason::Input, format!("{name} is damaged"), "retry the job");
        list.map(|list| list.objects).ok_or_else(damaged)
    }

    /// The objects that a job reads for the input with this name and these patterns.
    async fn list_input(&self, job: &Job, (input, patterns): (&str, &[String])) -> Listed {
        let listed = planned(match self.begin_append(job).await?.and_then(|mut begun| begun.new.remove(input)) {
            Some(new) => new,
            None => self.find(patterns, Hidden::of_input(input)).await?,
        });
        check_apart(&job.spec, patterns, &listed).map(|()| listed)
    }
}

fn planned(found: Vec<(Name, Meta)>) -> Vec<wire::PlannedObject> {
    let object =
        |(name, meta): (Name, Meta)| wire::PlannedObject { name: name.into(), version: meta.version.0, size: meta.len };
    found.into_iter().map(object).collect()
}

/// Fails if the inputs include objects that the job itself will change (its output or its kept steps), because each run
/// would then give a different result. As in a local run, reading the output is allowed if one of `patterns` explicitly
/// points into it.
fn check_apart(spec: &JobSpec, patterns: &[String], listed: &[wire::PlannedObject]) -> Result<(), EffectError> {
    let within = |folder: &str| listed.iter().find(|object| is_within(&object.name, folder));
    if Steps::of(spec).unwrap_or_default().iter().flat_map(Steps::kept).any(|kept| within(&kept).is_some()) {
        return Err(never(Reason::Arguments, KEPT_APART, ""));
    }

    let output = &spec.output;
    let changes = spec.overwrite || crate::control::spec::appends(spec);
    match within(output).filter(|_| changes && !patterns.iter().any(|pattern| is_within(pattern, output))) {
        Some(wire::PlannedObject { name, .. }) => {
            let verb = if spec.overwrite { "replace" } else { "add to" };
            let message = format!("input {name} is inside {output}, which the job would {verb}");
            Err(never(Reason::Arguments, message, "choose another output, or a name that begins with '_'"))
        }
        None => Ok(()),
    }
}
