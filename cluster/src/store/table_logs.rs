//! Refuses the Parquet files of Delta Lake, Iceberg and Hudi tables in a store, because some of them hold deleted rows.
//! The log of such a table may be in the listing, or in a folder above it.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use gristmill_engine::input::{table_of_log, table_refusal};

use super::{Error, Kind, Meta, Name, Store};

/// Fails if any Parquet file of `inputs` belongs to a table with a log. `others` are the remaining objects whose names
/// begin with `prefix`.
pub(super) async fn refuse_tables<S: Store>(
    store: &S,
    prefix: &str,
    inputs: &[(Name, Meta)],
    others: &[(Name, Meta)],
) -> Result<(), Error> {
    let is_data = |name: &str| name.ends_with(".parquet") && table_of_log(name).is_none();
    if !inputs.iter().any(|(name, _)| is_data(name.as_str())) {
        return Ok(());
    }

    let above = logs_above(store, prefix).await?;
    let objects = inputs.iter().chain(others).chain(&above);
    let tables: BTreeSet<_> = objects.filter_map(|(name, _)| table_of_log(name.as_str())).collect();
    for (folder, format) in tables {
        if inputs.iter().any(|(name, _)| name.as_str().starts_with(folder) && is_data(name.as_str())) {
            return Err(Error::new(Kind::Denied, table_refusal(folder, format)));
        }
    }
    Ok(())
}

/// The first page of each folder above `prefix` that would hold the log of a table.
async fn logs_above<S: Store>(store: &S, prefix: &str) -> Result<Vec<(Name, Meta)>, Error> {
    let folders = log_folders_above(prefix);
    let listings: Vec<_> = folders.iter().map(|folder| store.list(folder, None)).collect();

    let mut objects = Vec::new();
    for page in join_all(listings).await {
        match page {
            // The credentials may cover only the objects below the prefix.
            Err(e) if matches!(e.kind, Kind::Denied | Kind::NotFound) => {}
            page => objects.extend(page?.objects),
        }
    }
    Ok(objects)
}

fn log_folders_above(prefix: &str) -> Vec<String> {
    let scheme_len = Name::scheme(prefix).len();
    let mut folders = Vec::new();
    let mut start = scheme_len;
    for name in prefix[scheme_len..].split_inclusive('/') {
        let table = &prefix[..start];
        start += name.len();

        let is_above_bucket = scheme_len > 0 && table.len() == scheme_len;
        if is_above_bucket {
            continue;
        }

        folders.push(format!("{table}_delta_log/"));
        folders.push(format!("{table}.hoodie/"));
        // Iceberg keeps its files in `data`, and its log beside that.
        if name == "data/" {
            folders.push(format!("{table}metadata/"));
        }
    }
    folders
}
