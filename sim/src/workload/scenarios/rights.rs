//! Invariant 27, continued: Each call that starts or reads work succeeds with exactly the rights that the manual names
//! for it, and is refused if one of them is missing, whatever else its user may do.

use gristmill_cluster::control::rights::Rights;
use gristmill_cluster::node::master::Code;
use gristmill_proto::v1 as api;

use super::{SLOW, sleep_ms, with_maps};
use crate::apps::{reference, script};
use crate::causes::Cause;
use crate::sweep::Scenario;
use crate::workload::expect::As::Me;
use crate::workload::guests::{change_of, role};
use crate::workload::requests::Request;
use crate::workload::{Stage, Submission, User, administrator};

/// Stands among the rights for membership in the role that may use the secret and write to the attached bucket.
const ROLE: &str = administrator::ROLE;
/// A role that may do neither.
const OTHER_ROLE: &str = "guest";
/// What any job needs that reads shared files and writes files of its user.
const TO_RUN: [&str; 3] = ["jobs.submit", "data.read", "data.write"];

/// The numbers of the scenario's jobs.
const PLAIN: usize = 0;
const SCRIPT: usize = 1;

/// This scenario numbers no operations. Its faults are the missing rights.
pub(super) fn matrix() -> Scenario {
    let story = |stage: Stage| async move {
        stage.cluster.causes.add(Cause::Access);
        let user = stage.user(0).await;
        let administrator = stage.administrator().await;
        let mut matrix = Matrix { stage, user, administrator };

        matrix.check_submissions().await;
        matrix.check_own_job().await;
        matrix.check_job_of_another().await;
        matrix.check_stream().await;
    };

    let scenario =
        Scenario::new("rights", story).job(with_maps(reference::sort(), 1)).job(with_maps(script::test(), 1));
    scenario.confined().plan(|plan| plan.users = 2).plan(|plan| plan.speed = SLOW)
}

struct Matrix {
    stage: Stage,
    /// The user whose rights change.
    user: User,
    administrator: User,
}

