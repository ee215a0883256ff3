//! What the footer of a part tells a table that merges it, or widens its columns.

use parquet::basic::Compression as Codec;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::statistics::Statistics;

use super::Reader;
use crate::codec::Compression;
use crate::row::Batch;

/// A 64-bit float holds every integer up to this one.
const MAX_EXACT: u64 = 1 << f64::MANTISSA_DIGITS;

impl Reader {
    /// The typed values of the file's partition columns, as a batch of one row.
    pub(crate) fn partition_values(&self) -> Option<&Batch> {
        self.partition.row()
    }

    /// The codec that a writer needs for a file like this one; `None` for its default.
    pub(crate) fn compression(&self) -> Option<Compression> {
        match self.all_chunks().next()?.compression() {
            Codec::GZIP(_) => Some(Compression::Gzip),
            Codec::ZSTD(_) => Some(Compression::Zstd),
            _ => None,
        }
    }

    /// The paths of the columns that may have integers which a float cannot hold, as in [`crate::row::Widened`].
    pub(crate) fn large_integers(&self) -> Vec<String> {
        let mut paths = Vec::new();
        for chunk in self.all_chunks().filter(|chunk| may_have_large_integers(chunk)) {
            paths.push(without_wrappers(chunk.column_path().parts()));
        }

        paths.sort();
        paths.dedup();
        paths
    }

    fn all_chunks(&self) -> impl Iterator<Item = &ColumnChunkMetaData> {
        self.metadata.metadata().row_groups().iter().flat_map(|group| group.columns())
    }
}

fn may_have_large_integers(chunk: &ColumnChunkMetaData) -> bool {
    match chunk.statistics() {
        // A chunk that has only nulls has no bounds.
        Some(Statistics::Int64(values)) => {
            [values.min_opt(), values.max_opt()].into_iter().flatten().any(|bound| bound.unsigned_abs() > MAX_EXACT)
        }
        Some(_) => false,
        None => chunk.column_type() == parquet::basic::Type::INT64,
    }
}

/// Joins the parts of a column's path, except for the levels that Parquet adds for lists and maps.
fn without_wrappers(mut parts: &[String]) -> String {
    let mut names = Vec::new();
    loop {
        parts = match parts {
            [list, element, rest @ ..] if !names.is_empty() && list == "list" && element == "element" => rest,
            [entry, rest @ ..] if !names.is_empty() && entry == "key_value" && !rest.is_empty() => rest,
            [name, rest @ ..] => {
                names.push(name.as_str());
                rest
            }
            [] => return names.join("."),
        };
    }
}
