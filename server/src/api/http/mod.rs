//! Serves the API of `gristmill.v1` as JSON over HTTP: each route maps to one gRPC call.
//!
//! Messages are converted by the proto3 JSON mapping, with field names as in the .proto files and 64-bit numbers as
//! numbers. Calls go through the same services as gRPC calls, inside this process. `openapi` describes the routes.
//!
//! To block cross-site request forgery, a body must have the JSON content type, and an `Origin` header must name this
//! server.

mod openapi;
mod routes;

use std::convert::Infallible;
use std::sync::{Arc, LazyLock};

use axum::body::{Body, to_bytes};
use axum::extract::{RawPathParams, RawQuery, Request};
use axum::http::header::{ACCEPT, AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HOST, ORIGIN, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use bytes::{BufMut as _, Bytes, BytesMut};
use gristmill_proto::prost::Message as _;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::part_header::Concatenation;
use gristmill_proto::v1::put_request::Part;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::{Map, Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::data::PIECE;
use crate::net::grpc_status::message_and_next_step;
use crate::net::listener::bounds;
use crate::net::raw::Raw;
use crate::net::wire::PeerIdentity;
use routes::{Answer, ROUTES, Route};

/// Maximum bytes of a request's body, except for uploaded files. A job's spec has at most 64 KiB.
const MAX_BODY_BYTES: usize = 1 << 20;

/// Descriptors of the .proto files. `None` only in a broken build.
static POOL: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(gristmill_proto::DESCRIPTORS).ok());

/// The gRPC call that a route maps to.
fn method(route: &Route) -> Option<MethodDescriptor> {
    let (service, name) = route.call.split_once('/')?;
    let service = POOL.as_ref()?.get_service_by_name(&format!("gristmill.v1.{service}"))?;
    service.methods().find(|method| method.name() == name)
}

/// The message type that a route's path, query and body are parsed into: the call's request, or the first message of an
/// upload.
fn input(route: &Route, call: &MethodDescriptor) -> MessageDescriptor {
    if route.answer == Answer::Upload
        && let Some(pool) = POOL.as_ref()
        && let Some(begin) = pool.get_message_by_name("gristmill.v1.PutBegin")
    {
        return begin;
    }
    call.input()
}

/// Adds the JSON routes next to the gRPC services that they call. Does nothing unless `has_master` is set, which means
/// that the node is a master and has these services.
///
/// With login disabled, every caller is an administrator, including a web page that reaches this machine through DNS
/// rebinding. In that mode, only requests addressed to `localhost` or an IP address are accepted.
pub(crate) fn add_routes(services: Routes, has_master: bool, login: bool) -> Routes {
    if !has_master {
        return services;
    }

    let mut router = services.clone().into_axum_router();
    let services = services.prepare();
    for route in ROUTES {
        // A test checks that every route has a call.
        let Some(call) = method(route).map(Arc::new) else { continue };
        let services = services.clone();
        let answer = move |path: RawPathParams, RawQuery(query): RawQuery, request: Request| async move {
            if !login && !has_trusted_host(&request) {
                return refusal(&untrusted_host());
            }
            let done = serve_route(route, &call, services, &path, query.as_deref(), request).await;
            done.unwrap_or_else(|status| refusal(&status))
        };

        let method_filter = MethodFilter::try_from(route.verb()).unwrap_or(MethodFilter::GET);
        router = router.route(route.path, on(method_filter, answer));
    }

    router = router.route("/v1/openapi.json", get(|| async { json_of(&openapi::document()) }));
    Routes::from(router)
}

async fn serve_route(
    route: &Route,
    call: &MethodDescriptor,
    services: Routes,
    path: &RawPathParams,
    query: Option<&str>,
    request: Request,
) -> Result<Response, Status> {
    check_origin(&request)?;
    check_uncompressed(request.headers())?;
    let wants_events = request.headers().get(ACCEPT).is_some_and(|accept| accept.as_bytes() == b"text/event-stream");
    let (head, body) = request.into_parts();
    let mut fields = Map::new();
    let mut file = None;
    if route.posts() {
        fields = read_json_body(&head.headers, body).await?;
    } else {
        file = Some(body);
    }

    let message = encode_request(&input(route, call), path, query, &head.headers, fields)?;
    let grpc_path = format!("/{}/{}", call.parent_service().full_name(), call.name());
    let grpc_path = PathAndQuery::from_maybe_shared(grpc_path).map_err(|e| Status::internal(e.to_string()))?;
    let mut client = Grpc::new(services);
    if let (Answer::Upload, Some(file)) = (route.answer, file) {
        let request = grpc_request(&head, upload(message, file));
        let answer = client.client_streaming(request, grpc_path, Raw).await?;
        let json = decode_to_json(call, answer.into_inner())?;
        return Ok(json_of(&json));
    }

    let request = grpc_request(&head, message);
    if route.answer == Answer::Once {
        // No timeout here: the services apply a default deadline.
        let answer = client.unary(request, grpc_path, Raw).await?;
        let json = decode_to_json(call, answer.into_inner())?;
        return Ok(json_of(&json));
    }

    // Wait for the first message before responding. An error up to that point can still set the HTTP status, whereas a
    // later error can only be reported in the body.
    let mut answers = client.server_streaming(request, grpc_path, Raw).await?.into_inner();
    let first = answers.message().await?;
    if let (Answer::Bytes, Some(first)) = (route.answer, &first) {
        content(first.clone())?;
    }

    let stream = tokio_stream::iter(first.map(Ok)).chain(answers);
    let call = call.clone();
    let (content_type, body) = match route.answer {
        Answer::Bytes => ("application/octet-stream", Body::from_stream(stream.map(|chunk| content(chunk?)))),
        _ if wants_events => ("text/event-stream", Body::from_stream(stream.map(move |part| event(&call, part)))),
        _ => ("application/x-ndjson", Body::from_stream(stream.map(move |part| line(&call, part)))),
    };
    Ok(([(CONTENT_TYPE, content_type)], body).into_response())
}

/// Builds the gRPC request for a call. Copies the caller's token and connection details, which the guard checks.
fn grpc_request<T>(head: &Parts, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    for bearer in head.headers.get_all(AUTHORIZATION) {
        if let Ok(bearer) = MetadataValue::try_from(bearer.as_bytes()) {
            request.metadata_mut().append("authorization", bearer);
        }
    }

    if let Some(identity) = head.extensions.get::<PeerIdentity>() {
        request.extensions_mut().insert(*identity);
    }
    request
}

/// The error for a request whose host is neither `localhost` nor an IP address, when login is disabled.
pub(crate) fn untrusted_host() -> Status {
    let message =
        "without login, this server only answers requests to localhost or an IP address; use one of these in the URL";
    Status::permission_denied(message)
}

/// Whether a request's host is `localhost` or an IP address. DNS rebinding cannot produce such a request.
pub(crate) fn has_trusted_host(request: &Request) -> bool {
    let authority = match request.uri().authority() {
        Some(authority) => Some(authority.as_str()),
        None => request.headers().get(HOST).and_then(|host| host.to_str().ok()),
    };
    let Some(authority) = authority else { return false };

    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost") || host.parse::<std::net::IpAddr>().is_ok()
}

/// Whether a request is a gRPC call. Errors of gRPC calls are sent with HTTP status 200.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Rejects requests from web pages of another origin.
fn check_origin(request: &Request) -> Result<(), Status> {
    let Some(origin) = request.headers().get(ORIGIN) else { return Ok(()) };
    // HTTP/2 has the host in the request's URI.
    let authority = request.uri().authority().map(|authority| authority.as_str().as_bytes());
    let host_header = request.headers().get(HOST).map(HeaderValue::as_bytes);
    let host = authority.or(host_header).unwrap_or_default();

    let origin = origin.as_bytes();
    let origin_host = origin.strip_prefix(b"https://").or(origin.strip_prefix(b"http://"));
    if !host.is_empty() && origin_host == Some(host) {
        return Ok(());
    }

    Err(Status::permission_denied(
        "requests from pages of other origins are rejected; call from a program, without the header Origin",
    ))
}

/// Rejects compressed bodies: they would be misread, or could expand without bound.
fn check_uncompressed(headers: &HeaderMap) -> Result<(), Status> {
    match headers.get(CONTENT_ENCODING) {
        Some(encoding) if !encoding.as_bytes().eq_ignore_ascii_case(b"identity") => Err(Status::invalid_argument(
            "compressed bodies are not supported; send the body uncompressed, without the header Content-Encoding",
        )),
        _ => Ok(()),
    }
}

/// Converts an HTTP upload to gRPC messages: the file's name, its content, and finally its length and checksum. An
/// interrupted upload lacks the final message, so the service discards it.
fn upload(begin: Bytes, file: Body) -> impl Stream<Item = Bytes> + Send + 'static {
    let (send, messages) = mpsc::channel(2);
    tokio::spawn(async move {
        let put = |part| Bytes::from(api::PutRequest { part: Some(part) }.encode_to_vec());
        let Ok(begin) = api::PutBegin::decode(begin) else { return };
        let mut sent = send.send(put(Part::Begin(begin))).await;
        let mut bytes = 0;
        let mut crc32c = 0;
        let mut data = file.into_data_stream();

        loop {
            let piece = tokio::select! {
                piece = data.next() => piece,
                // The service has stopped reading.
                () = send.closed() => return,
            };
            let Some(piece) = piece else { break };
            let Ok(mut piece) = piece else { return };

            while !piece.is_empty() {
                let content = piece.split_to(piece.len().min(PIECE));
                bytes += content.len() as u64;
                crc32c = crc32c::crc32c_append(crc32c, &content);
                let content_sent = send.send(put(Part::Content(content))).await;
                sent = sent.and(content_sent);
            }

            if sent.is_err() {
                return;
            }
        }

        // Ignore the error: the service may have rejected the file.
        let end = Part::End(api::PutEnd { bytes, crc32c });
        let _ = send.send(put(end)).await;
    });
    ReceiverStream::new(messages)
}

