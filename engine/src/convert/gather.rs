//! Implements `--gather-parts`: converts neighbouring parts of stored rows together. If the rows are not sorted by their
//! folders, each part would otherwise leave a small file in each folder.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::origins::{Trailer, count_rows};
use super::table::{Stored, open};
use crate::error::Error;
use crate::format::records::DAMAGED;
use crate::scratch::Mapping;

/// Number of groups to aim at, so that several threads have work.
const GROUPS: u64 = 8;
/// Bounds on the bytes of the parts that are gathered. They are held in memory.
const MIN_BYTES: u64 = 16 << 20;
pub(super) const MAX_BYTES: u64 = 64 << 20;

/// Divides parts of these sizes into groups, and returns the positions in each.
pub(super) fn groups(lens: &[u64]) -> Vec<Range<usize>> {
    let total: u64 = lens.iter().sum();
    let max_bytes = (total / GROUPS).clamp(MIN_BYTES, MAX_BYTES);

    let mut groups: Vec<Range<usize>> = Vec::new();
    let mut bytes = 0;
    for (position, len) in lens.iter().enumerate() {
        bytes += len;
        match groups.last_mut() {
            Some(group) if bytes <= max_bytes => group.end += 1,
            _ => {
                groups.push(position..position + 1);
                bytes = *len;
            }
        }
    }
    groups
}

/// The rows of these parts as one part. It has a trailer if each part with rows has one.
pub(super) fn concatenate(parts: &[Stored<'_>]) -> Result<Arc<dyn Mapping>, Error> {
    if let [only] = parts {
        return open(only);
    }

    let mut bytes = Vec::new();
    let mut joined = Trailer::default();
    let mut is_traced = true;
    let mut rows = 0;
    for stored @ (name, _) in parts {
        let part = open(stored)?;
        let mut records = part.bytes();
        if let Some((trailer, len)) = Trailer::of_part(records) {
            records = &records[..len];
            joined.extend(trailer, rows);
            rows += count_rows(records);
        } else if !records.is_empty() {
            is_traced = false;
        }

        bytes.extend_from_slice(records);
        if !part.is_intact() {
            return Err(Error::Open { name: name.clone(), source: io::Error::other(DAMAGED) });
        }
    }

    if is_traced && !bytes.is_empty() {
        bytes.extend(joined.to_record());
    }
    Ok(Arc::new(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_parts_are_gathered_and_large_ones_stay_alone() {
        let mib = |lens: &[u64]| groups(&Vec::from_iter(lens.iter().map(|len| len << 20)));
        assert!(mib(&[]).is_empty());
        assert_eq!(mib(&[8, 0, 8, 1, 20, 1]), [0..3, 3..4, 4..5, 5..6]);
        assert_eq!(mib(&[1000, 30, 30, 30]), [0..1, 1..3, 3..4]);
    }
}
