//! Waits until a copy within Azure is complete.
//!
//! Azure may answer before the copy is complete, even within one account. Until then the target is empty or incomplete, and
//! must not be used: <https://learn.microsoft.com/rest/api/storageservices/copy-blob>.

use std::time::Duration;

use gristmill_cluster::store::{Error, Kind};
use object_store::azure::MicrosoftAzure;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore as _, ObjectStoreExt as _};
use tokio::time::{Instant, sleep};

use super::answers::CopyStatus;
use super::failure;

/// Time limit for a copy.
const TIME_LIMIT: Duration = Duration::from_secs(1800);
/// First and longest pause between checks.
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(5));

/// Waits until the copy at `key` has all `size` bytes of its source. Deletes a copy that failed.
pub(super) async fn wait(client: &MicrosoftAzure, key: &Path, size: u64, tries: usize) -> Result<(), Error> {
    let begun = Instant::now();
    let mut failures = 0;
    let (mut pause, longest) = PAUSES;
    while begun.elapsed() < TIME_LIMIT {
        let found = client.get_opts(key, GetOptions { head: true, ..Default::default() }).await;
        let (status, is_complete) = match found {
            Ok(found) => {
                let status = found.extensions.get::<CopyStatus>().map(|CopyStatus(status)| status.clone());
                (status, found.meta.size == size)
            }
            Err(e) => match failure::from_library("look up", key, &e) {
                // Retry the check, not the copy: another copy would fail because its target exists.
                e if e.kind == Kind::Retryable && failures < tries => {
                    failures += 1;
                    (Some("pending".into()), false)
                }
                e => return Err(e),
            },
        };

        match (status.as_deref(), is_complete) {
            (None | Some("success"), true) => return Ok(()),
            (None | Some("pending"), _) => {}
            (Some(status), _) => {
                let _ = client.delete(key).await;
                return Err(Error::new(
                    Kind::Retryable,
                    format!("cannot copy to {key}: the copy ended with status '{status}', and is incomplete"),
                ));
            }
        }

        sleep(pause).await;
        pause = longest.min(pause * 2);
    }

    Err(Error::new(
        Kind::Retryable,
        format!("cannot copy to {key}: the store did not finish the copy within {TIME_LIMIT:?}"),
    ))
}
