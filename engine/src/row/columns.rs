//! Infers the columns of an output from all of its rows and batches.
//!
//! A column keeps the Arrow type that batches declare for it, such as `int8`, if all batches with values in the column
//! agree on the type, and no plain row has a value in it. Otherwise it gets the [`Type`] that holds all of its values.

use std::collections::BTreeMap;

use super::Value;
use super::parquet::Declared;
use super::schema::{Fields, Type};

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
            columns.fields.add(&Value::Struct(vec![(name.into(), example)]), true);
            columns.declared.resize(columns.fields.all.len(), None);
            if let Some(n) = columns.fields.find(name, 0) {
                columns.declared[n].clone_from(&declared);
            }
        }
        columns
    }

    #[cfg(feature = "parquet")]
    pub(crate) fn with_metadata(self, entries: impl IntoIterator<Item = (String, String)>) -> Self {
        Self { metadata: entries.into_iter().map(|(key, value)| (key, Some(value))).collect(), ..self }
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

    /// Adds the columns of later rows.
    pub(crate) fn merge(&mut self, later: &Self) {
        for (key, value) in &later.metadata {
            let agreed = self.metadata.entry(key.clone()).or_insert_with(|| value.clone());
            if agreed != value {
                *agreed = None;
            }
        }

        if !self.has_rows && (later.has_rows || self.fields.all.is_empty()) {
            let metadata = std::mem::take(&mut self.metadata);
            *self = Self { metadata, ..later.clone() };
            return;
        }
        if !later.has_rows {
            return;
        }

        let had_values: Vec<_> = self.fields.all.iter().map(|(_, ty)| *ty != Type::Null).collect();
        self.fields.add(&later.fields.example(), true);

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
            let later_has_values = later_index.is_some_and(|index| later.fields.all[index].1 != Type::Null);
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
        [true, false].map(|is_named| {
            let kept = self
                .fields
                .all
                .iter()
                .enumerate()
                .filter(|(_, (name, _))| names.iter().any(|other| other.as_bytes() == name) == is_named)
                .map(|(n, (name, ty))| (&name[..], ty.example(), self.declared(n).cloned()));
            Self { metadata: self.metadata.clone(), ..Self::of_batch(kept, self.has_rows) }
        })
    }

    /// Whether the values of all columns survive a round trip through Parquet unchanged.
    pub(crate) fn are_read_back(&self) -> bool {
        self.fields.all.iter().enumerate().all(|(n, (_, ty))| self.declared(n).is_some() || ty.is_read_back())
    }

    /// Serialises the columns as a `Value`. For columns inferred from plain rows, this is just an example row.
    pub(crate) fn to_value(&self) -> Value<'static> {
        if self.declared.iter().all(Option::is_none) && !self.are_of_empty_batch() && self.metadata.is_empty() {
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
            fields.add(example, true);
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
