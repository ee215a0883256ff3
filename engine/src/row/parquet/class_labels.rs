//! Keeps the class names of Hugging Face from passing to another column of the same name.
//!
//! The `datasets` library describes all columns by name, in one entry of a schema's metadata. It ignores a description
//! whose type differs from the column's, but any integers can pass for a `ClassLabel`. The entry is rewritten only if
//! it would mislead, because a batch's metadata is part of the key of a saved call.
//!
//! Source: `ArrowWriter._build_metadata` and `Features.from_arrow_schema` of that library.

use std::collections::BTreeSet;

use arrow_schema::Metadata;
use serde_json::Value as Json;

use super::Batch;

const KEY: &str = "huggingface";
const FEATURES: &str = "/info/features";
const CLASS_LABEL: &str = "ClassLabel";

/// The entry, if it has class labels.
fn parse(metadata: &Metadata) -> Option<Json> {
    let text = metadata.get(KEY).filter(|text| text.contains(CLASS_LABEL))?;
    serde_json::from_str(text).ok()
}

fn has_labels(feature: &Json) -> bool {
    match feature {
        Json::Object(fields) => feature["_type"] == CLASS_LABEL || fields.values().any(has_labels),
        Json::Array(items) => items.iter().any(has_labels),
        _ => false,
    }
}

/// Replaces each description that has labels by the result of `corrected`, or removes it.
fn correct(metadata: &mut Metadata, corrected: impl Fn(&str, &Json) -> Option<Json>) {
    let Some(mut entry) = parse(metadata) else { return };
    let Some(features) = entry.pointer_mut(FEATURES).and_then(Json::as_object_mut) else { return };

    let mut has_changed = false;
    features.retain(|name, feature| {
        if !has_labels(feature) {
            return true;
        }
        let Some(right) = corrected(name, feature) else {
            has_changed = true;
            return false;
        };
        has_changed |= *feature != right;
        *feature = right;
        true
    });

    if has_changed {
        metadata.insert(KEY, entry.to_string());
    }
}

/// Removes the labels of the columns whose names fail `keeps`.
pub(super) fn retain(metadata: &mut Metadata, keeps: impl Fn(&str) -> bool) {
    correct(metadata, |name, feature| keeps(name).then(|| feature.clone()));
}

/// Gives each column the labels that it had in its source, or none. For `columns`, see [`Batch::of_columns`].
pub(super) fn follow_columns(metadata: &mut Metadata, columns: &[(&str, &Batch, usize)]) {
    correct(metadata, |name, feature| {
        let Some((_, source, n)) = columns.iter().find(|(new_name, ..)| *new_name == name) else {
            return Some(feature.clone());
        };
        let old_name = source.fields().get(*n)?.name();
        let entry = parse(&source.arrow.schema_ref().metadata)?;
        entry.pointer(FEATURES)?.get(old_name).cloned()
    });
}

impl Batch {
    /// The same batch without the class names of Hugging Face for the columns with these names.
    pub fn without_labels_of(&self, names: &BTreeSet<String>) -> Self {
        let mut arrow = self.arrow.clone();
        retain(arrow.schema_metadata_mut(), |name| !names.contains(name));
        Self::new(arrow)
    }
}
