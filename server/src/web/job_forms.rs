//! Handles the buttons Cancel and Retry. Both lead to a job's page, also if the button was on an outdated page.

use axum::extract::Request;
use axum::response::Response;
use gristmill_proto::v1 as api;
use serde::Deserialize;
use tonic::{Code, Status};

use super::actions::fields;
use super::redirect;
use super::session::Visit;
use crate::ui::encoded;

fn redirect_to_job(id: &str) -> Response {
    redirect(&format!("/ui/jobs/{}", encoded(id)))
}

pub(super) async fn cancel(visit: &Visit, id: &str) -> Result<Response, Status> {
    let request = api::CancelJobRequest { job: id.into(), reason: String::new() };
    match visit.jobs().cancel(visit.call.request(request)).await {
        Ok(_) => Ok(redirect_to_job(id)),
        // It is too late to cancel the job. Its page shows how it ends.
        Err(status) if status.code() == Code::FailedPrecondition => Ok(redirect_to_job(id)),
        Err(status) => Err(status),
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Retry {
    once: String,
}

pub(super) async fn retry(visit: &Visit, id: &str, request: Request) -> Result<Response, Status> {
    let form: Retry = fields(request).await.unwrap_or_default();
    // The cluster remembers this key, so it also detects a repeat that reaches another master.
    let page_key = if form.once.is_empty() { &visit.visitor.form_key } else { &form.once };
    let request = api::RetryJobRequest { job: id.into(), key: format!("{page_key} {id}") };

    match visit.jobs().retry(visit.call.request(request)).await {
        Ok(response) => Ok(redirect_to_job(&response.into_inner().job)),
        // The output is taken, perhaps by a retry from another page.
        Err(status) if status.code() == Code::AlreadyExists => match find_retry(visit, id).await {
            Some(retry) => Ok(redirect_to_job(&retry)),
            None => Err(status),
        },
        Err(status) => Err(status),
    }
}

/// The retry of this job that runs or has completed, if it is among the newest jobs.
async fn find_retry(visit: &Visit, id: &str) -> Option<String> {
    let request = visit.call.request(api::ListJobsRequest::default());
    let jobs = visit.jobs().list(request).await.ok()?.into_inner().jobs;
    let has_given_up = |job: &api::JobStatus| matches!(job.state(), api::JobState::Failed | api::JobState::Cancelled);
    let retry = jobs.into_iter().find(|job| job.retry_of == id && !has_given_up(job))?;
    Some(retry.id)
}
