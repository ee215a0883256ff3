//! The custom resource MapReduceJob: a job as a Kubernetes object, with its spec and status.
//!
//! `deploy/crd.yaml` is the definition. It documents each field and has the same bounds as `gristmill/v1/job.proto`, so that the API
//! server rejects what masters would reject. A new field belongs in both files. The spec deliberately has no field for the user that the
//! job runs as, because the right to create a MapReduceJob must not include the right to choose its user.

use std::borrow::Cow;
use std::collections::BTreeMap;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::Resource;
use kube::core::ObjectMeta;
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Serialize, Serializer};

use crate::json::Parsed;

/// The CustomResourceDefinition in YAML, for `kubectl apply`.
pub const YAML: &str = include_str!("../../deploy/crd.yaml");

const GROUP: &str = "gristmill.dev";
const VERSION: &str = "v1alpha1";
const KIND: &str = "MapReduceJob";

/// The parsed CustomResourceDefinition.
///
/// # Panics
/// Never: a test parses the same text.
pub fn crd() -> CustomResourceDefinition {
    serde_saphyr::from_str::<Parsed<_>>(YAML).expect("deploy/crd.yaml is a valid definition").0
}

/// A job as a Kubernetes object.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct MapReduceJob {
    #[serde(default)]
    pub metadata: ObjectMeta,
    pub spec: MapReduceJobSpec,
    pub status: Option<MapReduceJobStatus>,
}

impl MapReduceJob {
    pub fn new(name: &str, spec: MapReduceJobSpec) -> Self {
        Self { metadata: ObjectMeta { name: Some(name.to_string()), ..ObjectMeta::default() }, spec, status: None }
    }
}

impl Serialize for MapReduceJob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fields = if self.status.is_some() { 5 } else { 4 };
        let mut object = serializer.serialize_struct(KIND, fields)?;
        object.serialize_field("apiVersion", &Self::api_version(&()))?;
        object.serialize_field("kind", KIND)?;
        object.serialize_field("metadata", &self.metadata)?;
        object.serialize_field("spec", &self.spec)?;
        match &self.status {
            Some(status) => object.serialize_field("status", status)?,
            None => object.skip_field("status")?,
        }
        object.end()
    }
}

impl Resource for MapReduceJob {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        KIND.into()
    }

    fn group((): &()) -> Cow<'_, str> {
        GROUP.into()
    }

    fn version((): &()) -> Cow<'_, str> {
        VERSION.into()
    }

    fn plural((): &()) -> Cow<'_, str> {
        "mapreducejobs".into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// The job's app, inputs, output and options. `deploy/crd.yaml` documents each field.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MapReduceJobSpec {
    pub app: AppSpec,
    pub inputs: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub input_names: Vec<String>,
    pub output: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reducers: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub map_task_bytes: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compress: Option<Compress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<SinglePhase>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skip_bad_records: Option<i32>,
    #[serde(default, skip_serializing_if = "is_false")]
    pub overwrite: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    pub allow_empty: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<i32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requires: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_false")]
    pub no_backups: bool,
    #[serde(default, skip_serializing_if = "is_false")]
    pub suspend: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active_deadline_seconds: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_seconds_after_finished: Option<i64>,
}

/// The app to run, by name or as pushed code, and its arguments.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AppSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pushed: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<String>,
}

/// Codec of the output files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Compress {
    Gzip,
    Zstd,
}

/// Which phase to run, for a map-only or reduce-only job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SinglePhase {
    Map,
    Reduce,
}

/// Progress and result of a job. Small on purpose: the full state of the job is kept by the masters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MapReduceJobStatus {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<Phase>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_id: Option<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub submissions: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_time: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_time: Option<Time>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maps: Option<Tasks>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reduces: Option<Tasks>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
    #[serde(default, skip_serializing_if = "is_zero_64")]
    pub term: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// Summary of a job's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The job is waiting: it has not been submitted, none of its tasks has started yet, or no task is running and no
    /// worker is available.
    Pending,
    /// The job is not submitted until `spec.suspend` is false.
    Suspended,
    /// Some tasks have started.
    Running,
    /// The output is published.
    Completed,
    /// The job ended without output.
    Failed,
    /// A user cancelled the job.
    Cancelled,
}

impl Phase {
    /// Whether the phase is final.
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Completed | Self::Failed | Self::Cancelled)
    }
}

/// Task counts of the map or reduce phase, by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Tasks {
    pub total: i32,
    pub done: i32,
    pub running: i32,
    pub failures: i32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_false(value: &bool) -> bool {
    !value
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(value: &i32) -> bool {
    *value == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero_64(value: &i64) -> bool {
    *value == 0
}

#[cfg(test)]
mod tests;
