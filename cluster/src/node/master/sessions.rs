//! Removes the folders that Python programs have left in the store because they could not clean up. A program that still
//! runs keeps its folder fresh.

use std::collections::{BTreeMap, BTreeSet};

use super::MasterEnv;
use super::lifecycle::Operations;
use crate::node::SESSIONS;
use crate::node::env::Note;
use crate::store::{self, Store as _};

/// A folder expires this long after its newest file, in milliseconds.
const EXPIRY_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// Most users whose folders are listed in one sweep. With more, they take turns, for this many milliseconds each.
const MAX_USERS: usize = 200;
const TURN_MS: u64 = 60 * 60 * 1000;

impl<E: MasterEnv> Operations<E> {
    pub(super) async fn expire_sessions(&self) {
        let state = self.state();
        // Without logins, nobody has a prefix.
        let prefixes: BTreeSet<&str> = state.access().users_after("").map(|user| &*user.prefix).chain([""]).collect();
        let turn = (self.env.wall_ms() / TURN_MS) as usize % prefixes.len().div_ceil(MAX_USERS);
        for prefix in Vec::from_iter(prefixes.into_iter().skip(turn * MAX_USERS).take(MAX_USERS)) {
            let root = format!("{prefix}{SESSIONS}");
            if let Err(e) = self.expire_below(&root).await {
                return self.env.note(Note::Trouble { what: format!("cannot remove expired folders of {root}: {e}") });
            }
        }
    }

    async fn expire_below(&self, root: &str) -> Result<(), store::Error> {
        let mut folders = BTreeMap::<String, Vec<_>>::new();
        for (name, meta) in store::list_all(self.env.store(), root).await? {
            let folder = name.as_str().strip_prefix(root).and_then(|below| Some(below.split_once('/')?.0.to_string()));
            folder
                .into_iter()
                .for_each(|folder| folders.entry(folder).or_default().push((name.clone(), meta.modified_ms)));
        }
        let is_old = |modified_ms: u64| modified_ms > 0 && modified_ms.saturating_add(EXPIRY_MS) < self.env.wall_ms();
        folders.retain(|_, files| files.iter().all(|(_, modified_ms)| is_old(*modified_ms)));
        for (name, _) in Vec::from_iter(folders.into_values().flatten()) {
            self.env.store().delete(&name, None).await?;
        }
        Ok(())
    }
}
