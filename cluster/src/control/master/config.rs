//! Timeouts, retry delays and limits of the leader, with their defaults. Limits that all masters must share are in
//! `control/limits`.

use std::time::Duration;

use super::Backups;

/// Settings of the leader. They are not replicated, so masters may differ.
#[derive(Clone, Debug)]
pub struct Config {
    /// A worker that has not polled for this long is declared dead.
    pub lease: Duration,
    /// Maximum time that a poll is held open before it gets an empty answer. Must be much shorter than the lease.
    pub poll_wait: Duration,
    /// Interval of [`Input::Tick`](super::Input::Tick).
    pub tick: Duration,
    /// Delay before a failed action is retried. Doubles each time, up to 64 times this value.
    pub retry: Duration,
    /// Percentage of a job's maps that must be done before its reducers may start.
    pub slow_start_percent: u32,
    /// Percentage of all slots that may go to reducers whose jobs still have unfinished maps.
    pub early_percent: u64,
    /// How long a failed task is kept away from the workers on which it failed.
    pub avoid: Duration,
    /// A job fails when no worker has offered its build for this long.
    pub unserved: Duration,
    /// A job fails when an operation, such as planning or publishing, has been retried for this long. A stream fails
    /// when its reader has sent no request for this long.
    pub outage: Duration,
    /// How long a draining worker may take to finish its tasks. It then hands them back. A new leader counts anew.
    pub drain: Duration,
    /// Interval between sweeps of the store. A sweep deletes objects that stale attempts wrote after their job had
    /// ended, however long ago that was.
    pub sweep: Duration,
    /// Rules for backup attempts.
    pub backups: Backups,
    /// How long a pool stops creating pods after a pod has failed. Doubles with each consecutive failure, up to 32
    /// times this value.
    pub pool_pause: Duration,
    /// How often to check whether all masters support a higher feature level.
    pub level_interval: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(10),
            poll_wait: Duration::from_secs(3),
            tick: Duration::from_millis(200),
            retry: Duration::from_millis(500),
            slow_start_percent: 10,
            early_percent: 25,
            avoid: Duration::from_secs(5),
            unserved: Duration::from_secs(600),
            outage: Duration::from_secs(3600),
            drain: Duration::from_secs(3600),
            sweep: Duration::from_secs(600),
            backups: Backups::default(),
            pool_pause: Duration::from_secs(5),
            level_interval: Duration::from_secs(5),
        }
    }
}