/// Builds the protobuf request from the fields in the HTTP request's body, query and path.
fn encode_request(
    input: &MessageDescriptor,
    path: &RawPathParams,
    query: Option<&str>,
    headers: &HeaderMap,
    mut fields: Map<String, Value>,
) -> Result<Bytes, Status> {
    let idempotency_key = headers.get("idempotency-key").and_then(|key| key.to_str().ok()).map(String::from);
    let pairs = match query {
        Some(query) => parse_query(query)?,
        None => Vec::new(),
    };
    let path_pairs = path.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    for (name, text) in pairs.into_iter().chain(path_pairs) {
        let field = input.get_field_by_name(&name).ok_or_else(|| {
            let known: Vec<String> = input.fields().map(|field| field.name().to_string()).collect();
            Status::invalid_argument(format!("unknown parameter '{name}'; use one of: {}", known.join(", ")))
        })?;
        let value = match field.kind() {
            Kind::String => Value::from(text),
            Kind::Enum(names) => Value::from(full_name(&names, &text)),
            _ => serde_json::from_str(&text).unwrap_or(Value::from(text)),
        };

        let single_field =
            if field.is_list() { json!({name.as_str(): [&value]}) } else { json!({name.as_str(): &value}) };
        let invalid = |e| Status::invalid_argument(format!("parameter '{name}': {e}; see /v1/openapi.json"));
        DynamicMessage::deserialize(input.clone(), single_field).map_err(invalid)?;
        if field.is_list() {
            match fields.entry(name).or_insert_with(|| json!([])) {
                Value::Array(list) => list.push(value),
                other => *other = json!([value]),
            }
        } else {
            fields.insert(name, value);
        }
    }

    if input.get_field_by_name("key").is_some() && !fields.contains_key("key") {
        // Use the `Idempotency-Key` header. A caller that sends no key does not intend to retry, so a random key is
        // enough.
        let key = idempotency_key.unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));
        fields.insert("key".into(), key.into());
    }

    let invalid =
        |e| Status::invalid_argument(format!("the request is not a valid {}: {e}; see /v1/openapi.json", input.name()));
    let message = DynamicMessage::deserialize(input.clone(), Value::Object(fields)).map_err(invalid)?;
    Ok(message.encode_to_vec().into())
}

