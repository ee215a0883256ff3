//! The rights that masters need. They are read from the masters' Role in the embedded rendering of the Helm chart.

use serde_json::Value;

use crate::manifests::EMBEDDED;

/// Permission to use one RBAC verb on one resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Right {
    pub(super) verb: String,
    /// Empty for the core group.
    pub(super) group: String,
    pub(super) resource: String,
    /// Empty for the resource itself.
    pub(super) subresource: String,
}

impl std::fmt::Display for Right {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.verb, self.resource)?;
        if !self.subresource.is_empty() {
            write!(f, "/{}", self.subresource)?;
        }
        Ok(())
    }
}

/// All rights in the masters' Role.
pub(super) fn of_masters() -> Vec<Right> {
    let documents: Vec<Value> = serde_saphyr::from_multiple(EMBEDDED).unwrap_or_default();
    let role = documents
        .iter()
        .find(|document| document["kind"] == "Role" && document["metadata"]["name"] == "gristmill-master");
    let rules = role.and_then(|role| role["rules"].as_array());
    rules.into_iter().flatten().flat_map(granted_by).collect()
}

/// The rights that a rule grants: each of its verbs on each of its resources.
fn granted_by(rule: &Value) -> Vec<Right> {
    let mut rights = Vec::new();
    for group in strings(&rule["apiGroups"]) {
        for path in strings(&rule["resources"]) {
            let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
            for verb in strings(&rule["verbs"]) {
                rights.push(Right {
                    verb: verb.into(),
                    group: group.into(),
                    resource: resource.into(),
                    subresource: subresource.into(),
                });
            }
        }
    }
    rights
}

fn strings(array: &Value) -> impl Iterator<Item = &str> {
    let items = array.as_array().into_iter().flatten();
    items.filter_map(Value::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_come_from_the_role() {
        let all: Vec<String> = of_masters().iter().map(ToString::to_string).collect();
        for needed in
            ["create pods", "delete pods", "get pods/log", "patch mapreducejobs/status", "watch mapreducejobs"]
        {
            assert!(all.iter().any(|one| one == needed), "the Role lacks '{needed}': {all:?}");
        }
        assert!(!all.iter().any(|one| one.contains("secrets")), "{all:?}");
    }
}
