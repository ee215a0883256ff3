//! Defines every metric: its name, its kind, which nodes have it, and its description.
//!
//! Names follow the conventions of Prometheus: units at the end, and `_total` for counters. Process metrics have the
//! standard names of Prometheus client libraries.

use prometheus::{CounterVec, Error, GaugeVec, HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry};

/// The kind of a metric.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Kind {
    /// Only grows, from 0 at the start of the process.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts values in buckets with these upper bounds.
    Histogram(&'static [f64]),
}

/// The nodes that have a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Node,
    Master,
    /// Only the leader, so that sums over all masters count each value once.
    Leader,
    Worker,
}

#[derive(Debug)]
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    #[cfg_attr(not(test), expect(dead_code, reason = "the documentation is printed by a test"))]
    pub(super) scope: Scope,
    pub(super) labels: &'static [&'static str],
    pub(super) help: &'static str,
}

/// Buckets in seconds for short operations, such as a sync or a call.
const SHORT: Kind = Kind::Histogram(&[0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0]);
/// Buckets in seconds for long operations, such as a task or a job.
const LONG: Kind = Kind::Histogram(&[0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14_400.0, 86_400.0]);

macro_rules! metrics {
    ($($constant:ident $name:literal $kind:expr, $scope:ident, [$($label:literal),*] $help:literal;)+) => {
        $(pub(super) const $constant: Metric = Metric {
            name: $name, kind: $kind, scope: Scope::$scope, labels: &[$($label),*], help: $help,
        };)+
        #[cfg(test)]
        pub(super) const METRICS: &[Metric] = &[$($constant),+];
    };
}

