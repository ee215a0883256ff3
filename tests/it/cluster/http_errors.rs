//! HTTP errors: unknown paths, hints that must not be duplicated, and the login that the OpenAPI document declares.

use serde_json::{Value, json};

use super::api::{JSON, http};
use super::nodes::{Node, users};
use crate::program::Folder;

#[test]
fn errors_are_http_and_give_their_advice_once() {
    let folder = Folder::new();
    let master = Node::start(&folder, "master", "master", &users(&folder));
    let worker = Node::start(&folder, "worker", "worker", "--masters 127.0.0.1:9");
    for (node, verb, path, code, message) in [
        (&master, "GET", "/nothing", 404, "there is no page /nothing"),
        (&master, "POST", "/v1/job", 404, "there is no page /v1/job"),
        (&master, "GET", "/gristmill.v1.Jobs/List", 404, "there is no page /gristmill.v1.Jobs/List"),
        (&worker, "GET", "/v1/jobs", 404, "there is no page /v1/jobs"),
        (&master, "GET", "/v1/jobs", 401, ""),
        (&master, "GET", "/metrics", 401, ""),
    ] {
        let (status, body) = http(&node.address, verb, path, JSON, "");
        assert_eq!(status, code, "{path}: {body}");
        let error = &serde_json::from_str::<Value>(&body).unwrap()["error"];
        let [what, next_step] = ["message", "next_step"].map(|field| error[field].as_str().unwrap());
        assert!(what.starts_with(message) && !next_step.is_empty() && !what.contains(next_step), "{path}: {body}");
    }

    let document: Value = serde_json::from_str(&http(&master.address, "GET", "/v1/openapi.json", "", "").1).unwrap();
    assert_eq!(document["security"], json!([{"bearer": []}]));
    assert_eq!(document["components"]["securitySchemes"]["bearer"]["scheme"], "bearer");
    let security = |path: &str| &document["paths"][path]["post"]["security"];
    assert_eq!((security("/v1/auth/login"), security("/v1/jobs")), (&json!([]), &Value::Null));
}
