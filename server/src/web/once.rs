//! Gives each form one effect, however often the browser sends it.
//!
//! A form carries a random key of the page that showed it (`ui::forms`). A request with the same user, address and
//! fields, including that key, is a repeat: it waits for the first request, and gets the same redirect. A form that
//! failed is not remembered, so it can be sent again. Each master remembers only the forms that it has received.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use gristmill_engine::sync::lock;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::actions;
use super::session::Visit;
use crate::net::listener::bounds;

/// How long a form is remembered.
const REMEMBERED_FOR: Duration = Duration::from_secs(10 * 60);
/// Maximum number of remembered forms. When it is exceeded, the oldest is dropped.
const MAX_FORMS: usize = 4096;
/// Maximum size of a form, in bytes.
const MAX_FORM_BYTES: usize = 2 << 20;

/// The headers of the redirect that answered a form; `None` until it has succeeded. Locked while the form is handled.
type Answer = Arc<tokio::sync::Mutex<Option<HeaderMap>>>;

/// The forms that this master has received lately, oldest first.
#[derive(Default)]
pub(super) struct ReceivedForms(Mutex<VecDeque<ReceivedForm>>);

struct ReceivedForm {
    digest: [u8; 32],
    received_at: Instant,
    answer: Answer,
}

impl ReceivedForms {
    /// The answer that all requests with this digest share.
    fn answer_of(&self, digest: [u8; 32]) -> Answer {
        let mut forms = lock(&self.0);
        forms.retain(|form| form.received_at.elapsed() < REMEMBERED_FOR);
        if let Some(form) = forms.iter().find(|form| form.digest == digest) {
            return form.answer.clone();
        }

        if forms.len() == MAX_FORMS {
            forms.pop_front();
        }
        let answer = Answer::default();
        forms.push_back(ReceivedForm { digest, received_at: Instant::now(), answer: answer.clone() });
        answer
    }
}

/// Handles a form, unless it is a repeat.
pub(super) async fn post(visit: Visit, parts: &[&str], request: Request) -> Result<Response, Status> {
    let (head, body) = request.into_parts();
    let body = read_form(body).await?;
    let request = || Request::from_parts(head.clone(), Body::from(body.clone()));
    if !has_key(request()).await {
        return actions::post(visit, parts, request()).await;
    }

    let digest = digest_form(&visit.visitor.name, &head, &body);
    let mut answer = visit.received_forms().answer_of(digest).lock_owned().await;
    if let Some(headers) = answer.clone() {
        return Ok((StatusCode::SEE_OTHER, headers).into_response());
    }

    // At a second click, the browser hangs up on the first request. A task of its own still runs to the end.
    let parts: Vec<String> = parts.iter().map(ToString::to_string).collect();
    let request = request();
    let handler = tokio::spawn(async move {
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let response = actions::post(visit, &parts, request).await?;
        if response.status() == StatusCode::SEE_OTHER {
            *answer = Some(response.headers().clone());
        }
        Ok::<_, Status>(response)
    });
    handler.await.map_err(|e| Status::internal(e.to_string()))?
}

async fn read_form(body: Body) -> Result<Bytes, Status> {
    let within = bounds().body;
    let late = |_| Status::cancelled(format!("the form did not arrive within {within:?}; send it again"));
    let bytes = timeout(within, axum::body::to_bytes(body, MAX_FORM_BYTES)).await.map_err(late)?;
    bytes.map_err(|e| Status::invalid_argument(format!("cannot read the form: {e}")))
}

async fn has_key(request: Request) -> bool {
    #[derive(Deserialize)]
    struct Key {
        once: String,
    }
    actions::fields::<Key>(request).await.is_ok_and(|key| !key.once.is_empty())
}

fn digest_form(user: &str, head: &Parts, body: &[u8]) -> [u8; 32] {
    // Neither a user's name nor an address contains a line break.
    let sender_and_address = format!("{user}\n{}\n", head.uri);
    Sha256::new().chain_update(sender_and_address).chain_update(body).finalize().into()
}