/// Resolves an enum value to its full protobuf name. Also accepts the name's suffix in lower case, such as "completed"
/// for `JOB_STATE_COMPLETED`.
fn full_name(names: &prost_reflect::EnumDescriptor, text: &str) -> String {
    let suffix = format!("_{}", text.to_uppercase());
    let found = names.values().find(|value| value.name() == text || value.name().ends_with(&suffix));
    found.map_or_else(|| text.to_string(), |value| value.name().to_string())
}

/// Parses the names and values of a query.
fn parse_query(query: &str) -> Result<Vec<(String, String)>, Status> {
    let uri =
        format!("/?{query}").parse().map_err(|_| Status::invalid_argument("the query of the URL is malformed"))?;
    let pairs = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(&uri);
    pairs.map(|pairs| pairs.0).map_err(|e| Status::invalid_argument(e.to_string()))
}

async fn read_json_body(headers: &HeaderMap, body: Body) -> Result<Map<String, Value>, Status> {
    let kind = headers.get(CONTENT_TYPE).map(|kind| kind.as_bytes().to_ascii_lowercase()).unwrap_or_default();
    let media_type = kind.split(|b| *b == b';').next().map(<[u8]>::trim_ascii);
    if media_type != Some(b"application/json") {
        let message = "the body must be JSON, with the header 'Content-Type: application/json'";
        return Err(Status::invalid_argument(message));
    }

    let too_large =
        |_| Status::resource_exhausted(format!("the body is larger than {MAX_BODY_BYTES} bytes, or incomplete"));
    let within = bounds().body;
    let late = |_| Status::cancelled(format!("the body did not arrive within {within:?}; send it without pauses"));
    let read = timeout(within, to_bytes(body, MAX_BODY_BYTES)).await.map_err(late)?;
    let bytes = read.map_err(too_large)?;
    if bytes.trim_ascii().is_empty() {
        return Ok(Map::new());
    }
    serde_json::from_slice(&bytes).map_err(|e| Status::invalid_argument(format!("the body is not a JSON object: {e}")))
}

