//! The types of columns, as the plan of a Dataset names them. The other side is `_codec/schemas.py`.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::Batch;

/// A column's type.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "parquet"), expect(dead_code, reason = "only batches have types"))]
pub(crate) enum StoredField {
    /// The name by which pyarrow knows the type for one of Python's, such as `int64`.
    Alias(String),
    /// An empty batch with only that column. `None` if it is invalid, or if this build has no batches.
    Column(Option<Batch>),
}

/// The types of some columns, by name.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "Described")]
pub struct Types(pub(crate) Arc<BTreeMap<String, StoredField>>);

#[derive(Deserialize)]
struct Described {
    /// Empty batches, in Arrow's IPC format and Base64.
    streams: Vec<String>,
    /// For each column: the index of a stream and a name in it, or no index and an alias.
    columns: BTreeMap<String, (Option<usize>, String)>,
}

impl From<Described> for Types {
    fn from(Described { streams, columns }: Described) -> Self {
        let read = |stream: &String| Batch::read_arrow(&STANDARD.decode(stream).ok()?).ok();
        let batches: Vec<_> = streams.iter().map(read).collect();
        let mut places = BTreeMap::new();
        for (index, batch) in batches.iter().enumerate() {
            let Some(batch) = batch else { continue };
            places.extend((0..).zip(batch.names()).map(|(position, name)| ((index, name), (batch, position))));
        }

        let field_of = |(index, name): (Option<usize>, String)| {
            let Some(index) = index else { return StoredField::Alias(name) };
            let place = places.get(&(index, name.as_str()));
            StoredField::Column(
                place.and_then(|(batch, position)| Batch::of_columns(0, &[("", batch, *position)]).ok()),
            )
        };
        Self(Arc::new(columns.into_iter().map(|(name, place)| (name, field_of(place))).collect()))
    }
}
