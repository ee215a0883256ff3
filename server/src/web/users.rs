//! Fetches the list of users, and handles the forms that change them.

use axum::response::Response;
use gristmill_proto::v1 as api;
use serde::Deserialize;
use tonic::{Code, Status};

use super::session::Visit;
use super::{document, password, redirect};
use crate::api::http;
use crate::net::grpc_status::message_and_next_step;
use crate::ui::Page;
use crate::ui::access::{self, RefusedUser};

/// Users fetched in one call.
const PAGE_SIZE: u32 = 1_000;

pub(super) async fn page(visit: &Visit) -> Result<Response, Status> {
    render(visit, None).await
}

async fn render(visit: &Visit, refused: Option<&RefusedUser<'_>>) -> Result<Response, Status> {
    let users = list_users(visit).await?;
    let request = visit.call.request(api::RolesRequest {});
    let roles = visit.users().roles(request).await?.into_inner().roles;

    let mut sections = access::users(&users, &roles, &visit.visitor);
    if visit.visitor.may("users.manage") {
        sections.push(("add", access::add_user(&roles, &visit.visitor, refused)));
    }
    Ok(document(&Page::fixed("Users", "/ui/users", sections), &visit.visitor))
}

async fn list_users(visit: &Visit) -> Result<Vec<api::User>, Status> {
    let mut users = Vec::new();
    let mut page_token = String::new();
    loop {
        let request = api::ListUsersRequest { name: String::new(), page_size: PAGE_SIZE, page_token };
        let page = visit.users().list(visit.call.request(request)).await?.into_inner();
        users.extend(page.users);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(users);
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Fields {
    name: String,
    role: String,
    inherit: Option<String>,
}

pub(super) async fn post(visit: &Visit, parts: &[&str], form: Fields) -> Result<Response, Status> {
    let mut users = visit.users();
    let call = &visit.call;
    let change_request = |name: &str| api::ChangeUserRequest { name: name.into(), ..Default::default() };
    match parts {
        [] => return add(visit, &form).await,
        [name, "password"] => return reset_password(visit, name).await,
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
            // A user who is not found was removed from another page.
            if let Err(status) = users.remove(call.request(request)).await
                && status.code() != Code::NotFound
            {
                return Err(status);
            }
        }
        _ => return Err(Status::not_found("there is no form at this address")),
    }
    Ok(redirect("/ui/users"))
}

/// Adds a user, or shows the form again with the reason why the name is refused.
async fn add(visit: &Visit, form: &Fields) -> Result<Response, Status> {
    let request = api::AddUserRequest {
        name: form.name.clone(),
        role: form.role.clone(),
        inherit: form.inherit.is_some(),
        ..Default::default()
    };
    let status = match visit.users().add(visit.call.request(request)).await {
        Ok(response) => return Ok(password::redirect_to_page(visit, &form.name, &response.into_inner().password)),
        Err(status) => status,
    };

    let would_inherit = match status.code() {
        Code::FailedPrecondition => true,
        Code::AlreadyExists | Code::InvalidArgument => false,
        _ => return Err(status),
    };
    let (problem, _next_step) = message_and_next_step(&status);
    // The advice about inheriting names a flag. The page has a checkbox instead.
    let reason = if would_inherit { problem.as_str() } else { status.message() };

    let refused = RefusedUser { name: &form.name, role: &form.role, reason, would_inherit };
    let mut response = render(visit, Some(&refused)).await?;
    *response.status_mut() = http::code(&status);
    Ok(response)
}

async fn reset_password(visit: &Visit, name: &str) -> Result<Response, Status> {
    // A reset would end the visitor's own session before the page could show the password.
    if name == visit.visitor.name {
        return Ok(redirect("/ui/password"));
    }

    let request = api::ResetPasswordRequest { name: name.into(), password: String::new() };
    let response = visit.users().reset_password(visit.call.request(request)).await?;
    Ok(password::redirect_to_page(visit, name, &response.into_inner().password))
}
