//! A user submits, follows, cancels and retries jobs, and records each answer in the ledger.

mod stream;

use std::time::Duration;

use gristmill_cluster::node::master::Code;
use gristmill_proto::v1::{self as api, JobState};

use super::requests::Request;
use super::session::Failed;
use super::{AcceptedJob, CANCELLED, Phases, ProgressRead, Refusal, StatusRead, Submission, User, user_name};
use crate::apps::{ABSENT_INPUT, count_without, killer};
use crate::causes::Cause;
use crate::invariants::{UNSERVED, is_plausible, number_of};
use crate::marks::sometimes;
use crate::runtime::{now, record};
use crate::store::UNREACHABLE;

/// Maximum retries of a job.
const RETRIES: u8 = 3;
/// Retries of a submission whose output name is taken.
const MAX_WAITS: u64 = 100;

impl User {
    /// Sends the same submission until its outcome is known. Returns the job's id if it was accepted.
    pub(super) async fn submit(
        &mut self,
        key: &str,
        submission: &Submission,
        request: impl Request<Answer = api::SubmitResponse>,
    ) -> Option<String> {
        let mut is_outcome_known = true;
        let may_never_pass = submission.build == "old" || self.users.ledger().rate > 0;

        // Half of the submissions are retried, up to `MAX_WAITS` times, while another job holds their output name.
        let mut waits = if self.roll(2) == 1 { MAX_WAITS } else { 0 };
        loop {
            let after = Duration::from_micros(self.roll(5_000));
            self.users.cluster.pad_job_number().await;
            self.users.cluster.on_submit(after);
            let asked = now();
            let answer = self.call(request.clone()).await;
            if let Err(Failed::Full(why) | Failed::Never(_, why)) = &answer {
                let code = if let Err(Failed::Never(code, _)) = answer { code } else { Code::Limit };
                let user = self.name.clone();
                let submission = submission.clone();
                let why = why.clone();
                let answered = now();
                let keys_are_unexpired = self.users.keys_are_unexpired();
                let mut ledger = self.users.ledger();
                let is_taken = keys_are_unexpired && ledger.keys.contains_key(&(user.clone(), key.to_string()));
                ledger.refusals.push(Refusal { user, submission, asked, answered, code, why, is_taken });
            }

            match answer {
                Ok(done) => {
                    self.record_accepted(key, &done.job, submission, is_outcome_known);
                    return Some(done.job);
                }
                Err(Failed::Again | Failed::Full(_)) => {
                    let may_give_up = (is_outcome_known || may_never_pass) && !self.users.is_calm();
                    if may_give_up && self.roll(20) == 0 {
                        if !is_outcome_known {
                            self.users.ledger().max_unknown_jobs += submission.sequence().count();
                        }
                        sometimes("a user gives up a submission");
                        record(format!("{}: gives up submission {key}: {submission}", self.name));
                        return None;
                    }
                    self.pause_up_to_ms(300).await;
                }
                Err(Failed::Unknown) => {
                    sometimes("a submission's outcome is unknown");
                    is_outcome_known = false;
                    self.pause_up_to_ms(300).await;
                }
                Err(Failed::Never(Code::Conflict, _)) if waits > 0 => {
                    waits -= 1;
                    self.pause_up_to_ms(60).await;
                }
                Err(Failed::Never(code, why)) => {
                    sometimes("a submission is rejected");
                    record(format!("{}: submission {key} is rejected ({code:?}): {why}", self.name));
                    if !is_outcome_known {
                        self.users.ledger().max_unknown_jobs += submission.sequence().count();
                    }
                    return None;
                }
            }
        }
    }

