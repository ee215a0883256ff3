//! The definition matches the Rust types, and its validation rules reject bad specs with helpful messages.

use std::collections::BTreeSet;

use jiff::Timestamp;
use kube_cel::{Validator, compile_schema};
use serde_json::{Value, json};

use super::*;

fn good() -> Value {
    json!({"app": {"name": "wordcount"}, "inputs": ["in/"], "output": "out/words"})
}

fn object(changes: &Value) -> MapReduceJob {
    let mut spec = good();
    for (field, value) in changes.as_object().unwrap() {
        match value {
            Value::Null => drop(spec.as_object_mut().unwrap().remove(field)),
            value => spec[field] = value.clone(),
        }
    }
    MapReduceJob::new("job", serde_json::from_value(spec).unwrap())
}

/// The schema by which the API server validates objects.
fn schema() -> Value {
    serde_json::to_value(crd()).unwrap()["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone()
}

/// Panics if a value and its schema differ in fields or types. Of an array only the first element is compared.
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
    // Without `..default()`, this test does not compile until a new field is added to it.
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
    let object = serde_json::to_value(object(&json!({}))).unwrap();
    assert_eq!(
        object,
        json!({"apiVersion": "gristmill.dev/v1alpha1", "kind": "MapReduceJob", "metadata": {"name": "job"}, "spec": good()})
    );
    assert_eq!(crd().metadata.name.unwrap(), format!("{}.{}", MapReduceJob::plural(&()), MapReduceJob::group(&())));
}

#[test]
fn no_field_is_nullable_or_defaulted() {
    // Validation rules would have to handle fields that are null or that the server defaults.
    let schema = schema();
    let spec = &schema["properties"]["spec"];
    for (field, schema) in spec["properties"].as_object().unwrap() {
        assert!(schema.get("nullable").is_none() && schema.get("default").is_none(), "{field}: {schema}");
        assert!(schema.get("description").is_some(), "{field} has no description");
    }
    assert_eq!(spec["required"], json!(["app", "inputs", "output"]));
    let conditions = &schema["properties"]["status"]["properties"]["conditions"];
    assert_eq!(conditions["x-kubernetes-list-map-keys"], json!(["type"]));
    let compiled = compile_schema(&schema);
    assert!(!compiled.has_errors(), "{:?}", compiled.compilation_errors());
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

/// Applies the definition's rules to an object, or to its change from an older version.
fn validate(object: &MapReduceJob, old: Option<&MapReduceJob>) -> Result<(), String> {
    let old = old.map(|old| serde_json::to_value(old).unwrap());
    let result = Validator::new().validate(&schema(), &serde_json::to_value(object).unwrap(), old.as_ref());
    result.map_err(|errors| errors.to_string())
}

#[test]
fn invalid_specs_are_rejected_with_helpful_messages() {
    // Changes to a valid spec, and a part of the expected error. Empty: the spec stays valid.
    let table: [(Value, &str); 24] = [
        (json!({}), ""),
        (json!({"output": "out/words/"}), ""),
        (json!({"output": "/out"}), "without a leading '/'"),
        (json!({"output": "out/../etc"}), "'..'"),
        (json!({"output": ".."}), "'..'"),
        (json!({"output": "./out"}), "'.'"),
        (json!({"output": "out//words"}), "may be empty"),
        (json!({"output": "out/..words"}), ""),
        (json!({"output": "a.b/c..d"}), ""),
        (json!({"output": "in/words"}), "lies in one of the inputs"),
        (json!({"output": "in"}), "lies in one of the inputs"),
        (json!({"output": "in/"}), "lies in one of the inputs"),
        (json!({"output": "inside"}), ""),
        (json!({"output": "out", "inputs": ["a", "out"]}), "lies in one of the inputs"),
        (json!({"output": "a/b", "inputs": ["a/*.txt"]}), ""),
        (json!({"app": {"name": "grep", "pushed": "mine@3"}}), "set either app.name"),
        (json!({"app": {"arguments": ["x"]}}), "set either app.name"),
        (json!({"app": {"pushed": "mine@3", "arguments": ["--key"]}}), ""),
        (json!({"phase": "reduce", "inputs": ["a", "b"]}), "exactly one input"),
        (json!({"phase": "reduce", "inputs": ["a/"]}), ""),
        (json!({"phase": "map", "inputs": ["a", "b"]}), ""),
        (json!({"labels": {"": "x"}}), "1 to 63"),
        (json!({"labels": {"k".repeat(64): "x"}}), "1 to 63"),
        (json!({"labels": {"team": "search"}, "priority": -5, "compress": "zstd"}), ""),
    ];
    for (changes, wanted) in table {
        let result = validate(&object(&changes), None);
        match (result, wanted) {
            (Ok(()), "") => {}
            (Err(result), wanted) if !wanted.is_empty() => assert!(result.contains(wanted), "{changes}: {result}"),
            (result, _) => panic!("{changes}: {result:?} instead of {wanted:?}"),
        }
    }
}

#[test]
fn only_three_fields_can_change() {
    let schema = schema();
    let table = [
        (json!({}), json!({"suspend": true}), true),
        (json!({"suspend": true}), json!({}), true),
        (json!({}), json!({"activeDeadlineSeconds": 5, "ttlSecondsAfterFinished": 0}), true),
        (json!({"ttlSecondsAfterFinished": 9}), json!({}), true),
        (json!({}), json!({"output": "out/others"}), false),
        (json!({}), json!({"inputs": ["in/", "more/"]}), false),
        (json!({}), json!({"app": {"name": "grep"}}), false),
        (json!({}), json!({"reducers": 3}), false),
        (json!({"reducers": 3}), json!({}), false),
        (json!({"reducers": 3}), json!({"reducers": 4}), false),
        (json!({}), json!({"mapTaskBytes": 65536}), false),
        (json!({}), json!({"format": "nul"}), false),
        (json!({}), json!({"encoding": "latin-1"}), false),
        (json!({}), json!({"compress": "gzip"}), false),
        (json!({"compress": "gzip"}), json!({"compress": "zstd"}), false),
        (json!({}), json!({"phase": "map"}), false),
        (json!({}), json!({"skipBadRecords": 1}), false),
        (json!({}), json!({"overwrite": true}), false),
        (json!({}), json!({"priority": 1}), false),
        (json!({}), json!({"maxAttempts": 1}), false),
        (json!({}), json!({"requires": ["python"]}), false),
        (json!({}), json!({"labels": {"a": "b"}}), false),
        (json!({}), json!({"noBackups": true}), false),
        (json!({}), json!({"inputNames": ["text"]}), false),
    ];
    for (before, after, allowed) in &table {
        let result = validate(&object(after), Some(&object(before)));
        assert_eq!(result.is_ok(), *allowed, "{before} -> {after}: {result:?}");
        if let Err(result) = result {
            assert!(result.contains("apply a different job under another name"), "{result}");
        }
    }
    for field in schema["properties"]["spec"]["properties"].as_object().unwrap().keys() {
        let is_tried = |(before, after, _): &(Value, Value, bool)| before.get(field).or(after.get(field)).is_some();
        assert!(table.iter().any(is_tried), "{field}: add a case to the table that says whether it may change");
    }
}
