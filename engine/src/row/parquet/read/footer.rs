//! What the footer of a part tells a table that merges or rewrites it.

use parquet::basic::Compression as Codec;
use parquet::file::metadata::ColumnChunkMetaData;

use super::Reader;
use crate::codec::Compression;
use crate::row::Batch;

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

    fn all_chunks(&self) -> impl Iterator<Item = &ColumnChunkMetaData> {
        self.metadata.metadata().row_groups().iter().flat_map(|group| group.columns())
    }
}
