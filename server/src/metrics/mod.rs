//! Metrics of a node for Prometheus: `GET /metrics`, in its text format (version 0.0.4).
//!
//! `table` defines every metric, and the documentation is generated from it. Some metrics are updated as things happen:
//! cluster events (`Note`), syncs of the log's database (`sync`), clients' calls (`calls`), and calls to the store
//! (`store::Shared`). `page` reads all other metrics on each scrape.
//!
//! Labels have low cardinality: they never contain the name of a job, a user or a file.

mod calls;
mod page;
mod process;
mod sync;
mod table;

use std::sync::Arc;
use std::time::Duration;

use gristmill_cluster::node::env::{AttemptEnd, Leaving, Note};
use gristmill_cluster::store::Kind;
use gristmill_proto::internal::v1::failure::Cause;
use gristmill_proto::v1::job_error::Reason;
use prometheus::{HistogramVec, IntCounterVec, Registry};

pub(super) use page::Page;
pub(crate) use sync::Synced;
pub use table::enum_label;

/// Path of the metrics page.
pub(super) const PATH: &str = "/metrics";
/// The label values of a metric that has only one series.
const NO_LABELS: &[&str] = &[];

/// The counters and histograms of a node. Clones share them.
#[derive(Clone)]
pub struct Metrics(Arc<Inner>);

struct Inner {
    registry: Registry,
    api_calls: IntCounterVec,
    api_seconds: HistogramVec,
    store_seconds: HistogramVec,
    store_errors: IntCounterVec,
    sync_seconds: HistogramVec,
    jobs_submitted: IntCounterVec,
    jobs_ended: IntCounterVec,
    job_seconds: HistogramVec,
    job_start_seconds: HistogramVec,
    attempt_failures: IntCounterVec,
    workers_left: IntCounterVec,
    attempt_seconds: HistogramVec,
    shuffled: IntCounterVec,
    spilled: IntCounterVec,
}

impl Metrics {
    /// Registers all metrics.
    ///
    /// # Errors
    /// The table is invalid, which means that the build is broken.
    pub(super) fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let inner = Inner {
            api_calls: table::API_CALLS.counter(&registry)?,
            api_seconds: table::API_SECONDS.histogram(&registry)?,
            store_seconds: table::STORE_SECONDS.histogram(&registry)?,
            store_errors: table::STORE_ERRORS.counter(&registry)?,
            sync_seconds: table::SYNC_SECONDS.histogram(&registry)?,
            jobs_submitted: table::JOBS_SUBMITTED.counter(&registry)?,
            jobs_ended: table::JOBS_ENDED.counter(&registry)?,
            job_seconds: table::JOB_SECONDS.histogram(&registry)?,
            job_start_seconds: table::JOB_START_SECONDS.histogram(&registry)?,
            attempt_failures: table::ATTEMPT_FAILURES.counter(&registry)?,
            workers_left: table::WORKERS_LEFT.counter(&registry)?,
            attempt_seconds: table::ATTEMPT_SECONDS.histogram(&registry)?,
            shuffled: table::SHUFFLED.counter(&registry)?,
            spilled: table::SPILLED.counter(&registry)?,
            registry,
        };
        Ok(Self(Arc::new(inner)))
    }

    /// Initialises a master's metrics to zero. Prometheus can compute an increase only if the series already existed.
    fn init_master_series(&self) {
        self.0.jobs_submitted.with_label_values(NO_LABELS);
        self.0.job_start_seconds.with_label_values(NO_LABELS);
        self.0.sync_seconds.with_label_values(NO_LABELS);
        for (state, reason) in table::ENDS {
            self.0.jobs_ended.with_label_values(&[state, reason]);
        }

        // Cause 0 is "unspecified".
        let causes = (1..).map_while(|number| Cause::try_from(number).ok());
        for cause in causes {
            let cause = table::enum_label(cause.as_str_name(), "CAUSE_");
            for stage in ["survey", "map", "reduce"] {
                self.0.attempt_failures.with_label_values(&[stage, &cause]);
            }
        }

        for how in table::LEAVINGS {
            self.0.workers_left.with_label_values(&[how]);
        }
    }

    /// Initialises a worker's metrics to zero.
    fn init_worker_series(&self) {
        self.0.shuffled.with_label_values(NO_LABELS);
        self.0.spilled.with_label_values(NO_LABELS);
    }

    /// Updates the metrics for an event that the master or worker reports.
    pub(super) fn record(&self, note: &Note) {
        let inner = &self.0;
        match note {
            Note::JobSubmitted { .. } => inner.jobs_submitted.with_label_values(NO_LABELS).inc(),
            Note::JobBegun { waited, .. } => {
                inner.job_start_seconds.with_label_values(NO_LABELS).observe(waited.as_secs_f64());
            }
            Note::JobEnded { state, reason, took, .. } => {
                let state = table::enum_label(state.as_str_name(), "JOB_STATE_");
                let reason = match reason {
                    Reason::Unspecified => table::NO_REASON.to_string(),
                    reason => table::enum_label(reason.as_str_name(), "REASON_"),
                };
                inner.jobs_ended.with_label_values(&[&state, &reason]).inc();
                inner.job_seconds.with_label_values(&[&state]).observe(took.as_secs_f64());
            }
            Note::AttemptFailed { stage, cause, .. } => {
                let stage = table::enum_label(stage.as_str_name(), "STAGE_");
                let cause = table::enum_label(cause.as_str_name(), "CAUSE_");
                inner.attempt_failures.with_label_values(&[stage, cause]).inc();
            }
            Note::WorkerLeft { how, .. } => {
                let how = match how {
                    Leaving::Drained => "drained",
                    Leaving::Replaced => "replaced",
                    Leaving::Lost => "lost",
                };
                inner.workers_left.with_label_values(&[how]).inc();
            }
            Note::AttemptEnded { stage, end, took, input_bytes, spilled_bytes } => {
                let end = match end {
                    AttemptEnd::Done => "done",
                    AttemptEnd::Failed => "failed",
                    AttemptEnd::Stopped => "stopped",
                };

                let stage_label = table::enum_label(stage.as_str_name(), "STAGE_");
                inner.attempt_seconds.with_label_values(&[stage_label.as_str(), end]).observe(took.as_secs_f64());
                if stage_label == "reduce" {
                    inner.shuffled.with_label_values(NO_LABELS).inc_by(*input_bytes);
                }
                inner.spilled.with_label_values(NO_LABELS).inc_by(*spilled_bytes);
            }
            _ => {}
        }
    }

    /// Records how long a sync of the log took.
    pub(super) fn record_sync(&self, took: Duration) {
        self.0.sync_seconds.with_label_values(NO_LABELS).observe(took.as_secs_f64());
    }

    /// Records a call to the store: its name, its duration, and its error. A missing or already existing object does not
    /// count as an error.
    pub(super) fn record_store_call(&self, call: &'static str, took: Duration, failed: Option<Kind>) {
        self.0.store_seconds.with_label_values(&[call]).observe(took.as_secs_f64());
        let kind = match failed {
            Some(Kind::Denied) => "denied",
            Some(Kind::Retryable) => "retryable",
            Some(Kind::Corrupt) => "corrupt",
            Some(Kind::NotFound | Kind::AlreadyExists | Kind::Changed | Kind::Scratch) | None => return,
        };
        self.0.store_errors.with_label_values(&[call, kind]).inc();
    }
}
