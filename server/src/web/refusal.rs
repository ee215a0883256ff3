//! Answers a failed request in the form that its sender can use: a page, JSON, or events.
//!
//! Only a request for a page is redirected to the login. A browser would save that page in place of a download, and a
//! script would take it for success.

use axum::extract::Request;
use axum::http::header::{REFERER, REFRESH};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::Response;
use tonic::{Code, Status};

use super::live::refused_stream;
use super::outage::is_temporary;
use super::session::Web;
use super::{document, redirect, refused};
use crate::api::http;
use crate::net::grpc_status::is_postponed;
use crate::ui::{Page, Visitor, access};

/// The page of a temporary error is loaded again after this many seconds.
const RELOAD_AFTER_S: u16 = 3;

/// What a request asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expects {
    Page,
    /// A download, or any answer to a script.
    File,
    Json,
    Events,
}

/// What is needed to refuse one request.
pub(super) struct Refusal {
    web: Web,
    expects: Expects,
    is_mutation: bool,
    /// The page to return to after a login: its address after "/ui/", still URL-encoded.
    page_name: String,
}

impl Refusal {
    /// `parts` are the segments of the request's path after "/ui/".
    pub(super) fn of(web: &Web, parts: &[&str], request: &Request) -> Self {
        let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
        // Browsers send `Sec-Fetch-Dest` only over TLS and to their own machine, so the addresses are checked too.
        let is_for_window = header("sec-fetch-dest").is_none_or(|destination| destination == "document");
        let expects = match parts {
            ["live", ..] => Expects::Events,
            _ if request.method() == Method::PUT => Expects::Json,
            ["data", "file" | "output"] | ["jobs", _, "result" | "events" | "report"] => Expects::File,
            _ if is_for_window => Expects::Page,
            _ => Expects::File,
        };

        // After a form or a download, return to the page that has it.
        let is_mutation = !matches!(*request.method(), Method::GET | Method::HEAD);
        let address = if expects == Expects::Page && !is_mutation {
            request.uri().path_and_query().map(|address| address.as_str())
        } else {
            header(REFERER.as_str())
        };
        let (_, page_name) = address.and_then(|address| address.split_once("/ui/")).unwrap_or_default();
        Self { web: web.clone(), expects, is_mutation, page_name: page_name.into() }
    }

    /// Whether the request may change something.
    pub(super) fn is_mutation(&self) -> bool {
        self.is_mutation
    }

    /// The answer to a user who must change their password first.
    pub(super) async fn demand_password(&self, visitor: &Visitor) -> Response {
        if self.expects == Expects::Page {
            return redirect("/ui/password");
        }
        self.respond(Status::permission_denied("change your password first"), visitor).await
    }

    pub(super) async fn respond(&self, status: Status, visitor: &Visitor) -> Response {
        let status = self.explain(status).await;
        match self.expects {
            Expects::Events => refused_stream(&status),
            Expects::Json => http::refusal(&status),
            Expects::File if status.code() == Code::Unauthenticated => self.login_form(),
            Expects::Page if is_temporary(&status) && !self.is_mutation => {
                let mut response = refused(&status, &self.page_name, visitor);
                response.headers_mut().insert(REFRESH, HeaderValue::from(RELOAD_AFTER_S));
                response
            }
            Expects::Page | Expects::File => refused(&status, &self.page_name, visitor),
        }
    }

    /// Replaces a temporary error by its cause, if that is a missing majority. Keeps an error that says that a change
    /// may have been made.
    async fn explain(&self, status: Status) -> Status {
        let has_changed_nothing = !self.is_mutation || is_postponed(&status);
        if is_temporary(&status)
            && has_changed_nothing
            && let Some(outage) = self.web.outage().await
        {
            return outage.status();
        }
        status
    }

    /// The login page with an error status. Browsers show it in a window, but fail a download.
    fn login_form(&self) -> Response {
        let user = "";
        let sections = access::login(&self.page_name, user, None);
        let mut response = document(&Page::fixed("Log in", Page::NO_TAB, sections), &Visitor::default());
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        response
    }
}
