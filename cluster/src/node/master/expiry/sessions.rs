//! Deletes session folders that Python programs left in the store when they exited without cleaning up. A running
//! program regularly writes to its folder, so the folder does not expire.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gristmill_engine::knob;

use crate::node::SESSIONS;
use crate::node::env::Note;
use crate::node::master::MasterEnv;
use crate::node::master::operations::Operations;
use crate::store::{self, Store as _};

/// A folder expires when none of its files has been modified for this many milliseconds.
const EXPIRY_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// Maximum number of users whose folders one sweep lists. The next sweep continues with the next users.
const MAX_USERS: usize = 200;

impl<E: MasterEnv> Operations<E> {
    /// Deletes the expired folders of one batch of users. `interval` is the time between sweeps. The batch is chosen
    /// from the current time divided by `interval`, so successive sweeps take successive batches.
    pub(in crate::node::master) async fn expire_sessions(&self, interval: Duration) {
        let state = self.state();
        // Include the empty prefix, which all callers use if logins are disabled.
        let users = state.access().users_after("");
        let mut prefixes: BTreeSet<&str> = users.map(|user| &*user.prefix).collect();
        prefixes.insert("");

        let batch_size = knob!(MAX_USERS, 4, 8);
        let sweep_number = u128::from(self.env.wall_ms()) / interval.as_millis().max(1);
        let batch_number = sweep_number as usize % prefixes.len().div_ceil(batch_size);
        let batch: Vec<_> = prefixes.into_iter().skip(batch_number * batch_size).take(batch_size).collect();

        let mut trouble = None;
        for prefix in batch {
            let root = format!("{prefix}{SESSIONS}");
            if let Err(e) = self.expire_below(&root).await {
                trouble.get_or_insert(format!("cannot remove expired folders of {root}: {e}"));
            }
        }

        if let Some(what) = trouble {
            self.env.note(Note::Trouble { what });
        }
    }

    async fn expire_below(&self, root: &str) -> Result<(), store::Error> {
        let mut folders = BTreeMap::<String, Vec<_>>::new();
        for (name, meta) in store::list_all(self.env.store(), root).await? {
            let Some(below) = name.as_str().strip_prefix(root) else { continue };
            let Some((folder, _)) = below.split_once('/') else { continue };
            folders.entry(folder.to_string()).or_default().push((name, meta.modified_ms));
        }

        let is_old = |modified_ms: u64| modified_ms > 0 && modified_ms.saturating_add(EXPIRY_MS) < self.env.wall_ms();
        folders.retain(|_, files| files.iter().all(|(_, modified_ms)| is_old(*modified_ms)));

        // If a deletion fails, skip the rest of that folder and continue with the next one.
        let mut outcome = Ok(());
        for files in folders.values() {
            for (name, _) in files {
                if let Err(e) = self.env.store().delete(name, None).await {
                    outcome = Err(e);
                    break;
                }
            }
        }
        outcome
    }
}
