//! Reads all calls of a table in the order of their keys, for `gm.read_calls`. `_calls/listing.py` is the interpreter's
//! side. Unlike a search, this hands out no call.

use std::io;

use serde::Deserialize;

use super::library::Library;
use super::log::{Key, short_digest};
use super::shelf::Shelf;
use super::tidy;

/// A page ends with the value that crosses this many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// Asks for the calls of a table from a key on.
#[derive(Deserialize)]
pub(super) struct Page {
    table: u64,
    /// The high and the low half of [`Key::argument`], and its other fields.
    first: [u64; 5],
    /// Inclusive upper bound for the high half of [`Key::argument`].
    last: u64,
}

/// The id and the description of each table of the functions with this name, or of all functions.
pub(super) fn tables(library: &Library, shelf: &Shelf, function: Option<&str>) -> io::Result<Vec<(u64, String)>> {
    library.leave_logs();
    let wanted = function.map(|function| short_digest(function.as_bytes()));
    let mut tables = Vec::new();
    for name in library.names(shelf)?.into_iter().filter(|name| wanted.is_none_or(|wanted| wanted == name.name)) {
        if let Some(stock) = library.table(shelf, name.table)?.first() {
            tables.push((name.table, String::from_utf8_lossy(&stock.pack.table).into_owned()));
        }
    }
    Ok(tables)
}

/// Each call has the five numbers of its key, as in [`Page::first`], the length of its value (32 bits), and that value.
pub(super) fn page(library: &Library, shelf: &Shelf, Page { table, first, last }: Page) -> io::Result<Vec<u8>> {
    let stocks = library.table(shelf, table)?;
    let packs: Vec<_> = stocks.iter().map(|stock| &*stock.pack).collect();
    let [high, low, task, run, order] = first;
    let first = Key { argument: (u128::from(high) << 64) | u128::from(low), task, run, order };

    let mut page = Vec::new();
    tidy::visit_calls(&packs, first, |key, value| {
        let high = (key.argument >> 64) as u64;
        if high > last {
            return Ok(false);
        }

        let numbers = [high, key.argument as u64, key.task, key.run, key.order];
        page.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        page.extend_from_slice(&(value.len() as u32).to_le_bytes());
        page.extend_from_slice(value);
        Ok(page.len() < PAGE_BYTES)
    })?;
    Ok(page)
}
