//! Invariant 22, continued: Once the store has had a backup, it has one at every moment. Old backups are deleted only
//! after a newer one is stored.

use gristmill_cluster::store::Memory;

use super::{Violation, names, violation};
use crate::store::Change;

/// Part of the name of each backup.
const FOLDER: &str = "/backups/";

pub(super) fn changed(change: &Change, store: &Memory) -> Option<Violation> {
    let Change::Deleted(name) = change else { return None };
    if !name.as_str().contains(FOLDER) || names(store).iter().any(|other| other.contains(FOLDER)) {
        return None;
    }
    Some(violation(22, format!("the last backup was deleted: {name}")))
}
