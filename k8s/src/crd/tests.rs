//! Tests that the CustomResourceDefinition matches the Rust types and the masters' bounds.
//! `tests/api_server/definition.rs` tests its validation rules on a real API server.

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::*;

/// The schema by which the API server validates objects.
fn schema() -> Value {
    serde_json::to_value(crd()).unwrap()["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone()
}

/// Panics if a value and its schema differ in fields or types. Compares only the first element of an array.
fn compare(value: &Value, schema: &Value, path: &str) {
    let is = match value {
        Value::Object(_) => "object",
        Value::Array(_) => "array",
        Value::String(_) => "string",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "integer",
        Value::Null => "null",
    };
    assert_eq!(schema["type"], is, "{path}");
    match value {
        Value::Array(values) => compare(&values[0], &schema["items"], path),
        Value::Object(fields) if schema.get("properties").is_some() => {
            let defined: BTreeSet<&String> = schema["properties"].as_object().unwrap().keys().collect();
            assert_eq!(fields.keys().collect::<BTreeSet<_>>(), defined, "{path}");
            fields
                .iter()
                .for_each(|(name, value)| compare(value, &schema["properties"][name], &format!("{path}.{name}")));
        }
        _ => {}
    }
}

#[test]
fn the_definition_has_the_fields_of_the_types() {
    let tasks = Some(Tasks { total: 4, done: 1, running: 2, failures: 1 });
    let time = Time(Timestamp::UNIX_EPOCH);
    let accepted = Condition {
        last_transition_time: time.clone(),
        message: "m".into(),
        observed_generation: Some(1),
        reason: "R".into(),
        status: "True".into(),
        type_: "Accepted".into(),
    };
    // No `..default()` here, so that a new field breaks the build until it is added to this test.
    let spec = MapReduceJobSpec {
        app: AppSpec { name: Some("grep".into()), pushed: Some("mine@3".into()), arguments: vec!["x".into()] },
        inputs: vec!["in/".into()],
        input_names: vec!["text".into()],
        output: "out".into(),
        reducers: Some(1),
        map_task_bytes: Some(65_536),
        format: Some("lines".into()),
        encoding: Some("latin-1".into()),
        compress: Some(Compress::Zstd),
        phase: Some(SinglePhase::Map),
        skip_bad_records: Some(1),
        overwrite: true,
        allow_empty: true,
        priority: Some(1),
        max_attempts: Some(1),
        requires: vec!["python".into()],
        labels: BTreeMap::from([("team".into(), "search".into())]),
        no_backups: true,
        suspend: true,
        active_deadline_seconds: Some(1),
        ttl_seconds_after_finished: Some(1),
    };
    let status = MapReduceJobStatus {
        observed_generation: Some(1),
        phase: Some(Phase::Running),
        job_id: Some("j".into()),
        submissions: 1,
        progress: Some("map 1%".into()),
        start_time: Some(time.clone()),
        completion_time: Some(time),
        maps: tasks,
        reduces: tasks,
        message: Some("m".into()),
        notices: vec!["n".into()],
        term: 1,
        cluster: Some("c".into()),
        conditions: vec![accepted],
    };
    compare(&serde_json::to_value(spec).unwrap(), &schema()["properties"]["spec"], "spec");
    compare(&serde_json::to_value(status).unwrap(), &schema()["properties"]["status"], "status");
    let phases = [Phase::Pending, Phase::Suspended, Phase::Running, Phase::Completed, Phase::Failed, Phase::Cancelled];
    assert_eq!(schema()["properties"]["status"]["properties"]["phase"]["enum"], json!(phases));
}

#[test]
fn objects_have_their_api_version_and_kind() {
    let spec = json!({"app": {"name": "wordcount"}, "inputs": ["in/"], "output": "out/words"});
    let object = MapReduceJob::new("job", serde_json::from_value(spec.clone()).unwrap());
    assert_eq!(
        serde_json::to_value(object).unwrap(),
        json!({"apiVersion": "gristmill.dev/v1alpha1", "kind": "MapReduceJob", "metadata": {"name": "job"}, "spec": spec})
    );
    assert_eq!(crd().metadata.name.unwrap(), format!("{}.{}", MapReduceJob::plural(&()), MapReduceJob::group(&())));
}

#[test]
fn no_field_is_nullable_or_defaulted() {
    // Fields must not be nullable or have server-side defaults, because every validation rule would have to handle
    // those cases.
    let schema = schema();
    let spec = &schema["properties"]["spec"];
    for (field, schema) in spec["properties"].as_object().unwrap() {
        assert!(schema.get("nullable").is_none() && schema.get("default").is_none(), "{field}: {schema}");
        assert!(schema.get("description").is_some(), "{field} has no description");
    }
    assert_eq!(spec["required"], json!(["app", "inputs", "output"]));
    let conditions = &schema["properties"]["status"]["properties"]["conditions"];
    assert_eq!(conditions["x-kubernetes-list-map-keys"], json!(["type"]));
}

#[test]
fn bounds_match_those_of_the_masters() {
    let schema = schema();
    let field = |name: &str| &schema["properties"]["spec"]["properties"][name];
    let bounds = |name: &str| (field(name)["minimum"].as_f64().unwrap(), field(name)["maximum"].as_f64().unwrap());
    assert_eq!(bounds("reducers"), (1.0, 10_000.0));
    assert_eq!(bounds("mapTaskBytes"), (65_536.0, 17_179_869_184.0));
    assert_eq!(bounds("skipBadRecords"), (0.0, 100_000.0));
    assert_eq!(bounds("priority"), (-100.0, 100.0));
    assert_eq!(bounds("maxAttempts"), (1.0, 16.0));
    assert_eq!(field("inputs")["maxItems"], 1000);
    assert_eq!(field("inputs")["items"]["maxLength"], 1024);
    assert_eq!(field("output")["maxLength"], 1024);
    assert_eq!(field("requires")["maxItems"], 16);
    assert_eq!(field("requires")["items"]["maxLength"], 64);
    assert_eq!(field("labels")["maxProperties"], 32);
    assert_eq!(field("labels")["additionalProperties"]["maxLength"], 255);
    assert_eq!(field("compress")["enum"], json!(["gzip", "zstd"]));
    assert_eq!(field("phase")["enum"], json!(["map", "reduce"]));
    assert_eq!(field("app")["properties"]["arguments"]["maxItems"], 256);
}
