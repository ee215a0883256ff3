//! Deserializes the large Kubernetes types from JSON, always through a [`Value`].
//!
//! serde compiles a type's parser separately for each input type, and a pod's parser covers about 150 structs. With a
//! single input type, the parser is compiled only once.

use std::borrow::Cow;

use kube::Resource;
use kube::api::ObjectMeta;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Converts JSON to a Kubernetes type.
///
/// # Errors
/// Fails if a field does not fit the type. The message names its path, such as `spec.containers[0].name`.
pub(crate) fn parse<K: DeserializeOwned>(json: &Value) -> Result<K, String> {
    serde_path_to_error::deserialize(json).map_err(|e| format!("{}: {}", e.path(), e.inner()))
}

/// An object that is deserialized with [`parse`], for `serde_json` and for kube's `Api`.
#[derive(Clone, Debug)]
pub(crate) struct Parsed<K>(pub(crate) K);

impl<'de, K: DeserializeOwned> Deserialize<'de> for Parsed<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(deserializer)?;
        parse(&json).map(Self).map_err(D::Error::custom)
    }
}

impl<K: Resource> Resource for Parsed<K> {
    type DynamicType = K::DynamicType;
    type Scope = K::Scope;

    fn kind(dynamic_type: &K::DynamicType) -> Cow<'_, str> {
        K::kind(dynamic_type)
    }
    fn group(dynamic_type: &K::DynamicType) -> Cow<'_, str> {
        K::group(dynamic_type)
    }
    fn version(dynamic_type: &K::DynamicType) -> Cow<'_, str> {
        K::version(dynamic_type)
    }
    fn plural(dynamic_type: &K::DynamicType) -> Cow<'_, str> {
        K::plural(dynamic_type)
    }
    fn meta(&self) -> &ObjectMeta {
        self.0.meta()
    }
    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0.meta_mut()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;

    use super::*;

    #[test]
    fn an_error_names_the_field() {
        let wrong = serde_json::from_str::<Parsed<Pod>>(r#"{"spec": {"containers": [{"name": 1}]}}"#).unwrap_err();
        assert!(wrong.to_string().starts_with("spec.containers[0].name: invalid type"), "{wrong}");
    }
}
