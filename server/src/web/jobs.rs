//! Fetches the list of jobs.

use std::time::Duration;

use gristmill_proto::v1 as api;

use super::live::{Snapshot, SnapshotFuture, Subject};
use super::session::Visit;
use crate::dates::now_ms;
use crate::ui::jobs::{self, JobFilter};

/// Number of jobs on one page of the list.
const JOBS_PER_PAGE: u32 = 100;
/// Maximum number of list pages that one search reads. The user can search further with the "Older jobs" link.
const SEARCHED_PAGES: usize = 10;

pub(super) struct AllJobs {
    pub(super) visit: Visit,
    pub(super) wanted: JobFilter,
}

impl Subject for AllJobs {
    fn snapshot(&mut self) -> SnapshotFuture<'_> {
        Box::pin(async {
            let wanted = &self.wanted;
            let mut found = api::ListJobsResponse { jobs: Vec::new(), next_page_token: wanted.page.clone() };
            for _ in 0..SEARCHED_PAGES {
                let request = api::ListJobsRequest {
                    user: wanted.user.trim().into(),
                    states: wanted.states().into_iter().map(Into::into).collect(),
                    page_size: JOBS_PER_PAGE,
                    page_token: found.next_page_token,
                };

                let request = self.visit.call.request(request);
                let page = self.visit.jobs().list(request).await?.into_inner();
                found.jobs.extend(page.jobs.into_iter().filter(|job| wanted.matches_search(job)));
                found.next_page_token = page.next_page_token;
                if found.next_page_token.is_empty() || found.jobs.len() >= JOBS_PER_PAGE as usize {
                    break;
                }
            }
            Ok(Snapshot::of(jobs::sections(&found, wanted, now_ms())))
        })
    }

    fn pause(&self) -> Duration {
        // Refresh a search less often, because it reads several pages of the list.
        Duration::from_secs(if self.wanted.search.is_empty() { 2 } else { 10 })
    }
}
