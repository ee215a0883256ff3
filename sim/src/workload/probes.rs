//! Calls with which a user probes the rules about jobs, after one of its jobs has ended. A wrong answer breaks invariant 22.

use std::time::Duration;

use gristmill_cluster::control::rights::Right;
use gristmill_cluster::node::master::Code;
use gristmill_proto::v1::{self as api, JobState};
use openraft_rt::AsyncRuntime as _;

use super::session::{Failed, ask};
use super::{Submission, User};
use crate::apps::script;
use crate::causes::Cause;
use crate::invariants::number_of;
use crate::runtime::SimRuntime;

/// How long a user waits for the end of a job in one call.
const WATCH: Duration = Duration::from_millis(300);

/// The result of calls that may fail.
pub(super) type Checked = Result<(), Failed>;

impl User {
    pub(super) fn expect(&self, holds: bool, what: &str, answer: impl std::fmt::Debug) -> Checked {
        if !holds {
            self.users.ledger().contradictions.push((22, format!("{what}: {answer:?}")));
        }
        Ok(())
    }

    /// Checks that a call was rejected with this code, unless it has failed.
    pub(super) fn expect_refusal<A: std::fmt::Debug>(
        &self,
        code: Code,
        what: &str,
        answer: Result<A, Failed>,
    ) -> Checked {
        match answer {
            Ok(answer) => self.expect(false, &format!("{what} is accepted"), answer),
            Err(Failed::Never(other, why)) => self.expect(
                other == code || other == Code::Unauthenticated,
                &format!("{what} is not {code:?}"),
                (other, why),
            ),
            Err(failed) => Err(failed),
        }
    }

    /// `key` is that of the submission.
    pub(super) async fn probe(&mut self, job: &str, key: &str, submission: &Submission) -> Checked {
        let (job, key) = (job.to_string(), key.to_string());
        let state = self.users.ledger().jobs[&job].state;
        match self.roll(6) {
            _ if submission.test.entry.name() == script::NAME && state == JobState::Completed => {
                self.read_logs(job).await
            }
            0 => self.pry().await,
            1 if self.users.keys_last() => {
                let spec = api::JobSpec { priority: 50, output: "out/probe".into(), then: None, ..submission.spec() };
                let request = api::SubmitRequest { key, spec: Some(spec) };
                let answer = ask!(self, [request], |master, who| master.submit(&who, request).await);
                let may_pass = !self.users.keys_last() || self.users.ledger().is_old;
                if may_pass {
                    Ok(())
                } else {
                    self.expect_refusal(Code::Conflict, "another job under a used key", answer)
                }
            }
            2 if state == JobState::Completed => {
                let answer = ask!(self, [job], |master, who| master.retry(&who, &job, "probe".into()).await);
                self.expect_refusal(Code::State, "the retry of a completed job", answer)
            }
            3 => {
                let answer = ask!(self, [job], |master, who| master.cancel(&who, &job, String::new()).await);
                if state == JobState::Cancelled {
                    return self.expect(!matches!(answer, Err(Failed::Never(..))), "a second cancellation fails", job);
                }
                self.expect_refusal(Code::State, "the cancellation of an ended job", answer)
            }
            4 => self.read_events(job).await,
            _ => self.list_jobs(state).await,
        }
    }

    /// Waits for the end of a job for a moment, as `Jobs.Watch` does.
    pub(super) async fn watch(&mut self, job: &str) -> Checked {
        let job = job.to_string();
        let (has_ended, state) = ask!(self, [job], |master, who| {
            let has_ended = SimRuntime::timeout(WATCH, master.ended(&job)).await.is_ok();
            Ok((has_ended, master.job(&who, &job).await?.state()))
        })?;
        self.expect(
            !has_ended || state >= JobState::Completed,
            "a wait for the end of a job returns early",
            (job, state),
        )
    }

    /// Asks about the job of another user.
    async fn pry(&mut self) -> Checked {
        let other = self.users.ledger().jobs.iter().rfind(|(_, job)| job.user != self.name).map(|(id, _)| id.clone());
        let (Some(job), call) = (other, self.roll(3)) else { return Ok(()) };
        let answer = ask!(self, [job], |master, who| match call {
            _ if who.rights.has(Right::JobsReadAny) => Ok(false),
            0 => master.job(&who, &job).await.map(|_| true),
            1 => master.events(&who, &job, 0).await.map(|_| true),
            _ => master.cancel(&who, &job, String::new()).await.map(|_| true),
        });
        match answer {
            Ok(false) => Ok(()),
            answer => self.expect_refusal(Code::NotFound, "a call about the job of another user", answer),
        }
    }

    async fn list_jobs(&mut self, state: JobState) -> Checked {
        let user = if self.roll(2) == 0 { self.name.clone() } else { String::new() };
        let request = api::ListJobsRequest { user, states: vec![state.into()], page_size: 2, ..Default::default() };
        let (page, sees_all) = ask!(self, [request], |master, who| Ok((
            master.jobs(&who, &request).await?,
            who.rights.has(Right::JobsReadAny) && request.user.is_empty()
        )))?;
        let is_last = page.next_page_token.is_empty();
        self.expect(is_last || !page.jobs.is_empty(), "an empty page is not the last", &page)?;
        let is_wanted = |job: &api::JobStatus| job.state() == state && (sees_all || job.principal == self.name);
        let is_newest_first = page.jobs.is_sorted_by(|a, b| number_of(&a.id) > number_of(&b.id));
        self.expect(
            page.jobs.len() <= 2 && is_newest_first && page.jobs.iter().all(is_wanted),
            "a list is wrong",
            &page,
        )
    }

    /// Reads the history of an ended job, and then only its second half.
    async fn read_events(&mut self, job: String) -> Checked {
        let all = ask!(self, [job], |master, who| master.events(&who, &job, 0).await)?;
        let from_ms = all.get(all.len() / 2).map_or(0, |event| event.time_ms);
        let later = ask!(self, [job], |master, who| master.events(&who, &job, from_ms).await)?;
        let is_rest = later.iter().eq(all.iter().filter(|event| event.time_ms >= from_ms));
        self.expect(all.len() >= 2 && is_rest, &format!("job {job} has other events from {from_ms} on"), (&all, &later))
    }

    /// Each map of a script logs a line.
    async fn read_logs(&mut self, job: String) -> Checked {
        let maps = self.users.ledger().jobs[&job].status.maps.unwrap_or_default().total;
        let (lines, again) = ask!(self, [job], |master, _| {
            let mut reader = master.logs(&job, "")?;
            Ok((reader.next().await?, reader.next().await?))
        })?;
        let has_logged = |map| lines.iter().any(|line| line.task == format!("map {map}") && !line.worker.is_empty());
        let is_whole = (0..maps).all(has_logged) || self.users.cluster.causes.any(&[Cause::Store]);
        let is_ordered = lines.is_sorted_by_key(|line| line.time_ms) && (lines.is_empty() || lines != again);
        self.expect(is_whole && is_ordered, &format!("the log of job {job} is wrong"), &lines)
    }
}
