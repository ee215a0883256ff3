//! Translates a MapReduceJob's spec into the job that is submitted.

use gristmill_proto::v1::{App, Compression, JobSpec, Phase};

use crate::crd::{Compress, MapReduceJobSpec, SinglePhase};

/// Builds the `JobSpec` to submit. For a pushed app it sets only [`App::pushed`] (with or without a version); the
/// submitter looks up the name and the files.
pub(super) fn job(spec: &MapReduceJobSpec) -> JobSpec {
    let app = App {
        name: spec.app.name.clone().unwrap_or_default(),
        arguments: spec.app.arguments.clone(),
        pushed: spec.app.pushed.clone().unwrap_or_default(),
        ..App::default()
    };
    let compress = match spec.compress {
        None => Compression::Unspecified,
        Some(Compress::Gzip) => Compression::Gzip,
        Some(Compress::Zstd) => Compression::Zstd,
    };

    let phase = match spec.phase {
        None => Phase::Unspecified,
        Some(SinglePhase::Map) => Phase::Map,
        Some(SinglePhase::Reduce) => Phase::Reduce,
    };
    JobSpec {
        app: Some(app),
        inputs: spec.inputs.clone(),
        output: spec.output.clone(),
        reducers: unsigned(spec.reducers),
        map_task_bytes: spec.map_task_bytes.and_then(|bytes| bytes.try_into().ok()).unwrap_or_default(),
        format: spec.format.clone().unwrap_or_default(),
        compress: compress.into(),
        skip_bad_records: unsigned(spec.skip_bad_records).into(),
        overwrite: spec.overwrite,
        allow_empty: spec.allow_empty,
        priority: spec.priority.unwrap_or_default(),
        max_attempts: unsigned(spec.max_attempts),
        phase: phase.into(),
        labels: spec.labels.clone().into_iter().collect(),
        no_backups: spec.no_backups,
        requires: spec.requires.clone(),
        encoding: spec.encoding.clone().unwrap_or_default(),
        input_names: spec.input_names.clone(),
        ..Default::default()
    }
}

/// The idempotency key of a submission. `before` is the number of earlier submissions of the same object.
pub(super) fn key(uid: &str, before: i32) -> String {
    if before <= 0 { format!("mrj/{uid}") } else { format!("mrj/{uid}/{before}") }
}

/// Converts an optional number to `u32`; the schema rules out negative values. Unset becomes 0.
fn unsigned(number: Option<i32>) -> u32 {
    number.and_then(|number| number.try_into().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use serde_json::json;

    use super::*;

    #[test]
    fn every_field_of_the_spec_is_translated() {
        let spec = json!({
            "app": {"pushed": "mine@3", "arguments": ["--key", "1-10"]}, "inputs": ["a/", "b"], "output": "out",
            "reducers": 7, "mapTaskBytes": 65_536, "format": "fixed:100", "encoding": "latin-1", "compress": "zstd", "phase": "map",
            "skipBadRecords": 9, "overwrite": true, "priority": -3, "maxAttempts": 2, "requires": ["python"],
            "labels": {"team": "search"}, "noBackups": true, "suspend": true, "activeDeadlineSeconds": 1,
            "ttlSecondsAfterFinished": 1, "inputNames": ["left", "right"], "allowEmpty": true,
        });
        let translated = job(&serde_json::from_value(spec).unwrap());
        let app = App { pushed: "mine@3".into(), arguments: vec!["--key".into(), "1-10".into()], ..App::default() };
        let wanted = JobSpec {
            app: Some(app),
            inputs: vec!["a/".into(), "b".into()],
            output: "out".into(),
            reducers: 7,
            map_task_bytes: 65_536,
            format: "fixed:100".into(),
            compress: Compression::Zstd.into(),
            skip_bad_records: 9,
            overwrite: true,
            allow_empty: true,
            priority: -3,
            max_attempts: 2,
            phase: Phase::Map.into(),
            then: None,
            labels: HashMap::from([("team".to_string(), "search".to_string())]).into_iter().collect(),
            no_backups: true,
            requires: vec!["python".into()],
            encoding: "latin-1".into(),
            input_names: vec!["left".into(), "right".into()],
            keep_steps: String::new(),
            checkpoint: String::new(),
            max_running_tasks: 0,
            concurrency: 0,
            step_needs: Vec::new(),
            remote_needs: Vec::new(),
            mark: String::new(),
            append: false,
            replace_partitions: false,
            only_new: Vec::new(),
            table: None,
            read_ahead: 0,
            secrets: Vec::new(),
        };
        assert_eq!(translated, wanted);
    }

    #[test]
    fn unset_fields_select_the_default() {
        let spec = json!({"app": {"name": "grep"}, "inputs": ["a"], "output": "out"});
        let translated = job(&serde_json::from_value(spec).unwrap());
        let wanted = JobSpec {
            app: Some(App { name: "grep".into(), ..App::default() }),
            inputs: vec!["a".into()],
            output: "out".into(),
            ..JobSpec::default()
        };
        assert_eq!(translated, wanted);
    }

    #[test]
    fn each_submission_has_its_own_key() {
        assert_eq!(key("u-1", 0), "mrj/u-1");
        assert_eq!(key("u-1", 1), "mrj/u-1/1");
        // Keys are limited to 128 bytes. The longest key has a UUID and the highest submission number.
        assert!(key(&"u".repeat(36), i32::MAX).len() <= 128);
    }
}
