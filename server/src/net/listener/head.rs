//! Rejects requests based on their heads, before the body is read.
//!
//! The HTTP parser already rejects malformed heads. This module rejects heads that are far too long, or so ambiguous
//! that two programs, such as a proxy and this server, could interpret them differently.

use axum::http::header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Version};
use tonic::Status;

use super::bounds::{CREDENTIALS_BYTES, HEADERS};
use crate::api::http::is_grpc;

/// Headers that may occur only once, because programs disagree on which of two values applies.
const SINGLE_HEADERS: [HeaderName; 6] = [AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, ORIGIN];

/// Rejects a head that is ambiguous or too long.
///
/// # Errors
/// `INVALID_ARGUMENT`, with the reason.
pub(super) fn check<B>(request: &Request<B>) -> Result<(), Status> {
    let headers = request.headers();
    let refused = |why: &str| Err(Status::invalid_argument(why));
    if request.method() == Method::CONNECT {
        return refused("this server is not a proxy; request a path instead of a URL");
    }
    if headers.len() > HEADERS {
        return refused(&format!("the request has more than {HEADERS} headers; send fewer"));
    }

    for name in &SINGLE_HEADERS {
        single(headers, name)?;
    }

    credentials(headers)?;
    let authority = request.uri().authority().map(|authority| authority.as_str());
    let host = headers.get(HOST).map(HeaderValue::as_bytes);
    if request.version() == Version::HTTP_11 && host.is_none() {
        return refused("the request lacks the header Host, which HTTP/1.1 requires");
    }

    if let (Some(authority), Some(host)) = (authority, host)
        && !authority.as_bytes().eq_ignore_ascii_case(host)
    {
        return refused("the host in the request's URL differs from its header Host");
    }

    if is_grpc(headers) && request.version() < Version::HTTP_2 {
        return refused("gRPC needs HTTP/2; over HTTP/1, use the routes of /v1/openapi.json");
    }
    Ok(())
}

/// Returns the header `authorization`, if there is one.
///
/// # Errors
/// `INVALID_ARGUMENT` if there are several such headers, or if the header has more than 8 KiB.
pub(crate) fn credentials(headers: &HeaderMap) -> Result<Option<&HeaderValue>, Status> {
    let found = single(headers, &AUTHORIZATION)?;
    if found.is_some_and(|value| value.len() > CREDENTIALS_BYTES) {
        let too_large =
            format!("the header Authorization is larger than {CREDENTIALS_BYTES} bytes; send a valid token");
        return Err(Status::invalid_argument(too_large));
    }
    Ok(found)
}

fn single<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Result<Option<&'h HeaderValue>, Status> {
    let mut values = headers.get_all(name).iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(Status::invalid_argument(format!("the request has the header '{name}' twice; send it once")));
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_and_long_authorization_headers_are_rejected() {
        let headers = |values: &[&str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(AUTHORIZATION, value.parse().unwrap());
            }
            headers
        };
        assert_eq!(credentials(&headers(&[])).unwrap(), None);
        assert_eq!(credentials(&headers(&["Bearer x"])).unwrap().unwrap(), "Bearer x");
        assert!(credentials(&headers(&[&"x".repeat(CREDENTIALS_BYTES)])).is_ok());
        assert!(credentials(&headers(&[&"x".repeat(CREDENTIALS_BYTES + 1)])).is_err());
        assert!(credentials(&headers(&["Bearer x", "Bearer x"])).is_err());
    }

    #[test]
    fn ambiguous_heads_are_rejected() {
        let is_accepted = |version, method: &str, uri: &str, headers: &[(&str, &str)]| {
            let mut request = Request::builder().version(version).method(method).uri(uri);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            check(&request.body(()).unwrap()).is_ok()
        };
        let (one, two) = (Version::HTTP_11, Version::HTTP_2);
        assert!(is_accepted(one, "GET", "/v1/jobs", &[("host", "m:7070")]));
        assert!(is_accepted(Version::HTTP_10, "GET", "/v1/jobs", &[]));
        assert!(is_accepted(one, "GET", "http://m:7070/v1/jobs", &[("host", "M:7070")]));
        assert!(is_accepted(two, "GET", "https://m:7070/v1/jobs", &[]));
        assert!(is_accepted(two, "POST", "/x", &[("content-type", "application/grpc")]));
        assert!(!is_accepted(one, "GET", "/v1/jobs", &[]));
        assert!(!is_accepted(one, "GET", "/v1/jobs", &[("host", "m:7070"), ("host", "m:7070")]));
        assert!(!is_accepted(one, "GET", "http://other/v1/jobs", &[("host", "m:7070")]));
        assert!(!is_accepted(two, "GET", "https://m:7070/v1/jobs", &[("host", "other")]));
        assert!(!is_accepted(one, "POST", "/x", &[("host", "m"), ("content-type", "application/grpc+proto")]));
        assert!(!is_accepted(two, "CONNECT", "m:7070", &[]));
        let headers: Vec<String> = (0..=HEADERS).map(|n| format!("x-{n}")).collect();
        let headers: Vec<(&str, &str)> = headers.iter().map(|name| (name.as_str(), "")).collect();
        assert!(is_accepted(two, "GET", "/", &headers[1..]) && !is_accepted(two, "GET", "/", &headers));
    }
}
