//! Deletes the history and logs of each job once the retention period has passed since its end. If no retention is set,
//! nothing expires.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use gristmill_engine::knob;

use crate::control::commit;
use crate::node::env::Note;
use crate::node::master::MasterEnv;
use crate::node::master::operations::Operations;
use crate::store::{self, Store as _};

/// Maximum number of jobs whose histories one sweep deletes, so that a sweep ends before the next one begins.
const MAX_JOBS: usize = 2000;

impl<E: MasterEnv> Operations<E> {
    /// Sets how long the history and logs of a job are kept after it ends. Applies while this master leads.
    pub(in crate::node::master) fn set_retention(&self, retention: Duration) {
        let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        self.retention_ms.store(retention_ms, Relaxed);
    }

    /// Whether the retention period has passed since `ended_ms`. The value 0 means an unknown time, and never expires.
    pub(in crate::node::master) fn has_expired(&self, ended_ms: u64) -> bool {
        ended_ms > 0 && ended_ms.saturating_add(self.retention_ms.load(Relaxed)) < self.env.wall_ms()
    }

    pub(in crate::node::master) async fn expire_histories(&self) {
        // Skip the listing if no retention is set. In that case even the earliest possible timestamp has not expired.
        let earliest_ms = 1;
        if !self.has_expired(earliest_ms) {
            return;
        }

        if let Err(e) = self.delete_expired().await {
            self.env.note(Note::Trouble { what: format!("cannot remove expired histories: {e}") });
        }
    }

    async fn delete_expired(&self) -> Result<(), store::Error> {
        let store = self.env.store();
        let cluster = self.state().cluster();
        let root = commit::histories(cluster);
        let mut after = None;
        let mut remaining = knob!(MAX_JOBS, 1, 2);

        loop {
            let page = store.list(&root, after.as_ref()).await?;
            for (name, _) in page.objects.iter().filter(|(_, meta)| self.has_expired(meta.modified_ms)) {
                let job = name.as_str().strip_prefix(&root).and_then(|number| number.parse().ok());
                let Some(job) = job else { continue };
                if self.state().job(job).is_some() {
                    continue;
                }

                // Delete the history last, because the next sweep needs it to find any remaining logs.
                for (log, _) in store::list_all(store, &commit::logs(cluster, job)).await? {
                    store.delete(&log, None).await?;
                }

                store.delete(name, None).await?;
                remaining -= 1;
                if remaining == 0 {
                    return Ok(());
                }
            }

            match page.objects.last() {
                Some((last, _)) if page.more => after = Some(last.clone()),
                _ => return Ok(()),
            }
        }
    }
}