/// Converts an encoded response to JSON.
fn decode_to_json(call: &MethodDescriptor, bytes: Bytes) -> Result<Value, Status> {
    let broken = |e: &dyn std::fmt::Display| Status::internal(format!("the answer cannot be decoded: {e}"));
    let message = DynamicMessage::decode(call.output(), bytes).map_err(|e| broken(&e))?;
    // Include fields that have their default value. In many languages, a field is easier to read if it is always
    // present.
    let options =
        SerializeOptions::new().stringify_64_bit_integers(false).use_proto_field_name(true).skip_default_fields(false);
    message.serialize_with_options(serde_json::value::Serializer, &options).map_err(|e| broken(&e))
}

/// Extracts the file content from an encoded chunk. Fails if the chunks of this response do not form one file.
fn content(chunk: Bytes) -> Result<Bytes, Status> {
    let broken = |e| Status::internal(format!("the answer cannot be decoded: {e}"));
    let chunk = api::Chunk::decode(chunk).map_err(broken)?;
    if chunk.part.is_some_and(|part| part.concatenation() == Concatenation::Invalid) {
        let message = "the parts of this result do not form one file; get each with ?part=N, counted from 0";
        return Err(Status::failed_precondition(message));
    }
    Ok(chunk.content)
}

/// One message of a stream as a line of JSON, or the error that ended the stream.
fn line(call: &MethodDescriptor, part: Result<Bytes, Status>) -> Result<Bytes, Infallible> {
    let message = part.and_then(|part| decode_to_json(call, part)).unwrap_or_else(|status| error(&status));
    let mut line = BytesMut::from(message.to_string().as_bytes());
    line.put_u8(b'\n');
    Ok(line.freeze())
}

