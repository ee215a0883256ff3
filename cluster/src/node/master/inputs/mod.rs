//! Lists the objects that a job reads, for its plan.
//!
//! All passes of a job with steps must read the same objects, as in a local run. So the first pass stores the object
//! list of each input in the job's scratch folder, and all passes are planned from these lists. If two masters store a
//! list, the first write wins. Workers fail the job if a listed object has changed since. For a job that appends to a
//! table, `append` selects the new objects.

pub(super) mod append;
pub(super) mod find;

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
use crate::control::passes::{Steps, is_within, split_inputs};
use crate::control::{commit, ids, spec};
use crate::node::objects;
use crate::store::{Kind, Meta, Name, Store as _};

type Listed = Result<Vec<wire::PlannedObject>, EffectError>;

impl<E: MasterEnv> Operations<E> {
    /// The objects that a job or a pass reads, in the order of their names. Those of datasets follow those of an input.
    pub(super) async fn inputs(&self, job: &Job) -> Listed {
        let state = self.state();
        let patterns = &job.spec.inputs;
        let Some(parent) = job.parent() else {
            let mut listed = self.list_input(job, "", patterns).await?;
            if spec::takes_care(&job.spec) {
                listed.extend(self.kept_columns(job).await?);
            }
            return Ok(listed);
        };

        let parent = state.job(parent).ok_or_else(|| EffectError::Later("the job of this pass has ended".into()))?;
        let steps = Steps::of(&parent.spec).map_err(|e| never(Reason::Arguments, e, ""))?;
        let inputs: Vec<_> = steps.iter().flat_map(|steps| steps.input_names().zip(steps.inputs())).collect();

        // Find the job input that this pass reads. If several inputs have the same patterns, prefer the one that the
        // pass names as its source: the inputs may differ in which file names they hide, or in whether they read only
        // new objects.
        let source = steps.as_ref().and_then(|steps| steps.source_of(&job.spec));
        let (datasets, read_patterns) = split_inputs(&job.spec);
        let mut input_number = None;
        for (number, &(input, input_patterns)) in inputs.iter().enumerate() {
            if input_patterns != read_patterns {
                continue;
            }
            if source == Some(input) {
                input_number = Some(number);
                break;
            }
            input_number.get_or_insert(number);
        }

        // If the pass reads none of the job's inputs, it reads datasets. These never change, so they need no stored
        // list.
        let Some(input_number) = input_number else {
            let converts = job.is_last_pass() && steps.as_ref().is_some_and(Steps::converts);
            let mut listed = Vec::new();
            if converts && let Some(columns) = self.kept_columns(parent).await? {
                listed.push(columns);
            }
            let found = self.find(patterns, Hidden::Hadoop).await?;
            listed.extend(planned(found));
            return Ok(listed);
        };
        let name = |input| commit::inputs(state.cluster(), parent.id, input);
        for (n, (input, patterns)) in inputs.into_iter().enumerate() {
            self.store_list(&name(n), parent, input, patterns).await?;
        }

        let mut listed = self.stored_list(&name(input_number)).await?;
        if !datasets.is_empty() {
            listed.extend(planned(self.find(datasets, Hidden::Hadoop).await?));
        }
        Ok(listed)
    }

    /// Lists an input of a job with steps, and stores the list, prefixed with its digest. Does nothing if it is already
    /// stored.
    pub(super) async fn store_list(
        &self,
        name: &str,
        job: &Job,
        input: &str,
        patterns: &[String],
    ) -> Result<(), EffectError> {
        let key = Name::new(name).map_err(step_failed(Reason::Output))?;
        match objects::with_retries::<E::Rt, _, _>(|| self.env.store().head(&key)).await {
            Err(e) if e.kind == Kind::NotFound => {}
            found => return found.map(drop).map_err(step_failed(Reason::Output)),
        }

        let listed = self.list_input(job, input, patterns).await?;
        let list = wire::PlanFile { objects: listed, ..Default::default() }.encode_to_vec();
        let digest = ids::digest(&[&list]);
        let bytes = [&digest[..], &list].concat();
        objects::put(&self.env, name, Arc::new(bytes)).await.map_err(step_failed(Reason::Output))
    }

    pub(super) async fn stored_list(&self, name: &str) -> Listed {
        let bytes = objects::whole(&self.env, name).await.map_err(step_failed(Reason::Input))?;
        let damaged = || never(Reason::Input, format!("{name} is damaged"), "retry the job");

        let (digest, list) = bytes.split_first_chunk().ok_or_else(damaged)?;
        if *digest != ids::digest(&[list]) {
            return Err(damaged());
        }

        let list = wire::PlanFile::decode(list).map_err(|_| damaged())?;
        Ok(list.objects)
    }

    /// The objects that a job reads for the input with this name and these patterns.
    async fn list_input(&self, job: &Job, input: &str, patterns: &[String]) -> Listed {
        let begun = self.begin_append(job).await?;
        if begun.as_ref().is_some_and(|begun| begun.append.reads_nothing()) {
            return Ok(Vec::new());
        }

        let new_objects = begun.and_then(|mut begun| begun.new.remove(input));
        let found = match new_objects {
            Some(new) => new,
            None => self.find(patterns, Hidden::of_input(input)).await?,
        };

        let listed = planned(found);
        check_apart(&job.spec, patterns, &listed)?;
        Ok(listed)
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
    let first_input_in = |folder: &str| listed.iter().find(|object| is_within(&object.name, folder));
    let steps = Steps::of(spec).unwrap_or_default();
    let mut kept_folders = steps.iter().flat_map(Steps::kept);
    if kept_folders.any(|folder| first_input_in(&folder).is_some()) {
        return Err(never(Reason::Arguments, KEPT_APART, ""));
    }

    let output = &spec.output;
    let changes_output = spec.overwrite || spec::appends(spec);
    if !changes_output || patterns.iter().any(|pattern| is_within(pattern, output)) {
        return Ok(());
    }

    let Some(wire::PlannedObject { name, .. }) = first_input_in(output) else { return Ok(()) };
    let verb = if spec.overwrite { "replace" } else { "add to" };
    let message = format!("input {name} is inside {output}, which the job would {verb}");
    Err(never(Reason::Arguments, message, "choose another output, or a name that begins with '_'"))
}
