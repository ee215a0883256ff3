//! Waits until a copy within Azure is complete.
//!
//! Azure may answer before the copy is complete, even within one account. Until then the target is empty or incomplete, and
//! must not be used: <https://learn.microsoft.com/rest/api/storageservices/copy-blob>.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};
use gristmill_cluster::store::{Error, Kind};
use object_store::azure::MicrosoftAzure;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore as _, ObjectStoreExt as _};
use tokio::time::{Instant, sleep};

use super::answers::CopyStatus;
use super::failure;

/// Time limit for a copy.
const TIME_LIMIT: Duration = Duration::from_secs(1800);
/// The pauses between checks.
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(50))
    .with_max_delay(Duration::from_secs(5))
    .without_max_times();

/// Waits until the copy at `key` has all `size` bytes of its source. Deletes a copy that failed.
pub(super) async fn wait(client: &MicrosoftAzure, key: &Path, size: u64, tries: usize) -> Result<(), Error> {
    let begun = Instant::now();
    let mut failures = 0;
    for pause in PAUSES.build() {
        if begun.elapsed() >= TIME_LIMIT {
            break;
        }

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
    }

    Err(Error::new(
        Kind::Retryable,
        format!("cannot copy to {key}: the store did not finish the copy within {TIME_LIMIT:?}"),
    ))
}
