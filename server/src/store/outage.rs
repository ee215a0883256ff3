//! Lets a job that runs without a cluster wait out an outage of a bucket, as jobs on a cluster do.
//!
//! The first calls of a job do not wait, so that a wrong address is reported at once.

use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use gristmill_cluster::node::through_outage;
use gristmill_cluster::store::Error;
use gristmill_raft::tokio::TokioRuntime;
use tokio::time::Instant;

/// Minimum interval between two outage notices, for the whole process.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

static REPORT: OnceLock<fn(&str)> = OnceLock::new();

/// Sets the callback that tells the user that this process is waiting for a bucket. Only the first call has an effect.
pub fn on_outage(report: fn(&str)) {
    REPORT.get_or_init(|| report);
}

/// Retries a call that fails temporarily, for up to an hour. `stop` interrupts the pause between attempts, but not a
/// running call.
pub(super) async fn retry_through_outage<T, F>(stop: &AtomicBool, call: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    through_outage::<TokioRuntime, _, _>(stop, report_outage, call).await
}

fn report_outage(e: &Error) {
    static LAST_REPORT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut last_report = LAST_REPORT.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(report) = REPORT.get()
        && last_report.is_none_or(|time| time.elapsed() >= REPORT_INTERVAL)
    {
        *last_report = Some(Instant::now());
        report(&format!("waiting for the bucket, for up to an hour: {e}"));
    }
}

#[cfg(test)]
mod tests {
    use gristmill_cluster::store::Kind;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_temporary_errors_are_waited_out_and_for_an_hour_at_most() {
        let minutes = |n: u64| Duration::from_secs(60 * n);
        for (kind, outage, stop, waited) in [
            (Kind::Retryable, 59, false, Ok(59)),
            (Kind::Retryable, 600, false, Err(60)),
            (Kind::Retryable, 59, true, Err(0)),
            (Kind::Denied, 59, false, Err(0)),
        ] {
            let begun = Instant::now();
            let call = async || if begun.elapsed() < minutes(outage) { Err(Error::new(kind, "down")) } else { Ok(()) };
            let done = retry_through_outage(&AtomicBool::new(stop), call).await;
            let took = begun.elapsed().as_secs() / 60;
            assert_eq!(done.map(|()| took).map_err(|_| took), waited);
        }
    }
}
