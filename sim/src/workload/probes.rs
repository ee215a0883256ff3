//! After one of its jobs has ended, a user makes extra API calls that test the rules about jobs, such as who may see,
//! retry or cancel them. A wrong answer breaks invariant 22.

use gristmill_cluster::control::rights::Right;
use gristmill_cluster::node::master::Code;
use gristmill_proto::v1::{self as api, JobState};

use super::expect::{As::Me, Checked};
use super::requests::Request;
use super::session::Failed;
use super::{Submission, User};
use crate::apps::script;
use crate::causes::Cause;
use crate::invariants::number_of;

impl User {
    /// Makes one random probe. `key` is the job's submission key.
    pub(super) async fn probe(&mut self, job: &str, key: &str, submission: &Submission) -> Checked {
        let job = job.to_string();
        let key = key.to_string();
        let state = self.users.ledger().jobs[&job].state;
        match self.roll(6) {
            _ if submission.test.entry.name() == script::NAME && state == JobState::Completed => {
                self.read_logs(job).await
            }
            0 => self.pry().await,
            1 if self.users.keys_are_unexpired() => {
                let output = format!("{}-probe", submission.output);
                let spec = Some(api::JobSpec { priority: 50, output, then: None, ..submission.spec() });
                let answer = self.attempt(&Me, api::SubmitRequest { key, spec }).await?;
                let is_refused = matches!(answer, Err((Code::Conflict | Code::Denied | Code::Unauthenticated, _)));
                let may_pass = !self.users.keys_are_unexpired() || self.users.ledger().is_old;
                self.expect(is_refused || may_pass, "another job under a used key is no conflict", answer)
            }
            2 if state == JobState::Completed => {
                self.refused(&Me, Code::State, api::RetryJobRequest { job, key: "probe".into() }).await
            }
            3 if state == JobState::Cancelled => {
                self.granted(&Me, api::CancelJobRequest { job, reason: String::new() }).await.map(drop)
            }
            3 => self.refused(&Me, Code::State, api::CancelJobRequest { job, reason: String::new() }).await,
            4 => self.read_events(job).await,
            _ => self.list_jobs(state).await,
        }
    }

    pub(super) async fn watch(&mut self, job: &str) -> Checked {
        let (has_ended, status) = self.call(api::WatchJobRequest { job: job.into() }).await?;
        let is_right = !has_ended || status.state() >= JobState::Completed;
        self.expect(is_right, "a wait for the end of a job returns early", status)
    }

    /// Sends a request. Also returns whether the user had the right to see all jobs, as demoted users do.
    async fn read<R: Request>(&mut self, request: R) -> Checked<(R::Answer, bool)> {
        self.ask(move |master, who| {
            let sees_all = who.rights.has(Right::JobsReadAny);
            let answer = request.clone().serve(master, who);
            async move { Ok((answer.await?, sees_all)) }
        })
        .await
    }

    /// Checks that another user's job is hidden from this user.
    async fn pry(&mut self) -> Checked {
        let other = self.users.ledger().jobs.iter().rfind(|(_, job)| job.user != self.name).map(|(id, _)| id.clone());
        let Some(job) = other else { return Ok(()) };
        let sees_all = match self.roll(4) {
            0 => self.read(api::GetJobRequest { job }).await.map(|(_, sees_all)| sees_all),
            1 => self.read(api::HistoryRequest { job, from_ms: 0 }).await.map(|(_, sees_all)| sees_all),
            2 => return self.refused(&Me, Code::NotFound, api::RetryJobRequest { job, key: "pry".into() }).await,
            _ => return self.refused(&Me, Code::NotFound, api::CancelJobRequest { job, reason: String::new() }).await,
        };

        let is_hidden = match sees_all {
            Err(Failed::Never(code, _)) => code == Code::NotFound,
            Err(failed) => return Err(failed),
            // A user who may see all jobs is allowed to get an answer.
            Ok(sees_all) => sees_all,
        };
        self.expect(is_hidden, "the job of another user is not hidden from", &self.name)
    }

    async fn list_jobs(&mut self, state: JobState) -> Checked {
        let user = if self.roll(2) == 0 { self.name.clone() } else { String::new() };
        let request = api::ListJobsRequest { user, states: vec![state.into()], page_size: 2, ..Default::default() };
        let (page, sees_all) = self.read(request.clone()).await?;
        let sees_all = sees_all && request.user.is_empty();
        let is_last = page.next_page_token.is_empty();
        self.expect(is_last || !page.jobs.is_empty(), "an empty page is not the last", &page)?;
        let is_wanted = |job: &api::JobStatus| job.state() == state && (sees_all || job.principal == self.name);
        let is_newest_first = page.jobs.is_sorted_by(|a, b| number_of(&a.id) > number_of(&b.id));
        let is_right = page.jobs.len() <= 2 && is_newest_first && page.jobs.iter().all(is_wanted);
        self.expect(is_right, "a list is wrong", &page)
    }

    /// Reads the history of an ended job, and then only its second half.
    async fn read_events(&mut self, job: String) -> Checked {
        let all = self.granted(&Me, api::HistoryRequest { job: job.clone(), from_ms: 0 }).await?;
        let from_ms = all.get(all.len() / 2).map_or(0, |event| event.time_ms);
        let later = self.granted(&Me, api::HistoryRequest { job: job.clone(), from_ms }).await?;
        let is_rest = later.iter().eq(all.iter().filter(|event| event.time_ms >= from_ms));
        self.expect(all.len() >= 2 && is_rest, &format!("job {job} has other events from {from_ms} on"), (&all, &later))
    }

    /// Checks the logs of a script job, in which each map logs a line.
    async fn read_logs(&mut self, job: String) -> Checked {
        let maps = self.users.ledger().jobs[&job].status.maps.unwrap_or_default().total;
        let request = api::LogsRequest { job: job.clone(), ..Default::default() };
        self.refused(&Me, Code::Invalid, api::LogsRequest { task: "map first".into(), ..request.clone() }).await?;
        let reads = self.granted(&Me, request).await?;
        let lines = reads.concat();
        let has_logged = |map| lines.iter().any(|line| line.task == format!("map {map}") && !line.worker.is_empty());
        let (from, to) = self.users.ledger().lifetime(&job);
        let is_whole = (0..maps).all(has_logged) || self.users.cluster.causes.touch(&[Cause::Store], from, to);
        let is_ordered = reads.iter().all(|lines| lines.is_sorted_by_key(|line| line.time_ms));
        self.expect(is_whole && is_ordered, &format!("the log of job {job} is wrong"), &lines)
    }
}
