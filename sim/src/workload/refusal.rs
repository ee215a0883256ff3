//! Rejected submissions, and the job list at the end of a run.

use std::time::Duration;

use gristmill_cluster::control::limits;
use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::{Code, MasterNode};
use gristmill_engine::knob;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::JobState;

use super::requests::Request as _;
use super::{Ledger, StatusRead, Submission, Users};
use crate::invariants::number_of;
use crate::runtime::now;
use crate::world::World;

/// Timeout of the calls at the end of a run.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// Time within which a job that has ended is archived, unless a fault interferes.
const ARCHIVED_WITHIN: Duration = Duration::from_secs(1);

/// A submission that a master rejected because of its content, a conflict or a limit.
#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    pub(crate) user: String,
    pub(crate) submission: Submission,
    pub(crate) asked: Duration,
    pub(crate) answered: Duration,
    pub(crate) code: Code,
    pub(crate) why: String,
    /// Whether a job was accepted under the same key before.
    pub(crate) is_taken: bool,
}

/// Lifetime of a submission key (24 hours) minus ten minutes for the run, in milliseconds.
const KEY_LIFE_MS: i64 = (24 * 60 - 10) * 60 * 1000;

impl Ledger {
    /// Number of a user's submissions that were accepted.
    pub(crate) fn submitted(&self, user: &str) -> usize {
        self.keys.keys().filter(|(owner, _)| owner == user).count()
    }

    /// When a job was first seen to have ended, and its final state.
    pub(crate) fn ended(&self, job: &str) -> Option<(Duration, JobState)> {
        let ended =
            |read: &&StatusRead| read.job == job && read.state.is_some_and(|state| state >= JobState::Completed);
        let first = self.status_reads.iter().filter(ended).min_by_key(|read| read.answered)?;
        Some((first.answered, first.state?))
    }

    /// The time from a job's first submission until it was seen to have ended, with a margin for its archiving.
    pub(crate) fn lifetime(&self, job: &str) -> (Duration, Duration) {
        let asked = self.jobs.get(job).map_or(Duration::ZERO, |job| job.submission.asked);
        let archived = self.ended(job).map_or(Duration::MAX, |(at, _)| at + ARCHIVED_WITHIN);
        (asked, archived)
    }

    /// When a job was last seen running.
    pub(crate) fn open_until(&self, job: &str) -> Option<Duration> {
        let open = |read: &&StatusRead| read.job == job && read.state.is_some_and(|state| state < JobState::Completed);
        self.status_reads.iter().filter(open).map(|read| read.asked).max()
    }
}

impl Users {
    /// Whether all submission keys are certain to be unexpired. A master's wall clock may jump past a key's lifetime,
    /// after which a repeated submission creates a new job.
    pub(crate) fn keys_are_unexpired(&self) -> bool {
        self.cluster.masters().all(|master| master.wall_ahead_ms() <= KEY_LIFE_MS)
    }

    /// Fetches the leader's job list, checks it, and records it in the ledger. Returns whether all jobs in it have
    /// ended.
    pub(crate) async fn check_job_list(&self) -> bool {
        let Some(leader) = self.cluster.leader() else { return false };
        let asked = now();
        let listed = self.cluster.network.ask(leader, TIMEOUT, |master: MasterNode<World>| async move {
            let mut request = api::ListJobsRequest::default();
            let mut jobs = Vec::new();
            loop {
                let page = request.clone().serve(master.clone(), Principal::system()).await.ok()?;
                jobs.extend(page.jobs);
                if page.next_page_token.is_empty() {
                    return Some(jobs);
                }
                request.page_token = page.next_page_token;
            }
        });

        let Some(Some(listed)) = listed.await else { return false };
        let mut ledger = self.ledger();
        let answered = now();
        let ids = Vec::from_iter(listed.iter().map(|job| number_of(&job.id)));
        let accepted = ledger.jobs.len().min(knob!(limits::ARCHIVE, 1, 4));
        if ids.len() < accepted || !ids.is_sorted_by(|a, b| a > b) {
            ledger.contradictions.push((22, format!("the list of at least {accepted} jobs is {ids:?}")));
        }

        ledger.listed = listed.into_iter().map(|job| (job.id.clone(), job.state())).collect();
        let accepted = ledger.listed.iter().filter(|(job, _)| ledger.jobs.contains_key(*job));
        let read =
            |(job, state): (&String, &JobState)| StatusRead { job: job.clone(), asked, answered, state: Some(*state) };
        let status_reads: Vec<StatusRead> = accepted.map(read).collect();
        ledger.status_reads.extend(status_reads);
        ledger.listed.values().all(|state| *state >= JobState::Completed)
    }
}
