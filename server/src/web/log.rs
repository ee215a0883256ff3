//! Fetches the last lines of a job's logs.

use gristmill_proto::v1 as api;

use super::job::status;
use super::live::{Snapshot, SnapshotFuture, Subject};
use super::session::Visit;
use crate::ui::log;

/// Maximum lines shown of a log.
const MAX_LOG_LINES: usize = 1_000;

pub(super) struct Log {
    pub(super) visit: Visit,
    pub(super) job: String,
    pub(super) task: String,
}

impl Subject for Log {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let request = api::LogsRequest { job: self.job.clone(), task: self.task.clone(), follow: false };
            let request = self.visit.call.request(request);
            let mut lines = self.visit.jobs().logs(request).await?.into_inner();
            let mut last = std::collections::VecDeque::new();
            let mut left_out = 0;

            while let Some(line) = lines.message().await? {
                last.push_back(line);
                if last.len() > MAX_LOG_LINES {
                    last.pop_front();
                    left_out += 1;
                }
            }

            let last: Vec<api::LogLine> = last.into();
            let job = status(&self.visit, &self.job).await?;
            Ok(Snapshot::of(log::sections(&job, &self.task, &last, left_out, &self.visit.visitor)))
        })
    }
}
