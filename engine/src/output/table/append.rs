//! The state that a job reads from its table before it lists its inputs, and the input files that its commit will
//! record.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Schema, Table};

/// The state of a table when a job began, and the new input files that the job's commit records.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Append {
    /// Whether each partition that the job writes replaces the table's partition of the same name.
    pub(super) replaces_partitions: bool,
    /// The table's version and schema when the job began.
    pub(super) version: u64,
    schema: Schema,
    /// The stamp (length and version) of each new input file, if the job reads only new files.
    pub(super) inputs: Option<BTreeMap<String, String>>,
}

impl Append {
    /// Starts an append to a table. `table` is `None` if it does not exist yet.
    pub fn new(table: Option<&Table>, replaces_partitions: bool) -> Self {
        let version = table.map_or(0, |table| table.log.version);
        let schema = table.map(|table| table.log.schema.clone()).unwrap_or_default();
        Self { replaces_partitions, version, schema, inputs: None }
    }

    /// The table's existing columns. The job's parts must have these columns, and may add new ones.
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Returns whether the table has not ingested this input file yet. If so, the job must read the file, and its
    /// commit will record it. `name` is the file's absolute path, its URL, or its name in a cluster's folder. `version`
    /// must change whenever the file's content does.
    ///
    /// # Errors
    /// Fails if the table has recorded another version of the file, or may have recorded the file under another name.
    pub fn admit_file(&mut self, table: Option<&Table>, name: &str, len: u64, version: &str) -> Result<bool, String> {
        let new_inputs = self.inputs.get_or_insert_default();
        let stamp = format!("{len} {version}");
        let recorded = table.map(|table| &table.log.inputs);
        match recorded.and_then(|inputs| inputs.get(name)) {
            Some(old) if *old == stamp => return Ok(false),
            Some(_) => {
                return Err(format!(
                    "its input {name} has changed since it was added; remove that file from the inputs, and put only its new \
                     records into a file of another name"
                ));
            }
            None => {}
        }

        let is_first_new_input = new_inputs.is_empty();
        if is_first_new_input
            && let Some(recorded) = recorded
            && let Some(other) = recorded.keys().find(|old| may_be_alias(old, name))
        {
            return Err(format!(
                "its inputs have names such as {other}, so it cannot tell whether it already has {name}; \
                 fill it either on a cluster or without one"
            ));
        }

        new_inputs.insert(name.into(), stamp);
        Ok(true)
    }

    #[doc(hidden)]
    pub fn admit(&mut self, table: Option<&Table>, name: &str, (len, version): (u64, &str)) -> Result<bool, String> {
        self.admit_file(table, name, len, version)
    }

    /// Whether the job reads only new files, and there are none. It then commits nothing.
    pub fn has_nothing_new(&self) -> bool {
        self.inputs.as_ref().is_some_and(BTreeMap::is_empty)
    }
}

/// Whether one name is a local path and the other is a name in a cluster's folder, so that both may refer to the same
/// file.
fn may_be_alias(a: &str, b: &str) -> bool {
    let either_is_url = a.contains("://") || b.contains("://");
    let only_one_is_local = a.starts_with('/') != b.starts_with('/');
    only_one_is_local && !either_is_url
}