impl Matrix {
    /// Jobs with the given name in their outputs, each with what it needs beyond [`TO_RUN`].
    fn jobs(&self, name: &str) -> Vec<(Submission, &'static [&'static str])> {
        let plain = |folder: &str, kind: &str| self.stage.submission(PLAIN, &format!("{folder}out/{name}-{kind}"));

        let mut with_secret = self.stage.submission(SCRIPT, &format!("user0/out/{name}-secret"));
        with_secret.has_secret = true;

        let mut with_checkpoint = plain("user0/", "checkpoint");
        with_checkpoint.checkpoint = Some("user1/saved/calls".into());

        let mut sequence = plain("user0/", "first");
        let mut then = plain("s3://lake/", "then");
        then.before = Some(sequence.test.clone());
        sequence.then = Some(then.into());

        vec![
            (plain("user0/", "own"), &[]),
            (plain("user1/", "foreign"), &["data.write.any"]),
            (plain("s3://lake/", "bucket"), &[ROLE]),
            (with_secret, &[ROLE]),
            (with_checkpoint, &["data.write.any"]),
            (sequence, &[ROLE]),
        ]
    }

    async fn check_submissions(&mut self) {
        for (submission, more) in self.jobs("new") {
            let key = submission.output.clone();
            let request = api::SubmitRequest { key: key.clone(), spec: Some(submission.spec()) };
            let answer = self.check(&[&TO_RUN, more].concat(), request).await;
            self.follow(&key, answer, submission).await;
        }

        for (submission, more) in self.jobs("again") {
            let Some(job) = cancelled_job(&mut self.user, &submission).await else { return };
            self.check_retry(job, submission, &[&["jobs.cancel"], more].concat()).await;
        }
    }

    async fn check_own_job(&mut self) {
        let submission = self.stage.submission(PLAIN, "user0/out/cancelled");
        let Some(job) = cancelled_job(&mut self.user, &submission).await else { return };
        self.check_calls_about(&job, "jobs.read", "jobs.cancel").await;
        self.check(&["jobs.read"], api::LogsRequest { job, ..Default::default() }).await;
    }

    async fn check_job_of_another(&mut self) {
        let mut owner = self.stage.user(1).await;
        let submission = self.stage.submission(PLAIN, "user1/out/cancelled");
        let Some(job) = cancelled_job(&mut owner, &submission).await else { return };
        self.check_calls_about(&job, "jobs.read.any", "jobs.cancel.any").await;
        let logs = api::LogsRequest { job: job.clone(), ..Default::default() };
        self.check(&["jobs.read.any", "data.read.any"], logs).await;

        let status = self.check(&["jobs.read.any"], api::GetJobRequest { job: job.clone() }).await.unwrap_or_default();
        let names_output = status.spec.is_some_and(|spec| !spec.output.is_empty());
        self.stage.expect(27, "the output of another user is named without data.read.any", names_output, false);

        let listed = self.check(&["jobs.read"], api::ListJobsRequest::default()).await.unwrap_or_default();
        let is_listed = listed.jobs.iter().any(|status| status.id == job);
        self.stage.expect(27, "the job of another user is listed without jobs.read.any", is_listed, false);

        self.check_retry(job, submission, &["jobs.cancel.any", "data.read.any", "data.write.any"]).await;
    }

    async fn check_stream(&mut self) {
        let mut submission = self.stage.submission(PLAIN, "user0/out/stream");
        submission.read_ahead = 1;
        let Some(job) = self.user.start("stream", &submission).await else { return };
        let request = api::ReadRequest { job: job.clone(), part: 0, offset: 0 };
        self.check(&["jobs.submit", "jobs.read"], request.clone()).await;

        // Reading moves a stream on, so only its owner may.
        let is_read = self.administrator.insist(&Me, request).await.is_ok();
        self.stage.expect(27, "the administrator reads the stream of a user", is_read, false);
        self.user.follow(job, submission).await;
    }

    async fn check_calls_about(&mut self, job: &str, to_read: &str, to_cancel: &str) {
        self.check(&[to_read], api::GetJobRequest { job: job.into() }).await;
        self.check(&[to_read], api::WatchJobRequest { job: job.into() }).await;
        self.check(&[to_read], api::HistoryRequest { job: job.into(), from_ms: 0 }).await;
        self.check(&[to_cancel], api::CancelJobRequest { job: job.into(), reason: String::new() }).await;
    }

    async fn check_retry(&mut self, job: String, mut submission: Submission, more: &[&str]) {
        let key = format!("retry of {job}");
        submission.retry_of = job.clone();
        let answer = self.check(&[&TO_RUN, more].concat(), api::RetryJobRequest { job, key: key.clone() }).await;
        self.follow(&key, answer, submission).await;
    }

    /// Sends a request without each of its `needs`, and then with nothing but them. Returns the last answer, and leaves
    /// the user with all rights.
    async fn check<R: Request>(&mut self, needs: &[&str], request: R) -> Option<R::Answer> {
        let all: Vec<&str> = Rights::ALL.names().collect();
        let needed: Vec<&str> = needs.iter().copied().filter(|need| *need != ROLE).collect();

        for missing in needs {
            if *missing == ROLE {
                self.give(OTHER_ROLE, &needed).await;
            } else {
                // A right over the resources of all users includes the user's own.
                let others =
                    all.iter().copied().filter(|right| right.trim_end_matches(".any") != *missing && right != missing);
                self.give(ROLE, &Vec::from_iter(others)).await;
            }

            let answer = self.user.insist(&Me, request.clone()).await;
            let is_refused = matches!(answer, Err((Code::Denied | Code::NotFound, _)));
            self.stage.expect(27, &format!("without {missing}, {request:?} is refused"), is_refused, true);
        }

        let role = if needs.contains(&ROLE) { ROLE } else { OTHER_ROLE };
        self.give(role, &needed).await;
        let answer = self.user.insist(&Me, request.clone()).await;
        self.stage.expect(27, &format!("with {needs:?}, the refusal of {request:?}"), answer.as_ref().err(), None);

        self.give(ROLE, &all).await;
        answer.ok()
    }

    /// Gives the user this role with these rights, and ends the user's session.
    async fn give(&mut self, name: &str, rights: &[&str]) {
        self.administrator.until_done(None, role(name, rights)).await;
        let change = api::ChangeUserRequest { role: Some(name.into()), ..change_of(&self.user.name) };
        self.administrator.until_done(None, change).await;
        self.user.credentials = None;
    }

    async fn follow(&mut self, key: &str, answer: Option<api::SubmitResponse>, submission: Submission) {
        let Some(api::SubmitResponse { job, .. }) = answer else { return };
        let is_outcome_known = true;
        self.user.record_accepted(key, &job, &submission, is_outcome_known);
        self.user.follow(job, submission).await;
    }
}

/// Submits a job, cancels it, and waits until it is archived.
async fn cancelled_job(user: &mut User, submission: &Submission) -> Option<String> {
    let job = user.start(&submission.output, submission).await?;
    user.cancel(&job).await;
    sleep_ms(200).await;
    Some(job)
}
