//! The metadata of GeoParquet. Most of it describes a table's columns, but some describes the rows of one file.
//!
//! Source: the GeoParquet specification 1.1, "Column metadata".

use serde_json::{Map, Value as Json};

/// Its key in a schema's metadata.
pub(crate) const KEY: &str = "geo";
const BOUNDS: &str = "bbox";
const GEOMETRY_TYPES: &str = "geometry_types";

/// The description of each geometry column.
fn columns(geo: &mut Json) -> impl Iterator<Item = &mut Map<String, Json>> {
    let columns = geo.get_mut("columns").and_then(Json::as_object_mut);
    columns.into_iter().flat_map(Map::values_mut).filter_map(Json::as_object_mut)
}

/// The metadata without the optional bounding boxes; `None` if it has none. A box holds only for the rows of the file
/// that it came from, and readers skip a file whose box excludes their area.
pub(super) fn without_bounds(text: &str) -> Option<String> {
    let mut geo = serde_json::from_str(text).ok()?;
    let mut had_bounds = false;
    for column in columns(&mut geo) {
        had_bounds |= column.remove(BOUNDS).is_some();
    }
    if had_bounds { Some(geo.to_string()) } else { None }
}

/// The metadata for the rows of two files together; `None` if they differ in more than their types of geometries.
pub(crate) fn merged(earlier: &str, later: &str) -> Option<String> {
    let mut earlier = serde_json::from_str(earlier).ok()?;
    let mut later = serde_json::from_str(later).ok()?;
    for (earlier, later) in columns(&mut earlier).zip(columns(&mut later)) {
        let earlier_types = earlier.get(GEOMETRY_TYPES)?.as_array()?;
        let later_types = later.get(GEOMETRY_TYPES)?.as_array()?;
        let types = Json::from(union(earlier_types, later_types));
        earlier.insert(GEOMETRY_TYPES.into(), types.clone());
        later.insert(GEOMETRY_TYPES.into(), types);
    }
    if earlier == later { Some(earlier.to_string()) } else { None }
}

fn union(earlier: &[Json], later: &[Json]) -> Vec<Json> {
    // An empty list means that the types are not known.
    if earlier.is_empty() || later.is_empty() {
        return Vec::new();
    }

    let added = later.iter().filter(|name| !earlier.contains(name));
    earlier.iter().chain(added).cloned().collect()
}
