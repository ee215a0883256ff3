//! Serves the pages of `ui` to browsers, on a master's listener.
//!
//! Pages call the same services as API clients do, inside this process and through the same guard. `session` identifies
//! the user by a cookie that is sent only to these pages. `pages` finds the page of an address, and `live` updates
//! open ones. `once` detects a repeated form, and `actions` finds the handler of a new one. The other files are
//! named after their page. Files are uploaded and downloaded through the routes of `http`.
//!
//! `refusal` answers failed requests, and `outage` finds out whether they failed for lack of a majority.
//!
//! A Content-Security-Policy blocks foreign scripts and content, and only pages of this origin may make changes.

mod actions;
mod cluster;
mod data;
mod download;
mod job;
mod job_forms;
mod jobs;
mod live;
pub mod local;
mod log;
mod once;
mod outage;
mod pages;
mod password;
mod preview;
mod refusal;
mod session;
mod submit;
mod table;
#[cfg(test)]
mod tests;
mod upload;
mod users;
mod workers;

use std::collections::BTreeMap;

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, RawPathParams, Request};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, LOCATION, ORIGIN, REFERRER_POLICY,
    SET_COOKIE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use gristmill_engine::registry::Entry;
use serde::de::DeserializeOwned;
use tonic::service::Routes;
use tonic::{Code, Status};

use crate::api::http;
use crate::ui::{Page, Visitor, advice, assets, encoded, trouble};
pub(crate) use outage::Masters;
use refusal::Refusal;
use session::{Visit, Web};

/// The Content-Security-Policy of all pages. Forms may be sent only to this origin, and no other page may embed these
/// pages in a frame. Scripts may insert HTML only through the Trusted Types policy `sections`, which is used for whole
/// sections from this server.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types sections";

/// Adds the pages next to the services that they call. `masters` is `None` on a node that is not a master, which
/// serves no pages. The form for new jobs parses its flags with `apps`.
pub(super) fn add_routes(
    services: Routes,
    masters: Option<Masters>,
    login: bool,
    apps: BTreeMap<String, Entry>,
) -> Routes {
    let Some(masters) = masters else { return services };
    let cluster = masters.node.log().identity().cluster;
    let web = Web::new(services.clone().prepare(), cluster, login, apps, Some(masters));
    let answer = move |path: RawPathParams, request: Request| {
        let web = web.clone();
        async move {
            let path = path.iter().next().map(|(_, path)| path.to_string()).unwrap_or_default();
            with_security_headers(serve_request(web, &path, request).await)
        }
    };

    let pages = Router::new().route("/ui/", any(answer.clone())).route("/ui/{*path}", any(answer));
    // Redirect GET requests to the pages, and answer other methods with 404.
    let to_pages = get(|| async { redirect("/ui/") }).fallback(|| async { StatusCode::NOT_FOUND });
    let router = services.into_axum_router().merge(pages);
    Routes::from(router.route("/", to_pages.clone()).route("/ui", to_pages))
}