metrics! {
    BUILD "gristmill_build_info" Kind::Gauge, Node, ["version"] "1, with the program's version";
    CPU "process_cpu_seconds_total" Kind::Counter, Node, [] "CPU time of this process, user and system";
    STARTED "process_start_time_seconds" Kind::Gauge, Node, [] "Start time of this process, in seconds since 1970";
    RESIDENT "process_resident_memory_bytes" Kind::Gauge, Node, [] "Resident memory of this process";
    VIRTUAL "process_virtual_memory_bytes" Kind::Gauge, Node, [] "Virtual memory of this process, including mapped files";
    THREADS "process_threads" Kind::Gauge, Node, [] "Threads of this process";
    OPEN_FILES "process_open_fds" Kind::Gauge, Node, [] "Open file descriptors of this process, including connections";
    MAX_FILES "process_max_fds" Kind::Gauge, Node, [] "Limit on open file descriptors";
    DISK_SIZE "gristmill_disk_size_bytes" Kind::Gauge, Node, [] "Size of the file system that holds the node's data folder";
    DISK_FREE "gristmill_disk_available_bytes" Kind::Gauge, Node, [] "Free space on that file system that the node may use";
    CERTIFICATE "gristmill_tls_certificate_expiry_timestamp_seconds" Kind::Gauge, Node, [] "Expiry of the node's certificate, in seconds since 1970; absent without TLS";
    STORE_SECONDS "gristmill_store_call_duration_seconds" SHORT, Node, ["call"] "Duration of calls to the store";
    STORE_ERRORS "gristmill_store_errors_total" Kind::Counter, Node, ["call", "kind"] "Failed calls to the store, by kind: denied, corrupt, or retryable, which are retried";

    API_CALLS "gristmill_api_calls_total" Kind::Counter, Master, ["call", "code"] "Answered calls of clients, by gRPC code, including JSON routes. A forwarded call counts only on the master that the client called";
    API_SECONDS "gristmill_api_call_duration_seconds" SHORT, Master, ["call"] "Duration of these calls, to the last byte of the answer. Jobs/Submit is the time to submit a job";
    TERM "gristmill_raft_term" Kind::Gauge, Master, [] "Term of the replicated log, which grows with each election";
    IS_LEADER "gristmill_raft_is_leader" Kind::Gauge, Master, [] "1 if this master is the leader";
    HAS_LEADER "gristmill_raft_has_leader" Kind::Gauge, Master, [] "1 if this master knows a leader, which may have failed a moment ago";
    VOTERS "gristmill_raft_voters" Kind::Gauge, Master, [] "Masters with a vote, as known to this master";
    LAST "gristmill_raft_last_index" Kind::Gauge, Master, [] "Index of the last entry in this master's log";
    COMMITTED "gristmill_raft_committed_index" Kind::Gauge, Master, [] "Index of the last entry that this master knows to be committed";
    APPLIED "gristmill_raft_applied_index" Kind::Gauge, Master, [] "Index of the last entry that this master has applied";
    LOG_SIZE "gristmill_raft_log_size_bytes" Kind::Gauge, Master, [] "Size of the log's database on disk";
    SNAPSHOT_SIZE "gristmill_raft_snapshot_size_bytes" Kind::Gauge, Master, [] "Size of the newest snapshot";
    SYNC_SECONDS "gristmill_raft_fsync_duration_seconds" SHORT, Master, [] "Duration of syncs of the log to disk, for which every change of the cluster's state waits";

    JOBS "gristmill_jobs" Kind::Gauge, Leader, ["state"] "Unfinished jobs, by state";
    JOBS_SUBMITTED "gristmill_jobs_submitted_total" Kind::Counter, Master, [] "Jobs submitted while this master led";
    JOBS_ENDED "gristmill_jobs_ended_total" Kind::Counter, Master, ["state", "reason"] "Jobs that ended while this master led, by state (completed, failed, cancelled) and reason";
    JOB_SECONDS "gristmill_job_duration_seconds" LONG, Master, ["state"] "Duration of these jobs, from submission to end";
    JOB_START_SECONDS "gristmill_job_start_delay_seconds" LONG, Master, [] "Time from a job's submission until a worker gets its first task";
    TASKS_RUNNING "gristmill_tasks_running" Kind::Gauge, Leader, ["stage"] "Attempts that are running on workers";
    TASKS_WAITING "gristmill_tasks_waiting" Kind::Gauge, Leader, [] "Tasks that wait only for a free slot, within their users' quotas";
    ATTEMPT_FAILURES "gristmill_attempt_failures_total" Kind::Counter, Master, ["stage", "cause"] "Attempts that failed while this master led, by cause; returned: given back by a worker that shut down";
    WORKERS "gristmill_workers" Kind::Gauge, Leader, ["state"] "Workers by state: ready, draining, or set aside because tasks keep failing on them";
    WORKERS_LEFT "gristmill_workers_left_total" Kind::Counter, Master, ["how"] "Workers that left while this master led: drained, replaced by a new process of the same name, or lost";
    SLOTS "gristmill_slots" Kind::Gauge, Leader, [] "Slots of all workers: tasks that can run at the same time";
    POOL_WORKERS "gristmill_pool_workers" Kind::Gauge, Leader, ["pool", "state"] "Workers of each pool: ready, pending (a pod whose worker has not registered yet) or draining";
    POOL_WANTED "gristmill_pool_wanted_workers" Kind::Gauge, Leader, ["pool"] "Target number of workers in the pool";
    POOL_MAX "gristmill_pool_max_workers" Kind::Gauge, Leader, ["pool"] "Maximum number of workers in the pool";

    WORKER_SLOTS "gristmill_worker_slots" Kind::Gauge, Worker, [] "Slots of this worker: tasks that it can run at the same time";
    WORKER_BUSY "gristmill_worker_busy_slots" Kind::Gauge, Worker, [] "Slots of this worker that are in use";
    SCRATCH "gristmill_worker_scratch_bytes" Kind::Gauge, Worker, [] "Size of this worker's scratch: segments of finished map tasks, fetched inputs, files of apps. Measured at most once a minute";
    ATTEMPT_SECONDS "gristmill_worker_attempt_duration_seconds" LONG, Worker, ["stage", "outcome"] "Duration of attempts on this worker: done, failed, or stopped by the leader or a drain";
    SHUFFLED "gristmill_worker_shuffle_bytes_total" Kind::Counter, Worker, [] "Bytes of segments that reduce tasks on this worker read, from all workers";
    SPILLED "gristmill_worker_spilled_bytes_total" Kind::Counter, Worker, [] "Bytes that tasks on this worker spilled to scratch because memory was short";
}

/// Value of the `reason` label for completed jobs, which have no failure reason.
pub(super) const NO_REASON: &str = "none";
/// All ways in which a job can end, as (state, reason).
pub(super) const ENDS: [(&str, &str); 8] = [
    ("completed", NO_REASON),
    ("cancelled", "cancelled"),
    ("failed", "task_failed"),
    ("failed", "bad_record"),
    ("failed", "input"),
    ("failed", "output"),
    ("failed", "arguments"),
    ("failed", "no_worker"),
];
/// Why workers leave the cluster.
pub(super) const LEAVINGS: [&str; 3] = ["drained", "replaced", "lost"];