    /// Records an accepted submission. `is_outcome_known` means that no answer to an earlier attempt was lost.
    pub(super) fn record_accepted(&self, key: &str, job: &str, submission: &Submission, is_outcome_known: bool) {
        if submission.retry_of.is_empty() {
            self.expect_audit("Jobs/Submit", &submission.output);
        }

        let mut ledger = self.users.ledger();
        let before = ledger.keys.insert((self.name.clone(), key.into()), job.into());
        let may_be_second = !is_outcome_known || before.as_ref().is_some_and(|before| before != job);
        if may_be_second && !self.users.keys_are_unexpired() {
            ledger.max_unknown_jobs += submission.sequence().count();
        }
        if before.as_deref() == Some(job) {
            sometimes("a submission is repeated");
        }

        if let Some(before) = before.filter(|before| before != job && self.users.keys_are_unexpired()) {
            let what = format!("submission {key} of {} created two jobs, {before} and {job}", self.name);
            ledger.contradictions.push((11, what));
        }

        let is_this_submission = |user: &str, other_key: &str| user == self.name && other_key == key;
        let other_submission =
            ledger.keys.iter().find(|((user, other), id)| *id == job && !is_this_submission(user, other));
        if let Some(((user, other), _)) = other_submission {
            let what = format!("job {job} is the answer to submission {key} of {} and to {other} of {user}", self.name);
            ledger.contradictions.push((11, what));
        }

        let causes = &self.users.cluster.causes;
        let is_first_minute = now() < Duration::from_secs(60) && !causes.touch_now(&[Cause::Clock, Cause::Removal]);
        let exceeds_rate = ledger.rate > 0 && ledger.submitted(&self.name) > ledger.rate;
        if is_first_minute && exceeds_rate {
            ledger.contradictions.push((19, format!("job {job} exceeds the submissions of a minute")));
        }

        let has_absent_input = submission.first_test().inputs.contains_key(ABSENT_INPUT);
        if has_absent_input && self.is_undisturbed() && !causes.touch_now(&[Cause::Store]) {
            ledger.contradictions.push((19, format!("job {job} is accepted without its input")));
        }

        ledger.jobs.entry(job.to_string()).or_insert_with(|| AcceptedJob::new(&self.name, submission.clone()));
        drop(ledger);
        record(format!("{}: submission {key} is job {job}: {submission}", self.name));
    }

    /// Requests a job's status. Returns its state and the id of its follow-up job.
    async fn read_status(&mut self, job: &str) -> Option<(JobState, String)> {
        let asked = now();
        let status = match self.call(api::GetJobRequest { job: job.into() }).await {
            Ok(status) => Some(status),
            Err(Failed::Never(Code::NotFound, _)) => None,
            Err(_) => return None,
        };
        self.record_status(job, asked, status)
    }

    /// Records an answer about a job. Returns its state and the id of its follow-up job.
    fn record_status(&self, job: &str, asked: Duration, status: Option<api::JobStatus>) -> Option<(JobState, String)> {
        let mut ledger = self.users.ledger();
        let answered = now();
        ledger.status_reads.push(StatusRead {
            job: job.into(),
            asked,
            answered,
            state: status.as_ref().map(|s| s.state()),
        });

        let status = status?;
        let state = status.state();
        let next = status.next.clone();
        let job_or_pass = status.pass.as_ref().map_or(job, |pass| &pass.job);
        if let Some(job) = number_of(job_or_pass)
            && state < JobState::Committing
        {
            let maps = status.maps.unwrap_or_default();
            let reduces = status.reduces.unwrap_or_default();
            let shuffle_ppm = status.shuffle_ppm;
            ledger.progress_reads.push(ProgressRead { job, asked, answered, maps, reduces, shuffle_ppm });
        }

        let error = status.error.as_ref().map(|e| e.message.clone()).unwrap_or_default();
        if let Some(why) = ledger.jobs.get(job).and_then(|known| is_plausible(job, known, &status).err()) {
            ledger.contradictions.push((25, format!("the status of job {job} is wrong: {why}")));
        }

        if let Some(known) = ledger.jobs.get_mut(job) {
            if error.contains(count_without::REASON) {
                sometimes("a job has too many bad records");
            }
            if error.contains(UNSERVED) {
                sometimes("a job fails because its build is gone");
            }
            if error.contains(UNREACHABLE) {
                sometimes("a job fails because the store stays away");
            }
            if state == JobState::Completed && known.submission.output.contains("://") {
                sometimes("an output is written to an attached bucket");
            }
            if error.contains(killer::FAILURE) {
                sometimes("a job fails because it kills its workers");
            }

            if let (JobState::Failed, [first, .., middle, _]) = (state, &status.steps[..])
                && first.done
                && !middle.done
            {
                sometimes("a middle pass fails");
            }

            if known.state != state && state >= JobState::Completed {
                record(format!("job {job} is {state:?} {error}"));
            }

            known.state = state;
            known.error = error;
            *known.status = status;
        }
        Some((state, next))
    }

