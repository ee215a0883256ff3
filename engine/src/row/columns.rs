//! Infers the columns of an output from all of its rows and batches.
//!
//! A column keeps the Arrow type that batches declare for it, such as `int8`, if all batches with values in the column
//! agree on the type, and no plain row has a value in it. Otherwise it gets the [`Type`] that holds all of its values.

use std::collections::BTreeMap;

use super::Value;
use super::parquet::{Declared, geo};
use super::schema::{Fields, Type, WITH_TYPES};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Columns {
    pub(crate) fields: Fields,
    /// The declared type of each field, by position. May be shorter than `fields`.
    declared: Vec<Option<Declared>>,
    /// Whether any row was seen. The columns of an empty batch are used only if the whole output is empty.
    has_rows: bool,
    /// The metadata of all schemas. A key maps to `None` if the schemas disagree on its value.
    metadata: BTreeMap<String, Option<String>>,
}

impl Columns {
    /// The columns of some rows.
    pub(crate) fn of_rows(fields: Fields) -> Self {
        Self { has_rows: !fields.all.is_empty(), fields, ..Self::default() }
    }

    /// The columns of a batch. `entries` yields each column's name, an example value and its declared type.
    pub(crate) fn of_batch<'v>(
        entries: impl Iterator<Item = (&'v [u8], Value<'v>, Option<Declared>)>,
        has_rows: bool,
    ) -> Self {
        let mut columns = Self { has_rows, ..Self::default() };
        for (name, example, declared) in entries {
            let row = Value::Struct(vec![(name.into(), example)]);
            columns.fields.add(&row, WITH_TYPES);
            columns.declared.resize(columns.fields.all.len(), None);
            let position_hint = 0;
            if let Some(n) = columns.fields.find(name, position_hint) {
                columns.declared[n].clone_from(&declared);
            }
        }
        columns
    }

    #[cfg(feature = "parquet")]
    pub(crate) fn with_metadata(self, entries: impl IntoIterator<Item = (String, String)>) -> Self {
        let metadata = entries.into_iter().map(|(key, value)| (key, Some(value))).collect();
        Self { metadata, ..self }
    }

    /// The metadata entries on which all schemas agree.
    #[cfg(feature = "parquet")]
    pub(crate) fn metadata(&self) -> impl Iterator<Item = (&str, &str)> {
        self.metadata.iter().filter_map(|(key, value)| Some((key.as_str(), value.as_deref()?)))
    }

    /// Whether these columns come from an empty batch.
    pub(crate) fn are_of_empty_batch(&self) -> bool {
        !self.has_rows && !self.fields.all.is_empty()
    }

    /// The declared type of field `n`; `None` if it has none, or if its batches and rows disagree on the type.
    pub(crate) fn declared(&self, n: usize) -> Option<&Declared> {
        self.declared.get(n)?.as_ref()
    }

    /// Whether field `n` has any value other than null.
    fn has_values(&self, n: usize) -> bool {
        *self.fields.type_at(n) != Type::Null
    }

    /// Adds the columns of later rows.
    pub(crate) fn merge(&mut self, later: &Self) {
        for (key, value) in &later.metadata {
            let agreed = self.metadata.entry(key.clone()).or_insert_with(|| value.clone());
            if agreed != value {
                *agreed = match (&agreed, value) {
                    (Some(earlier), Some(later)) if key == geo::KEY => geo::merged(earlier, later),
                    _ => None,
                };
            }
        }

        let later_says_more = later.has_rows || self.fields.all.is_empty();
        if !self.has_rows && later_says_more {
            let metadata = std::mem::take(&mut self.metadata);
            *self = Self { metadata, ..later.clone() };
            return;
        }
        if !later.has_rows {
            return;
        }

        let had_values: Vec<_> = self.fields.all.iter().map(|(_, ty)| *ty != Type::Null).collect();
        self.fields.add(&later.fields.example(), WITH_TYPES);

        let mut declared = Vec::with_capacity(self.fields.all.len());
        for (n, (name, _)) in self.fields.all.iter().enumerate() {
            let later_index = later.fields.find(name, n);
            let earlier_type = self.declared(n);
            let later_type = later_index.and_then(|index| later.declared(index));
            if let Some(earlier_type) = earlier_type
                && let Some(later_type) = later_type
                && let Some(agreed) = earlier_type.agreed(later_type)
            {
                declared.push(Some(agreed));
                continue;
            }

            let earlier_has_values = had_values.get(n) == Some(&true);
            let later_has_values = later_index.is_some_and(|index| later.has_values(index));
            let chosen = match (earlier_has_values, later_has_values) {
                (true, true) => None,
                (true, false) => earlier_type,
                (false, true) => later_type,
                (false, false) => earlier_type.or(later_type),
            };
            declared.push(chosen.map(Declared::nullable));
        }
        self.declared = declared;
    }

    /// Splits the columns into those listed in `names` and the rest.
    pub(crate) fn split(&self, names: &[String]) -> [Self; 2] {
        let is_listed = |name: &[u8]| names.iter().any(|listed| listed.as_bytes() == name);
        [self.filtered(is_listed), self.filtered(|name| !is_listed(name))]
    }

    /// The columns for whose names `keep` is true.
    fn filtered(&self, keep: impl Fn(&[u8]) -> bool) -> Self {
        let mut kept = Vec::new();
        for (n, (name, ty)) in self.fields.all.iter().enumerate() {
            if keep(name) {
                kept.push((&name[..], ty.example(), self.declared(n).cloned()));
            }
        }

        let columns = Self::of_batch(kept.into_iter(), self.has_rows);
        Self { metadata: self.metadata.clone(), ..columns }
    }

    /// Whether the values of all columns survive a round trip through Parquet unchanged.
    pub(crate) fn survive_parquet(&self) -> bool {
        let mut fields = self.fields.all.iter().enumerate();
        fields.all(|(n, (_, ty))| self.declared(n).is_some() || ty.survives_parquet())
    }

    /// Serialises the columns as a `Value`. For columns inferred from plain rows, this is just an example row.
    pub(crate) fn to_value(&self) -> Value<'static> {
        let has_schema = self.declared.iter().any(Option::is_some) || !self.metadata.is_empty();
        if !has_schema && !self.are_of_empty_batch() {
            return self.fields.example();
        }

        let encode = |declared: &Option<Declared>| match declared {
            Some(declared) => Value::Bytes(declared.encode().into()),
            None => Value::Null,
        };
        let declared = Value::List(self.declared.iter().map(encode).collect());

        let mut metadata = Vec::with_capacity(self.metadata.len());
        for (key, value) in &self.metadata {
            let value = match value {
                Some(text) => Value::Text(text.clone().into_bytes().into()),
                None => Value::Null,
            };
            metadata.push((key.clone().into_bytes().into(), value));
        }

        Value::Tuple(vec![self.fields.example(), declared, Value::Bool(self.has_rows), Value::Struct(metadata)])
    }

    /// Reverses [`Columns::to_value`].
    pub(crate) fn of_value(value: &Value<'_>) -> Option<Self> {
        let fields = |example| {
            let mut fields = Fields::default();
            fields.add(example, WITH_TYPES);
            fields
        };
        let Value::Tuple(items) = value else { return Some(Self::of_rows(fields(value))) };

        // Values stored by earlier releases lack the metadata.
        let [example, Value::List(declared), Value::Bool(has_rows), metadata @ ..] = &items[..] else { return None };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let entry = |(key, value): &(super::Text<'_>, Value<'_>)| match value {
            Value::Text(value) => (text(key), Some(text(value))),
            _ => (text(key), None),
        };
        let decoded = |value: &Value<'_>| match value {
            Value::Bytes(bytes) => Declared::decode(bytes).map(Some),
            _ => Some(None),
        };

        Some(Self {
            fields: fields(example),
            declared: declared.iter().map(decoded).collect::<Option<_>>()?,
            has_rows: *has_rows,
            metadata: metadata.iter().flat_map(Value::fields).map(entry).collect(),
        })
    }
}