/// Converts an enum value's name to a label: "REASON_BAD_RECORD" to "bad_record".
pub fn enum_label(name: &str, prefix: &str) -> String {
    name.strip_prefix(prefix).unwrap_or(name).to_ascii_lowercase()
}

impl Metric {
    fn options(&self) -> Opts {
        Opts::new(self.name, self.help)
    }

    /// Registers this metric as a counter.
    pub(super) fn counter(&self, registry: &Registry) -> Result<IntCounterVec, Error> {
        let counter = IntCounterVec::new(self.options(), self.labels)?;
        registry.register(Box::new(counter.clone()))?;
        Ok(counter)
    }

    /// Registers this metric as a histogram.
    pub(super) fn histogram(&self, registry: &Registry) -> Result<HistogramVec, Error> {
        let buckets = if let Kind::Histogram(buckets) = self.kind { buckets } else { &[] };
        let options = HistogramOpts::from(self.options()).buckets(buckets.to_vec());
        let histogram = HistogramVec::new(options, self.labels)?;
        registry.register(Box::new(histogram.clone()))?;
        Ok(histogram)
    }

    /// Adds a metric without labels to a page.
    pub(super) fn put_value(&self, page: &Registry, value: f64) -> Result<(), Error> {
        self.put(page, [([], value)])
    }

    /// Adds the metric to a page, with its current values and their labels.
    pub(super) fn put<'v, const N: usize>(
        &self,
        page: &Registry,
        values: impl IntoIterator<Item = ([&'v str; N], f64)>,
    ) -> Result<(), Error> {
        if self.kind == Kind::Counter {
            let counter = CounterVec::new(self.options(), self.labels)?;
            page.register(Box::new(counter.clone()))?;
            for (labels, value) in values {
                counter.get_metric_with_label_values(&labels)?.inc_by(value.max(0.0));
            }
            return Ok(());
        }

        let gauge = GaugeVec::new(self.options(), self.labels)?;
        page.register(Box::new(gauge.clone()))?;
        for (labels, value) in values {
            gauge.get_metric_with_label_values(&labels)?.set(value);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEGIN: &str = "|---|---|---|---|---|\n";
    const END: &str = "\n<!-- End of the table. -->";

    #[test]
    fn the_documentation_matches_the_table() {
        let row = |metric: &Metric| {
            let labels: Vec<String> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
            let kind = match metric.kind {
                Kind::Counter => "counter",
                Kind::Gauge => "gauge",
                Kind::Histogram(_) => "histogram",
            };
            let scope = format!("{:?}", metric.scope).to_lowercase();
            format!("| `{}` | {kind} | {} | {scope} | {} |\n", metric.name, labels.join(", "), metric.help)
        };
        let table: String = METRICS.iter().map(row).collect();
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/metrics.md");
        let kept = std::fs::read_to_string(path).unwrap();
        let (before, rest) = kept.split_once(BEGIN).unwrap();
        let (_, after) = rest.split_once(END).unwrap();
        let wanted = [before, BEGIN, &table, END, after].concat();
        if std::env::var_os("GRISTMILL_UPDATE_DOCS").is_some() {
            std::fs::write(path, &wanted).unwrap();
            return;
        }
        assert!(
            kept == wanted,
            "metrics have changed: run this test with GRISTMILL_UPDATE_DOCS=1 and look at docs/reference/metrics.md"
        );
    }

    #[test]
    fn names_follow_the_conventions_and_labels_have_few_values() {
        for (n, metric) in METRICS.iter().enumerate() {
            let Metric { name, kind, labels, .. } = metric;
            assert!(name.starts_with("gristmill_") || name.starts_with("process_"), "{name}");
            assert_eq!(name.ends_with("_total"), *kind == Kind::Counter, "{name}");
            assert!(!matches!(kind, Kind::Histogram(_)) || name.ends_with("_seconds"), "{name}");
            assert!(METRICS.iter().skip(n + 1).all(|other| other.name != *name), "{name} occurs twice");
            for label in *labels {
                let few =
                    ["version", "call", "kind", "code", "state", "reason", "stage", "cause", "how", "pool", "outcome"];
                assert!(few.contains(label), "{name}: {label} may have any number of values");
            }
        }
    }
}
