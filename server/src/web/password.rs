//! Shows a password that the cluster has generated for a user.
//!
//! The form that generates it redirects to this page, so a reload changes nothing. Masters keep only the password's
//! hash, so it travels in a short-lived cookie that the browser sends to this page alone.

use axum::http::HeaderMap;
use axum::http::header::SET_COOKIE;
use axum::response::Response;
use gristmill_proto::v1 as api;
use tonic::Status;

use super::session::{Cookie, Visit, read_cookie};
use super::{document, redirect};
use crate::ui::{Page, access, encoded};

/// How long the page shows the password, in seconds.
const SHOWN_FOR_S: u64 = 5 * 60;

fn cookie_name(visit: &Visit) -> String {
    format!("{}-password", visit.web.cookie_name())
}

/// Redirects to the page that shows the new password of `user`.
pub(super) fn redirect_to_page(visit: &Visit, user: &str, password: &str) -> Response {
    let path = format!("/ui/users/{}/password", encoded(user));
    let name = cookie_name(visit);
    let cookie = Cookie { name: &name, value: password, path: &path, max_age_s: SHOWN_FOR_S };

    let mut response = redirect(&path);
    if let Some(cookie) = cookie.header(visit.call.secure) {
        response.headers_mut().insert(SET_COOKIE, cookie);
    }
    response
}

pub(super) async fn page(visit: &Visit, user: &str, headers: HeaderMap) -> Result<Response, Status> {
    let sections = match read_cookie(&headers, &cookie_name(visit)) {
        Some(password) if may_show(visit, user).await? => access::new_password(user, password),
        _ => access::hidden_password(user),
    };
    Ok(document(&Page::fixed("Password", "/ui/users", sections), &visit.visitor))
}

/// Whether the visitor could set the password anyway, and the user has not replaced it yet.
async fn may_show(visit: &Visit, user: &str) -> Result<bool, Status> {
    if !visit.visitor.may("users.manage") {
        return Ok(false);
    }
    if !visit.visitor.may("users.read") {
        return Ok(true);
    }

    let request = api::ListUsersRequest { name: user.into(), ..Default::default() };
    let found = visit.users().list(visit.call.request(request)).await?.into_inner().users;
    Ok(found.iter().any(|user| user.must_change))
}