    /// Polls a job until it has ended, and cancels it after `cancels_after` polls. Returns its final state and the
    /// id of its follow-up job.
    async fn await_end(&mut self, job: &str, cancels_after: Option<u64>) -> (JobState, String) {
        for round in 0_u64.. {
            self.pause_up_to_ms(400).await;
            let _ = self.read_stream(job).await;
            if self.roll(8) == 0 {
                let _ = self.watch(job).await;
            }

            if let Some((state, next)) = self.read_status(job).await
                && state >= JobState::Completed
            {
                return (state, next);
            }

            if cancels_after == Some(round) {
                self.cancel(job).await;
            }
        }
        unreachable!("the loop has no end")
    }

    /// Asks once to cancel a job.
    pub(super) async fn cancel(&mut self, job: &str) {
        if let Some(known) = self.users.ledger().jobs.get_mut(job) {
            known.cancel_asked = true;
        }

        let asked = now();
        let request = api::CancelJobRequest { job: job.into(), reason: CANCELLED.into() };
        if let Ok(status) = self.call(request).await {
            self.expect_audit("Jobs/Cancel", job);
            self.record_status(job, asked, Some(status));
        }
    }

    /// Submits a job under this key. Returns its id if it was accepted.
    pub(super) async fn start(&mut self, key: &str, submission: &Submission) -> Option<String> {
        let request = api::SubmitRequest { key: key.into(), spec: Some(submission.spec()) };
        self.submit(key, submission, request).await
    }

    /// Submits a job, and waits for the end of its sequence. Returns the state and the id of the last job that ran.
    pub(crate) async fn run(&mut self, key: &str, submission: &Submission) -> Option<(JobState, String)> {
        let job = self.start(key, submission).await?;
        let (state, job, _) = self.follow(job, submission.clone()).await;
        Some((state, job))
    }

    /// Submits a job and waits for it and its follow-up jobs. Sometimes retries it if it does not complete.
    pub(super) async fn job(&mut self, n: u8) {
        if self.credentials.is_some() && self.roll(3) == 0 {
            self.log_out().await;
        }

        let is_first = n == 0 && self.name == user_name(0);
        let name = format!("{}-{n}", self.name);
        let mut submission =
            self.users.workload.draw(&mut self.random, &self.name, &name, is_first, self.users.features);
        submission.is_obstructed = !self.users.is_calm() && self.may_obstruct(&submission, &name);
        let key = format!("key{n}");
        let submit = api::SubmitRequest { key: key.clone(), spec: Some(submission.spec()) };
        let Some(job) = self.submit(&key, &submission, submit.clone()).await else { return };
        if self.users.workload.is_calm {
            self.follow(job, submission).await;
            return;
        }

        self.obstruct(&submission).await;
        if self.roll(4) == 0 {
            // Look up the job by its key and submit it again, as if the answer had been lost.
            let found =
                self.ask(move |master, who| async move { master.job_of_key(&who, &format!("key{n}")).await }).await;
            if let Ok(other) = found
                && other.as_ref() != Some(&job)
                && self.users.keys_are_unexpired()
            {
                let what = format!("submission {key} is job {job}, but also {other:?}");
                self.users.ledger().contradictions.push((11, what));
            }
            self.submit(&key, &submission, submit.clone()).await;
        }

        let beside = self.submit_second(n, &submission).await;
        let first = job.clone();
        let asked = submission.clone();
        let (mut state, mut job, mut submission) = self.follow(job, submission).await;
        self.remove_obstacle(&asked, state).await;
        let _ = self.probe(&first, &key, &asked).await;
        if self.roll(4) == 0 {
            // Repeat the submission after the job was archived.
            self.pause_up_to_ms(2_000).await;
            // Submission keys expire after a day, and wall clocks jump. With an expired key, the repeated submission
            // creates another job.
            let repeated = self.submit(&key, &asked, submit).await;
            if let Some(another) = repeated.filter(|job| *job != first) {
                self.follow(another, asked).await;
            }
        }

        if let Some((job, submission)) = beside {
            self.follow(job, submission).await;
        }

        for round in 0..RETRIES {
            let insists = round == 0 && (submission.has_steps || submission.is_obstructed);
            let is_hopeless = submission.lacks_input() && round > 0;
            if state == JobState::Completed || is_hopeless {
                return;
            }

            let gives_up = self.roll(2) == 0;
            if gives_up && !insists {
                return;
            }

            submission = submission.unpinned();
            submission.retry_of = job.clone();
            submission.is_obstructed = false;

            // A retry must read inputs that are at least as new as the retry itself. That does not apply to a follow-up
            // job, which reads the previous job's output instead.
            if submission.before.is_none() && submission.phases != Phases::Reduce {
                submission.asked = now();
            }

            let key = format!("again{n}.{round}");
            let request = api::RetryJobRequest { job, key: key.clone() };
            let Some(retry) = self.submit(&key, &submission, request).await else { return };

            match round {
                0 => sometimes("a job is retried"),
                _ => sometimes("a job is retried twice"),
            }
            (state, job, submission) = self.follow(retry, submission).await;
        }
    }

