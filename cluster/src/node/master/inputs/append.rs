//! Prepares a job that appends to a table. Before the job's inputs are listed, the leader reads the table's version and
//! columns, and determines which input objects are new.
//!
//! The leader stores the result in the job's scratch folder, so that all passes and the commit see the same table
//! version and inputs. If two masters store a result, the first write wins.

use std::collections::BTreeMap;
use std::sync::Arc;

use gristmill_engine::error::Message;
use gristmill_engine::input::Hidden;
use gristmill_engine::output::table::{Append, Care, Changed, Choices, Dropped, Mirror, Table, source_of};
use gristmill_engine::registry::Files;
use gristmill_engine::steps::COLUMNS;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::{JobSpec, job_error::Reason};

use crate::control::job::Job;
use crate::control::master::EffectError;
use crate::control::passes::Steps;
use crate::control::{commit, spec};
use crate::node::master::MasterEnv;
use crate::node::master::operations::{Operations, never, step_failed};
use crate::node::objects;
use crate::publish::{self, Offer};
use crate::store::{self, Kind, Meta, Name, Store as _};

/// The version and schema of a job's table when the job began, and the job's new inputs.
#[derive(serde::Serialize, serde::Deserialize)]
pub(in crate::node::master) struct Begun {
    pub(in crate::node::master) append: Append,
    /// The objects that the job reads, by input name. Inputs that the table has not been asked about are missing.
    pub(super) new: BTreeMap<String, Vec<(Name, Meta)>>,
}

/// Converts a store error that occurred while accessing a job's table. A permanent error fails the job.
pub(in crate::node::master) fn table_failed(table: &str) -> impl Fn(store::Error) -> EffectError {
    move |e| match e.kind {
        Kind::Retryable => EffectError::Later(e.text.into()),
        _ => never(Reason::Output, Message::from(format!("cannot add to {table}: ")) + e.text, ""),
    }
}

fn choices_of(job: &Job) -> Choices {
    let answers = job.spec.table.unwrap_or_default();
    Choices {
        replaces_partitions: job.spec.replace_partitions,
        rebuilds: answers.rebuild,
        changed: answers.redo_changed.map(|redoes| if redoes { Changed::Redo } else { Changed::Accept }),
        moved: answers.moved,
        dropped: answers.restore_dropped.map(|restores| if restores { Dropped::Restore } else { Dropped::Skip }),
        already_added: answers.already_added,
        drops_deleted: answers.drop_deleted,
        needs_new_partitions: answers.new_partitions,
        allows_empty: job.spec.allow_empty,
        since: answers.since,
        mirror: answers.mirror.map(|script| Mirror { script, mixes_inputs: answers.mixes_inputs }),
        undoes: answers.undo,
        time_ms: job.submitted_ms,
    }
}

impl<E: MasterEnv> Operations<E> {
    /// Reads the job's table and stores the result, or loads the result of an earlier call. Returns `None` if the job
    /// does not append to a table.
    pub(super) async fn begin_append(&self, job: &Job) -> Result<Option<Begun>, EffectError> {
        if !spec::appends(&job.spec) {
            return Ok(None);
        }
        if let Some(begun) = self.begun(job.id).await? {
            return Ok(Some(begun));
        }

        let begun = self.read_table(job).await?;
        let bytes = serde_json::json!(begun).to_string().into_bytes();
        let name = commit::table_at_start(self.state().cluster(), job.id);
        objects::put(&self.env, &name, Arc::new(bytes)).await.map_err(step_failed(Reason::Output))?;

        match self.begun(job.id).await? {
            Some(stored) => Ok(Some(stored)),
            None => Err(EffectError::Later("the job has ended".into())),
        }
    }

    /// Loads the record that [`Self::begin_append`] stored; `None` if there is none.
    pub(in crate::node::master) async fn begun(&self, job: u64) -> Result<Option<Begun>, EffectError> {
        let name = commit::table_at_start(self.state().cluster(), job);
        let bytes = match objects::whole(&self.env, &name).await {
            Err(e) if e.kind == Kind::NotFound => return Ok(None),
            bytes => bytes.map_err(step_failed(Reason::Output))?,
        };
        let damaged = |e| never(Reason::Output, format!("{name} is damaged: {e}"), "retry the job");
        serde_json::from_slice(&bytes).map(Some).map_err(damaged)
    }

