//! Shows the form for new jobs, and submits its job.
//!
//! `spec` turns the form into a job's spec, with `app` for the app and its `files` and `flags`, and `maps` for the
//! number of map tasks. `mistake` has their errors. The server keeps nothing between two submissions of a form.

mod app;
mod files;
mod flags;
mod maps;
mod mistake;
mod spec;

use axum::http::StatusCode;
use axum::response::Response;
use gristmill_proto::prost::Message as _;
use gristmill_proto::v1 as api;
use sha2::{Digest as _, Sha256};
use tonic::{Code, Status};

use super::session::Visit;
use super::{document, redirect};
use crate::api::http;
use crate::net::grpc_status::message_and_next_step;
use crate::ui::submit::{Form, sections};
use crate::ui::{Page, advice};
use app::Chosen;
pub(super) use files::{FILE_BYTES, store_app_file};
use mistake::Mistake;

/// A random idempotency key for a new submission.
pub(super) fn key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Shows the form for new jobs. `error` comes from the previous submission of the form, if any.
pub(super) async fn form(visit: &Visit, form: &Form, error: Option<&Status>) -> Result<Response, Status> {
    let request = visit.call.request(api::AppsRequest {});
    let apps = visit.cluster().apps(request).await?.into_inner().apps;
    let listed = api::ListAppsRequest { newest: true, ..Default::default() };
    let pushed = match visit.apps().list(visit.call.request(listed)).await {
        Ok(pushed) => pushed.into_inner().apps,
        // A user who may not list pushed apps can still run the workers' built-in apps.
        Err(status) if status.code() == Code::PermissionDenied => Vec::new(),
        Err(status) => return Err(status),
    };

    let mut filled = form.clone();
    // Replace an invalid key from the browser, because the key becomes part of folder names.
    let is_key_valid = filled.key.len() == 32 && filled.key.bytes().all(|b| b.is_ascii_hexdigit());
    if !is_key_valid {
        filled.key = key();
    }
    if filled.app.is_empty() {
        filled.app = "wordcount".into();
    }

    if filled.output.is_empty() {
        // Suggest an unused name, in a folder that the user can write to.
        filled.output = format!("{}out/{}", visit.visitor.prefix, &filled.key[..8]);
    }

    let refusal = error.map(refusal);
    let sections = sections(&filled, &apps, &pushed, &visit.visitor, refusal.as_deref());
    let mut response = document(&Page::fixed("Submit", "/ui/submit", sections), &visit.visitor);
    *response.status_mut() = error.map_or(StatusCode::OK, http::code);
    Ok(response)
}

fn refusal(status: &Status) -> String {
    let (message, next_step) = message_and_next_step(status);
    advice::line(&message, &next_step)
}

/// Submits a job, or shows the form again with the error.
pub(super) async fn submitted(visit: &Visit, filled: Form) -> Result<Response, Status> {
    match submit(visit, filled.clone()).await {
        Ok(job) => Ok(redirect(&format!("/ui/jobs/{job}"))),
        Err(status) if status.code() == Code::Unauthenticated => Err(status),
        Err(status) => form(visit, &filled, Some(&status)).await,
    }
}

async fn submit(visit: &Visit, form: Form) -> Result<String, Status> {
    if !visit.visitor.may("jobs.submit") {
        return Err(Status::permission_denied("submitting jobs needs the right jobs.submit; ask an administrator"));
    }

    let chosen = chosen_app(visit, &form.app).await?;
    let inputs = spec::inputs(&form)?;
    let mut objects = Vec::new();
    if spec::wanted_maps(&form)?.is_some() {
        objects = maps::list(visit, &inputs).await?;
    }

    // Parsing the flags runs the app's own code, which may panic.
    let form_key = form.key.clone();
    let built = tokio::task::spawn_blocking(move || spec::build(&form, &chosen, inputs, &objects)).await;
    let spec = built.map_err(|_| Status::invalid_argument("the app panicked while it read its flags"))??;

    let request = api::SubmitRequest { key: submission_key(&form_key, &spec), spec: Some(spec) };
    let response = visit.jobs().submit(visit.call.request(request)).await?;
    Ok(response.into_inner().job)
}

/// The idempotency key of a form with this content. After a lost answer, the same form leads to the same job, and an
/// edited one is not refused for its key.
fn submission_key(form_key: &str, spec: &api::JobSpec) -> String {
    let mut hasher = Sha256::new();
    hasher.update(form_key);
    hasher.update(spec.encode_to_vec());
    hex::encode(hasher.finalize())
}

/// Finds an app of this master by its name, or a pushed one by NAME@VERSION.
async fn chosen_app(visit: &Visit, choice: &str) -> Result<Chosen, Status> {
    let unknown = || Mistake::UnknownApp(choice.into());
    let mut pushed = None;
    if let Some((name, version)) = choice.split_once('@') {
        let version = version.parse().map_err(|_| unknown())?;
        let request = api::ListAppsRequest { name: name.into(), version, ..Default::default() };
        let found = visit.apps().list(visit.call.request(request)).await?.into_inner().apps;
        let app = found.into_iter().next().and_then(|found| found.app);
        pushed = Some(app.ok_or_else(unknown)?);
    }

    let name = pushed.as_ref().map_or(choice, |app| &app.name);
    let entry = visit.web.app(name).ok_or_else(unknown)?.clone();
    Ok(Chosen { entry, pushed })
}
