//! Prepares a job that appends to a table. Before the job's inputs are listed, the leader reads the table's version and
//! columns, and determines which input objects are new.
//!
//! The leader stores the result in the job's scratch folder, so that all passes and the commit see the same table
//! version and inputs. If two masters store a result, the first write wins.

use std::collections::BTreeMap;
use std::sync::Arc;

use gristmill_engine::input::Hidden;
use gristmill_engine::output::table::Append;
use gristmill_engine::steps::COLUMNS;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::job_error::Reason;

use crate::control::job::Job;
use crate::control::master::EffectError;
use crate::control::passes::Steps;
use crate::control::{commit, spec};
use crate::node::master::MasterEnv;
use crate::node::master::operations::{Operations, never, step_failed};
use crate::node::objects;
use crate::publish;
use crate::store::{self, Kind, Meta, Name, Publish, Store as _};

/// The version and schema of a job's table when the job began, and the job's new inputs.
#[derive(serde::Serialize, serde::Deserialize)]
pub(in crate::node::master) struct Begun {
    pub(in crate::node::master) append: Append,
    /// The new objects of each input that `only_new` lists, by input name.
    pub(super) new: BTreeMap<String, Vec<(Name, Meta)>>,
}

/// Converts a store error that occurred while accessing a job's table. A permanent error fails the job.
pub(in crate::node::master) fn table_failed(table: &str) -> impl Fn(store::Error) -> EffectError {
    move |e| match e.kind {
        Kind::Retryable => EffectError::Later(e.text),
        _ => never(Reason::Output, format!("cannot add to {table}: {e}"), ""),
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
        let mut begun = Begun { append: Append::new(table.as_ref(), spec.replace_partitions), new: BTreeMap::new() };

        let steps = Steps::of(spec).map_err(|e| never(Reason::Arguments, e, ""))?;
        let inputs = match &steps {
            Some(steps) => steps.input_names().map(String::as_str).zip(steps.inputs()).collect(),
            None => vec![("", &spec.inputs)],
        };

        for (input, patterns) in inputs.into_iter().filter(|(input, _)| spec::reads_once(spec, input)) {
            let mut new = Vec::new();
            for (name, meta) in self.find(patterns, Hidden::of_input(input)).await? {
                let (known_as, version) = self.identity(&name, &meta);
                let is_new = begun.append.admit_file(table.as_ref(), &known_as, meta.len, &version);
                let is_new = is_new.map_err(|why| failed(publish::refused(why)))?;
                if is_new {
                    new.push((name, meta));
                }
            }
            begun.new.insert(input.into(), new);
        }
        Ok(begun)
    }

    /// The name and version under which a table's manifest records an input object. For an object in a bucket, both are
    /// the same as in a local run.
    fn identity(&self, name: &Name, meta: &Meta) -> (String, String) {
        let store = self.env.store();
        let known_as = match store.url() {
            Some(url) if Name::scheme(name.as_str()).is_empty() => format!("{}/{name}", url.trim_end_matches('/')),
            _ => name.to_string(),
        };

        // In a folder store, use the modification time. The store's own version of a file includes the inode, which
        // changes if the folder is copied.
        match store.publish_at(name.as_str()) {
            Publish::Rename => (known_as, meta.modified_ms.to_string()),
            Publish::Copy => (known_as, meta.version.0.clone()),
        }
    }

    /// Writes the table's schema to an object in the store. The last pass of `parent` reads this object, so that the
    /// new parts get the table's columns.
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
