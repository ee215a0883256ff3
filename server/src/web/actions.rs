//! Handles the forms of pages: each form makes a call, then redirects to a page that shows the result.

use axum::RequestExt as _;
use axum::body::Body;
use axum::extract::{Form, Request};
use axum::http::Method;
use axum::http::header::SET_COOKIE;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_client::AccessClient;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use super::pages::file_route;
use super::session::{Call, Visit, Web};
use super::{document, forwarded, query, redirect, submit};
use crate::api::http;
use crate::net::listener::bounds;
use crate::ui::{Page, Visitor, access, data, encoded};

/// Reads the fields of a form.
async fn fields<T: DeserializeOwned + 'static>(request: Request) -> Result<T, Status> {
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
            let sections = access::password(&visit.visitor.name, visit.must_change, Some(status.message()));
            let mut response = document(&Page::fixed("Password", Page::NO_TAB, sections), &visit.visitor);
            *response.status_mut() = http::code(&status);
            Ok(response)
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Fields {
    name: String,
    role: String,
    min: u32,
    max: u32,
    count: u32,
}

pub(super) async fn post(visit: Visit, parts: &[&str], request: Request) -> Result<Response, Status> {
    let call = visit.call.clone();
    match parts {
        ["logout"] => logout(&visit).await,
        ["password"] => password(&visit, fields(request).await?).await,
        ["submit"] => submit::submitted(&visit, fields(request).await?).await,
        ["jobs", id, "cancel"] => {
            let request = api::CancelJobRequest { job: id.to_string(), reason: String::new() };
            visit.jobs().cancel(call.request(request)).await?;
            Ok(redirect(&format!("/ui/jobs/{}", encoded(id))))
        }
        ["jobs", id, "retry"] => {
            let request = api::RetryJobRequest { job: id.to_string(), key: submit::key() };
            let response = visit.jobs().retry(call.request(request)).await?;
            let job = response.into_inner().job;
            Ok(redirect(&format!("/ui/jobs/{job}")))
        }
        ["data", "remove"] => {
            let Fields { name, .. } = fields(request).await?;
            let parent = data::address(data::parent(&name));
            let recursive = name.ends_with('/');
            let request = api::RemoveDataRequest { name, recursive };
            visit.data().remove(call.request(request)).await?;
            Ok(redirect(&parent))
        }
        ["workers", worker, "drain"] => {
            let request = api::DrainRequest { worker: worker.to_string() };
            visit.cluster().drain(call.request(request)).await?;
            Ok(redirect("/ui/workers"))
        }
        ["workers", worker, "remove"] => {
            let request = api::RemoveWorkerRequest { worker: worker.to_string() };
            visit.pools().remove(call.request(request)).await?;
            Ok(redirect("/ui/workers"))
        }
        ["pools", pool, action @ ("set" | "add")] => {
            let Fields { min, max, count, .. } = fields(request).await?;
            let pool = pool.to_string();
            if *action == "add" {
                let request = api::AddWorkersRequest { pool, count };
                visit.pools().add(call.request(request)).await?;
            } else {
                let request = api::SetPoolRequest { name: pool, min: Some(min), max: Some(max), ..Default::default() };
                visit.pools().set(call.request(request)).await?;
            }
            Ok(redirect("/ui/workers"))
        }
        ["users", parts @ ..] => users(&visit, parts, fields(request).await?).await,
        _ => Err(Status::not_found("there is no form at this address")),
    }
}

async fn users(visit: &Visit, parts: &[&str], form: Fields) -> Result<Response, Status> {
    let mut users = visit.users();
    let call = &visit.call;
    let change_request = |name: &str| api::ChangeUserRequest { name: name.into(), ..Default::default() };
    match parts {
        [] => {
            let Fields { name, role, .. } = form;
            let request = api::AddUserRequest { name: name.clone(), role, ..Default::default() };
            let response = users.add(call.request(request)).await?;
            let password = response.into_inner().password;
            return Ok(show_password(visit, &name, &password));
        }
        [name, "password"] => {
            let request = api::ResetPasswordRequest { name: name.to_string(), password: String::new() };
            let response = users.reset_password(call.request(request)).await?;
            let password = response.into_inner().password;
            return Ok(show_password(visit, name, &password));
        }
        [name, "role"] => {
            let request = api::ChangeUserRequest { role: Some(form.role), ..change_request(name) };
            users.change(call.request(request)).await?;
        }
        [name, action @ ("enable" | "disable")] => {
            let disabled = Some(*action == "disable");
            let request = api::ChangeUserRequest { disabled, ..change_request(name) };
            users.change(call.request(request)).await?;
        }
        [name, "remove"] => {
            let request = api::RemoveUserRequest { name: name.to_string() };
            users.remove(call.request(request)).await?;
        }
        _ => return Err(Status::not_found("there is no form at this address")),
    }
    Ok(redirect("/ui/users"))
}

fn show_password(visit: &Visit, name: &str, password: &str) -> Response {
    let sections = access::new_password(name, password);
    document(&Page::fixed("Password", "/ui/users", sections), &visit.visitor)
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Upload {
    name: String,
    overwrite: bool,
}

/// Handles uploaded files, either for the store or as part of an app.
pub(super) async fn put(visit: Visit, parts: &[&str], request: Request) -> Result<Response, Status> {
    let Upload { name, overwrite } = query(&request)?;
    match parts {
        ["data", "file"] => {
            let address = file_route(&name, if overwrite { "?overwrite=true" } else { "" });
            forwarded(&visit, Method::PUT, &address, request.into_body()).await
        }
        ["app-files"] => {
            // Accept one file at a time, because the whole file is held in memory to compute its digest.
            let busy = |_| Status::unavailable("this master is stopping; try again");
            let _permit = visit.files().acquire().await.map_err(busy)?;
            let bytes = read_body(&name, request.into_body()).await?;
            let file = submit::store_app_file(&visit, name, bytes).await?;
            Ok(http::json_of(&json!(file)))
        }
        _ => Err(Status::not_found("this address accepts no files")),
    }
}

/// Reads an uploaded file of an app into memory. Times out if no data arrives for a while, because other uploads are
/// waiting for their turn.
async fn read_body(name: &str, body: Body) -> Result<Bytes, Status> {
    let mut pieces = body.into_data_stream();
    let mut bytes = BytesMut::new();
    let max_bytes = submit::FILE_BYTES;
    let silence = bounds().silence;
    let late = |_| Status::cancelled(format!("no data of {name} arrived within {silence:?}; send it again"));

    while let Some(piece) = timeout(silence, pieces.next()).await.map_err(late)? {
        let piece = piece
            .map_err(|e| Status::cancelled(format!("the upload of {name} was interrupted: {e}; send it again")))?;
        if bytes.len() + piece.len() > max_bytes {
            let message =
                format!("{name} is larger than {max_bytes} bytes; push such an app with `gristmill app push`");
            return Err(Status::resource_exhausted(message));
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes.freeze())
}