/// One message of a stream as a server-sent event, or the error that ended the stream.
fn event(call: &MethodDescriptor, part: Result<Bytes, Status>) -> Result<Bytes, Infallible> {
    let (name, message) = match part.and_then(|part| decode_to_json(call, part)) {
        Ok(message) => ("message", message),
        Err(status) => ("error", error(&status)),
    };
    Ok(format!("event: {name}\ndata: {message}\n\n").into())
}

pub(crate) fn json_of(value: &Value) -> Response {
    ([(CONTENT_TYPE, "application/json")], format!("{value}\n")).into_response()
}

/// An error as JSON: its code, a machine-readable reason, a message for people, and the next step.
fn error(status: &Status) -> Value {
    let reason = status.get_details_error_info().map(|info| info.reason).unwrap_or_default();
    let (message, next_step) = message_and_next_step(status);
    let code = format!("{:?}", status.code());
    json!({"error": {"code": code, "reason": reason, "message": message.as_str(), "next_step": next_step.as_str()}})
}

/// The HTTP status for a gRPC code, as google/rpc/code.proto maps them.
pub(crate) fn code(status: &Status) -> StatusCode {
    match status.code() {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// An error as an HTTP response. It has the status as an extension, for pages that word it.
pub(crate) fn refusal(status: &Status) -> Response {
    let code = code(status);
    let mut response = (code, json_of(&error(status))).into_response();
    response.extensions_mut().insert(status.clone());
    if code == StatusCode::UNAUTHORIZED {
        // RFC 6750, section 3, requires this header.
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_localhost_and_ip_addresses_are_trusted_hosts() {
        let is_accepted = |uri: &str, host: &'static str| {
            let mut request = Request::builder().uri(uri).body(Body::empty()).unwrap();
            request.headers_mut().insert(HOST, HeaderValue::from_static(host));
            has_trusted_host(&request)
        };
        for here in ["127.0.0.1:7070", "localhost:7070", "[::1]:7070", "LOCALHOST", "10.0.0.1:1"] {
            assert!(is_accepted("/v1/jobs", here), "{here}");
        }
        for elsewhere in ["evil.example:7070", "localhost.evil.example", "", "127.0.0.1.evil.example:1"] {
            assert!(!is_accepted("/v1/jobs", elsewhere), "{elsewhere}");
        }
        assert!(!is_accepted("http://evil.example/v1/jobs", "127.0.0.1"));
    }

    #[test]
    fn pages_of_other_origins_are_rejected_over_http_1_and_2() {
        let is_accepted = |uri: &str, host: &'static str, origin: &'static str| {
            let mut request = Request::builder().uri(uri).body(Body::empty()).unwrap();
            for (name, value) in [(HOST, host), (ORIGIN, origin)].into_iter().filter(|(_, value)| !value.is_empty()) {
                request.headers_mut().insert(name, HeaderValue::from_static(value));
            }
            check_origin(&request).is_ok()
        };
        assert!(is_accepted("/v1/jobs", "m:7070", ""));
        assert!(is_accepted("/v1/jobs", "m:7070", "http://m:7070"));
        assert!(is_accepted("https://m:7070/v1/jobs", "", "https://m:7070"));
        assert!(!is_accepted("/v1/jobs", "m:7070", "http://m:7071"));
        assert!(!is_accepted("/v1/jobs", "m:7070", "null"));
        assert!(!is_accepted("https://m:7070/v1/jobs", "", "https://evil.example"));
        assert!(!is_accepted("/v1/jobs", "", "http://"));
    }
}