    async fn read_table(&self, job: &Job) -> Result<Begun, EffectError> {
        let spec = &job.spec;
        let store = self.env.store();
        let failed = table_failed(spec::output(spec));
        let output = Name::new(spec::output(spec)).map_err(&failed)?;
        let table = objects::with_retries::<E::Rt, _, _>(|| publish::table(store, &output)).await.map_err(&failed)?;
        let table = table.as_ref();
        let choices = choices_of(job);
        if spec::takes_care(spec) {
            return self.begin_care(spec, table, &choices).await;
        }

        // A job without `only_new` must tell a table that records its inputs which new files it has seen.
        let is_unrecorded = spec.only_new.is_empty();
        if is_unrecorded && !spec.replace_partitions && !table.is_some_and(Table::has_inputs) {
            return Ok(Begun { append: Append::begin(table, &choices), new: BTreeMap::new() });
        }

        let steps = Steps::of(spec).map_err(|e| never(Reason::Arguments, e, ""))?;
        let inputs = match &steps {
            Some(steps) => steps.input_names().map(String::as_str).zip(steps.inputs()).collect(),
            None => vec![("", &spec.inputs)],
        };

        // An inbox may be empty, but a name that the table has never had is more likely mistyped.
        let may_be_empty = |pattern: &str| {
            let is_known =
                table.is_some_and(|table| table.knows_source(&publish::known_as(store, &source_of(pattern))));
            is_known && spec.append && !is_unrecorded && !choices.rebuilds
        };
        let mut found = BTreeMap::new();
        let mut all_patterns = Vec::new();
        let mut lookups = Vec::new();
        for (input, patterns) in inputs {
            if is_unrecorded || spec::reads_once(spec, input) {
                let hidden = Hidden::of_input(input);
                let objects = self.find_or_none(patterns, hidden, &may_be_empty).await?;
                if !is_unrecorded {
                    let settled =
                        objects.iter().try_for_each(|(name, _)| hidden.check_settled(name.as_str(), patterns));
                    settled.map_err(|e| never(Reason::Input, e.to_string(), ""))?;
                }
                found.insert(input.to_string(), objects);
                all_patterns.extend_from_slice(patterns);
            } else if choices.mirror.is_some() {
                lookups.extend(self.find(patterns, Hidden::of_input(input)).await?);
            }
        }

        let objects: Vec<_> = found.values().flatten().cloned().collect();
        let offer = Offer { patterns: &all_patterns, objects: &objects, lookups: &lookups };
        if is_unrecorded {
            let append = publish::selection(store, table, &choices, offer).finish_unrecorded();
            return Ok(Begun { append, new: found });
        }

        if (choices.rebuilds || choices.mirror.is_some())
            && let Some(table) = table
        {
            let own_folder = publish::known_as(store, &output.below());
            let records_inputs = true;
            let checked = table.check_overwrite(&own_folder, &publish::sources(store, &all_patterns), records_inputs);
            checked.map_err(|why| failed(publish::refused(why)))?;
        }

        let select = || publish::select(store, table, &choices, offer);
        let mut append = objects::with_retries::<E::Rt, _, _>(select).await.map_err(&failed)?;
        for (name, _) in &objects {
            append.list_as(&publish::known_as(store, name.as_str()), name.as_str());
        }
        for objects in found.values_mut() {
            objects.dedup_by(|(name, _), (previous, _)| name == previous);
            objects.retain(|(name, _)| append.records(&publish::known_as(store, name.as_str())));
        }
        Ok(Begun { append, new: found })
    }

    /// Chooses the parts that a job merges or drops.
    async fn begin_care(&self, spec: &JobSpec, table: Option<&Table>, choices: &Choices) -> Result<Begun, EffectError> {
        let app = spec.app.clone().unwrap_or_default();
        let built = self.env.apps().job(&app.name, &app.arguments, Files::Elsewhere);
        let care = built.and_then(|job| job.care().ok_or_else(|| format!("{} takes no care of tables", app.name)));
        let care = care.map_err(|why| never(Reason::Arguments, why, ""))?;

        let mut parts = Vec::new();
        if table.is_some() && matches!(care, Care::Compact(_)) {
            parts = self.find(&spec.inputs, Hidden::Hadoop).await?;
        }

        let output = spec::output(spec);
        let folder = format!("{output}/");
        let sizes = parts.iter().filter_map(|(name, meta)| Some((name.as_str().strip_prefix(&folder)?, meta.len)));
        let append = care.begin(table, &sizes.collect(), choices);
        let append = append
            .map_err(|why| never(Reason::Output, Message::from(format!("cannot change {output}: ")) + why, ""))?;

        parts.retain(|(name, _)| name.as_str().strip_prefix(&folder).is_some_and(|part| append.merges(part)));
        Ok(Begun { append, new: BTreeMap::from([(String::new(), parts)]) })
    }

    /// Writes the table's schema to an object in the store. The last pass of `parent`, or the job that compacts the table,
    /// reads this object, so that the new parts get the table's columns.
    pub(super) async fn kept_columns(&self, parent: &Job) -> Result<Option<wire::PlannedObject>, EffectError> {
        let Some(begun) = self.begin_append(parent).await? else { return Ok(None) };
        if begun.append.schema().is_empty() {
            return Ok(None);
        }

        let name = format!("{}table/{COLUMNS}/part-00000", commit::scratch(self.state().cluster(), parent.id));
        let failed = step_failed(Reason::Output);
        objects::put(&self.env, &name, Arc::new(begun.append.schema().to_part())).await.map_err(&failed)?;

        let key = Name::new(name.as_str()).map_err(&failed)?;
        let meta = objects::with_retries::<E::Rt, _, _>(|| self.env.store().head(&key)).await.map_err(&failed)?;
        Ok(Some(wire::PlannedObject { name, version: meta.version.0, size: meta.len }))
    }
}
