//! Fetches the list of users, and handles the forms that change them.

use axum::response::Response;
use gristmill_proto::v1 as api;
use serde::Deserialize;
use tonic::Status;

use super::session::Visit;
use super::{document, redirect};
use crate::ui::{Page, access};

pub(super) async fn page(visit: &Visit) -> Result<Response, Status> {
    let request = api::ListUsersRequest { page_size: 1_000, ..Default::default() };
    let request = visit.call.request(request);
    let users = visit.users().list(request).await?.into_inner().users;
    let request = visit.call.request(api::RolesRequest {});
    let roles = visit.users().roles(request).await?.into_inner().roles;
    let sections = access::users(&users, &roles, &visit.visitor);
    Ok(document(&Page::fixed("Users", "/ui/users", sections), &visit.visitor))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Fields {
    name: String,
    role: String,
}

pub(super) async fn post(visit: &Visit, parts: &[&str], form: Fields) -> Result<Response, Status> {
    let mut users = visit.users();
    let call = &visit.call;
    let change_request = |name: &str| api::ChangeUserRequest { name: name.into(), ..Default::default() };
    match parts {
        [] => {
            let Fields { name, role } = form;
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