/// Adds the security headers that every response to a browser has.
fn with_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Form handlers need the referrer to know which page a form was sent from.
        (REFERRER_POLICY, "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }

    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Redirects a browser to another URL, which it then requests with GET.
fn redirect(address: &str) -> Response {
    let location = HeaderValue::try_from(address).unwrap_or(HeaderValue::from_static("/ui/"));
    (StatusCode::SEE_OTHER, [(LOCATION, location)]).into_response()
}

fn document(page: &Page, visitor: &Visitor) -> Response {
    ([(CONTENT_TYPE, "text/html; charset=utf-8")], page.html(visitor)).into_response()
}

/// Parses the fields of a request's query.
fn query<T: DeserializeOwned>(request: &Request) -> Result<T, Status> {
    let fields = Query::try_from_uri(request.uri());
    fields.map(|Query(fields)| fields).map_err(|e| Status::invalid_argument(e.to_string()))
}

/// Whether a page of this origin sent the request. Browsers send the origin with every request except plain navigation.
fn is_same_origin(headers: &HeaderMap, authority: Option<&str>) -> bool {
    let host_header = headers.get(HOST).map(HeaderValue::as_bytes);
    let host = authority.map(str::as_bytes).or(host_header).unwrap_or_default();
    match headers.get(ORIGIN).map(HeaderValue::as_bytes) {
        Some(origin) => {
            let origin_host = origin.strip_prefix(b"https://").or(origin.strip_prefix(b"http://"));
            !host.is_empty() && origin_host == Some(host)
        }
        None => headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin"),
    }
}

async fn serve_request(web: Web, path: &str, request: Request) -> Response {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    if let ["assets", _, name] = parts[..] {
        return asset(name);
    }

    let refusal = Refusal::of(&web, &parts, &request);
    let nobody = Visitor::default();
    let authority = request.uri().authority().map(|authority| authority.as_str().to_string());
    if refusal.is_mutation() && !is_same_origin(request.headers(), authority.as_deref()) {
        let message = "this request came from a page of another site; open the cluster's own pages and try again";
        return refusal.respond(Status::permission_denied(message), &nobody).await;
    }

    if let ["login"] = parts[..] {
        return match actions::login(&web, request).await {
            Ok(response) => response,
            Err(status) => refusal.respond(status, &nobody).await,
        };
    }

    let visit = match Visit::begin(&web, &request).await {
        Ok(visit) => visit,
        Err(status) => return refusal.respond(status, &nobody).await,
    };

    let cookie = visit.cookie();
    let visitor = visit.visitor.clone();
    let works_before_password_change = matches!(parts[..], ["password" | "logout"] | ["live", "login"]);
    let result = if visit.must_change && !works_before_password_change {
        Ok(refusal.demand_password(&visitor).await)
    } else {
        dispatch(visit, &parts, request).await
    };

    let mut response = match result {
        Ok(response) => response,
        Err(status) => refusal.respond(status, &visitor).await,
    };
    if let Some(cookie) = cookie
        && !matches!(parts[..], ["logout"])
    {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    response
}

async fn dispatch(visit: Visit, parts: &[&str], request: Request) -> Result<Response, Status> {
    match *request.method() {
        Method::GET | Method::HEAD => pages::get(visit, parts, request).await,
        Method::PUT => upload::put(visit, parts, request).await,
        Method::POST => once::post(visit, parts, request).await,
        _ => Err(Status::unimplemented("use GET for pages, and POST for their forms")),
    }
}

fn asset(name: &str) -> Response {
    let Some((kind, content)) = assets::asset(name) else {
        return (StatusCode::NOT_FOUND, "no such file\n").into_response();
    };
    // An asset's URL changes with its content, so browsers may cache it forever.
    ([(CONTENT_TYPE, kind), (CACHE_CONTROL, "public, max-age=31536000, immutable")], content).into_response()
}

/// A page that explains an error.
fn refused(status: &Status, page_name: &str, visitor: &Visitor) -> Response {
    if status.code() == Code::Unauthenticated {
        return redirect(&format!("/ui/login?next={}", encoded(page_name)));
    }

    let (message, next_step) = crate::net::grpc_status::message_and_next_step(status);
    let title = match status.code() {
        Code::NotFound => "Not found",
        Code::PermissionDenied => "Permission denied",
        Code::Unavailable | Code::DeadlineExceeded | Code::Aborted => "Temporarily unavailable",
        _ => "The request failed",
    };

    let sections = vec![("refused", trouble(title, &advice::worded(&message), &advice::worded(&next_step)))];
    let mut response = document(&Page::fixed(title, Page::NO_TAB, sections), visitor);
    *response.status_mut() = http::code(status);
    response
}

/// Makes browsers download a user's file instead of opening it as a page of this origin.
fn as_file(mut response: Response, name: &str) -> Response {
    let name = name.rsplit('/').next().unwrap_or_default();
    // RFC 6266, section 4.3, defines this header.
    let value = format!("attachment; filename*=UTF-8''{}", encoded(name));
    if let Ok(value) = HeaderValue::try_from(value) {
        response.headers_mut().insert(CONTENT_DISPOSITION, value);
    }
    response
}

/// Forwards a request to the routes of `http`.
async fn forwarded(visit: &Visit, method: Method, address: &str, body: Body) -> Result<Response, Status> {
    use tower::ServiceExt as _;
    let request = visit.http(method, address, body)?;
    let Ok(response) = visit.services().oneshot(request).await;
    Ok(response.map(Body::new))
}