    /// Submits a second job while `first` runs. It may exceed the user's quota, and it may compete for the same output
    /// name.
    async fn submit_second(&mut self, n: u8, first: &Submission) -> Option<(String, Submission)> {
        let can_be_rivalled = self.users.rivals && first.then.is_none() && !first.is_obstructed;
        let is_rival = can_be_rivalled && self.roll(2) == 0;
        if !is_rival {
            let one_in = if self.users.ledger().quota == 0 { 4 } else { 2 };
            if self.roll(one_in) > 0 {
                return None;
            }
        }

        let name = format!("{}-beside-{n}", self.name);
        let is_first = false;
        let mut submission =
            self.users.workload.draw(&mut self.random, &self.name, &name, is_first, self.users.features);
        if is_rival {
            submission = submission.replacing(first);
        }

        let job = self.start(&format!("beside{n}"), &submission).await?;
        Some((job, submission))
    }

    /// Waits for the end of a job and of its follow-up jobs. Returns the final state of the last one.
    pub(super) async fn follow(
        &mut self,
        mut job: String,
        mut submission: Submission,
    ) -> (JobState, String, Submission) {
        loop {
            // Upper bound on the polls before a cancellation. A job with steps runs about ten times as long as a plain
            // job.
            let polls = if submission.has_steps { 60 } else { 6 };
            let cancels = self.roll(5) == 0 && !self.users.workload.is_calm;
            let cancels_after = if cancels { Some(self.roll(polls)) } else { None };

            let (state, next) = self.await_end(&job, cancels_after).await;
            match state {
                JobState::Completed if submission.phases == Phases::Reduce => {
                    sometimes("a job reduces another job's segments")
                }
                JobState::Completed if submission.read_ahead > 0 => sometimes("a stream is read to its end"),
                JobState::Completed if submission.format.is_some() => sometimes("an output is converted"),
                JobState::Completed if submission.keep.is_some() => sometimes("a job keeps its steps"),
                JobState::Completed if submission.has_steps => sometimes("a job with steps completes"),
                JobState::Cancelled if submission.has_steps => sometimes("a job with steps is cancelled"),
                JobState::Completed if submission.skip > 0 => sometimes("bad records are skipped"),
                JobState::Cancelled => sometimes("a job is cancelled"),
                JobState::Failed => sometimes("a job fails"),
                _ => {}
            }

            if state != JobState::Completed {
                return (state, job, submission);
            }
            let Some(then) = submission.then.clone() else {
                return (state, job, submission);
            };

            let mut ledger = self.users.ledger();
            if next.is_empty() || ledger.jobs.contains_key(&next) {
                let what = format!("job {job} completed, but its follow-up job is '{next}', which is empty or not new");
                ledger.contradictions.push((1, what));
                return (state, job, submission);
            }

            sometimes("a follow-up job starts");
            record(format!("job {next} follows job {job}: {then}"));
            ledger.jobs.insert(next.clone(), AcceptedJob::new(&self.name, (*then).clone()));
            job = next;
            submission = *then;
        }
    }
}
