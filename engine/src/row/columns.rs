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

    /// The columns of a batch. `all` yields each column's name, an example value and its declared type.
    pub(crate) fn of_batch<'v>(
        all: impl Iterator<Item = (&'v [u8], Value<'v>, Option<Declared>)>,
        has_rows: bool,
    ) -> Self {
        let mut columns = Self { has_rows, ..Self::default() };
        for (name, example, declared) in all {
            columns.fields.add(&Value::Struct(vec![(name.into(), example)]), true);
            columns.declared.resize(columns.fields.all.len(), None);
            for n in columns.fields.find(name, 0) {
                columns.declared[n].clone_from(&declared);
            }
        }
        columns
    }

    #[cfg(feature = "parquet")]
    pub(crate) fn with_metadata(self, all: impl IntoIterator<Item = (String, String)>) -> Self {
        Self { metadata: all.into_iter().map(|(key, value)| (key, Some(value))).collect(), ..self }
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
            self.metadata
                .entry(key.clone())
                .or_insert_with(|| value.clone())
                .take_if(|own| Some(&*own) != value.as_ref());
        }

        if !self.has_rows && (later.has_rows || self.fields.all.is_empty()) {
            *self = Self { metadata: std::mem::take(&mut self.metadata), ..later.clone() };
            return;
        }

        if !later.has_rows {
            return;
        }

        let had_values = Vec::from_iter(self.fields.all.iter().map(|(_, of)| *of != Type::Null));
        self.fields.add(&later.fields.example(), true);
        let merged = |(n, (name, _)): (usize, &(Vec<u8>, Type))| {
            let at = later.fields.find(name, n);
            let own = self.declared(n);
            let other = at.and_then(|at| later.declared(at));
            let has_values =
                (had_values.get(n) == Some(&true), at.is_some_and(|at| later.fields.all[at].1 != Type::Null));
            own.zip(other).and_then(|(own, other)| own.agreed(other)).or_else(|| match has_values {
                (true, true) => None,
                (true, false) => own.map(Declared::nullable),
                (false, true) => other.map(Declared::nullable),
                (false, false) => own.or(other).map(Declared::nullable),
            })
        };
        self.declared = self.fields.all.iter().enumerate().map(merged).collect();
    }

    /// Splits the columns into those listed in `names` and the rest.
    pub(crate) fn split(&self, names: &[String]) -> [Self; 2] {
        [true, false].map(|is_named| {
            let all = self.fields.all.iter().enumerate();
            let kept = all.filter(|(_, (name, _))| names.iter().any(|other| other.as_bytes() == name) == is_named);
            let kept = kept.map(|(n, (name, of))| (&name[..], of.example(), self.declared(n).cloned()));
            Self { metadata: self.metadata.clone(), ..Self::of_batch(kept, self.has_rows) }
        })
    }

    /// Whether the values of all columns survive a round trip through Parquet unchanged.
    pub(crate) fn are_read_back(&self) -> bool {
        self.fields.all.iter().enumerate().all(|(n, (_, of))| self.declared(n).is_some() || of.is_read_back())
    }

    /// Serialises the columns as a `Value`. For columns inferred from plain rows, this is just an example row.
    pub(crate) fn to_value(&self) -> Value<'static> {
        if self.declared.iter().all(Option::is_none) && !self.are_of_empty_batch() && self.metadata.is_empty() {
            return self.fields.example();
        }

        let declared =
            |one: &Option<Declared>| one.as_ref().map_or(Value::Null, |one| Value::Bytes(one.encode().into()));
        let declared = Value::List(self.declared.iter().map(declared).collect());
        let text = |text: &String| text.clone().into_bytes().into();
        let entry = |(key, value): (_, &Option<_>)| {
            (text(key), value.as_ref().map_or(Value::Null, |own| Value::Text(text(own))))
        };
        let metadata = Value::Struct(self.metadata.iter().map(entry).collect());
        Value::Tuple(vec![self.fields.example(), declared, Value::Bool(self.has_rows), metadata])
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
        let entry = |(key, value): &(super::Text<'_>, _)| {
            (text(key), if let Value::Text(own) = value { Some(text(own)) } else { None })
        };
        let decoded = |one: &Value<'_>| {
            if let Value::Bytes(bytes) = one { Declared::decode(bytes).map(Some) } else { Some(None) }
        };

        Some(Self {
            fields: fields(example),
            declared: declared.iter().map(decoded).collect::<Option<_>>()?,
            has_rows: *has_rows,
            metadata: metadata.iter().flat_map(Value::fields).map(entry).collect(),
        })
    }
}
