//! Handles the forms of pages: each form makes a call, then redirects to a page that shows the result.

use axum::RequestExt as _;
use axum::extract::{Form, Request};
use axum::http::Method;
use axum::http::header::SET_COOKIE;
use axum::response::Response;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_client::AccessClient;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::session::{Call, Visit, Web};
use super::{data, document, job_forms, query, redirect, submit, users, workers};
use crate::api::http;
use crate::net::listener::bounds;
use crate::ui::{Page, Visitor, access};

/// Reads the fields of a form.
pub(super) async fn fields<T: DeserializeOwned + 'static>(request: Request) -> Result<T, Status> {
    let within = bounds().body;
    let late = |_| Status::cancelled(format!("the form did not arrive within {within:?}; send it again"));
    let form = timeout(within, request.extract::<Form<T>, _>()).await.map_err(late)?;
    form.map(|Form(fields)| fields).map_err(|e| Status::invalid_argument(e.to_string()))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Login {
    user: String,
    password: String,
    next: String,
}

/// Shows and handles the login form.
pub(super) async fn login(web: &Web, request: Request) -> Result<Response, Status> {
    let page = |form: &Login, error: Option<&str>| {
        let sections = access::login(&form.next, &form.user, error);
        document(&Page::fixed("Log in", Page::NO_TAB, sections), &Visitor::default())
    };
    if request.method() != Method::POST {
        return Ok(page(&query(&request)?, None));
    }

    let call = Call::of(&request);
    let form: Login = fields(request).await?;
    let user = form.user.clone();
    let password = form.password.clone();
    let request = call.request(api::LoginRequest { user, password, label: "browser".into() });
    match AccessClient::new(web.services()).login(request).await {
        Ok(tokens) => {
            // Prefix `next` so that it stays on this server. Anybody can craft a link with any `next`, so it would
            // otherwise be an open redirect.
            let mut response = redirect(&format!("/ui/{}", form.next.trim_start_matches('/')));
            if let Some(cookie) = web.cookie(Some(tokens.get_ref()), call.secure) {
                response.headers_mut().insert(SET_COOKIE, cookie);
            }
            Ok(response)
        }
        Err(status) if matches!(status.code(), Code::Unauthenticated | Code::ResourceExhausted) => {
            let mut response = page(&form, Some(status.message()));
            *response.status_mut() = http::code(&status);
            Ok(response)
        }
        Err(status) => Err(status),
    }
}

async fn logout(visit: &Visit) -> Result<Response, Status> {
    let request = api::LogoutRequest { all: false };
    visit.access().logout(visit.call.request(request)).await?;
    let mut response = redirect("/ui/login");
    if let Some(cookie) = visit.web.cookie(None, visit.call.secure) {
        response.headers_mut().insert(SET_COOKIE, cookie);
    }
    Ok(response)
}

#[derive(Deserialize)]
struct Passwords {
    old: String,
    new: String,
}

async fn password(visit: &Visit, form: Passwords) -> Result<Response, Status> {
    let request = api::ChangePasswordRequest { old_password: form.old, new_password: form.new };
    match visit.access().change_password(visit.call.request(request)).await {
        Ok(_) => Ok(redirect("/ui/")),
        Err(status) => {
            let sections = access::password(&visit.visitor, visit.must_change, Some(status.message()));
            let mut response = document(&Page::fixed("Password", Page::NO_TAB, sections), &visit.visitor);
            *response.status_mut() = http::code(&status);
            Ok(response)
        }
    }
}

pub(super) async fn post(visit: Visit, parts: &[&str], request: Request) -> Result<Response, Status> {
    match parts {
        ["logout"] => logout(&visit).await,
        ["password"] => password(&visit, fields(request).await?).await,
        ["submit"] => submit::submitted(&visit, fields(request).await?).await,
        ["jobs", id, "cancel"] => job_forms::cancel(&visit, id).await,
        ["jobs", id, "retry"] => job_forms::retry(&visit, id, request).await,
        ["data", parts @ ..] => data::post(&visit, parts, fields(request).await?).await,
        ["workers" | "pools", ..] => workers::post(&visit, parts, request).await,
        ["users", parts @ ..] => users::post(&visit, parts, fields(request).await?).await,
        _ => Err(Status::not_found("there is no form at this address")),
    }
}
