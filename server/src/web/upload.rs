//! Receives the files that pages upload, and words the errors of the API for these pages.

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse as _, Response};
use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use super::data::file_route;
use super::session::Visit;
use super::{forwarded, query, submit};
use crate::api::http;
use crate::net::grpc_status::message_and_next_step;
use crate::net::listener::bounds;
use crate::ui::advice;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Upload {
    name: String,
    overwrite: bool,
}

/// Handles uploaded files, either for the store or as part of an app.
pub(super) async fn put(visit: Visit, parts: &[&str], request: Request) -> Result<Response, Status> {
    let Upload { name, overwrite } = query(&request)?;
    let answer = match parts {
        ["data", "file"] => {
            let address = file_route(&name, if overwrite { "?overwrite=true" } else { "" });
            forwarded(&visit, Method::PUT, &address, request.into_body()).await?
        }
        ["app-files"] => {
            // Accept one file at a time, because the whole file is held in memory to compute its digest.
            let busy = |_| Status::unavailable("this master is stopping; try again");
            let _permit = visit.files().acquire().await.map_err(busy)?;
            let bytes = read_body(&name, request.into_body()).await?;
            submit::store_app_file(&visit, name, bytes).await?
        }
        _ => return Err(Status::not_found("this address accepts no files")),
    };

    if answer.status().is_success() {
        return Ok(answer);
    }
    Ok(word_error(&answer))
}

/// Rewrites an error of the API, whose advice is meant for the command line.
fn word_error(answer: &Response) -> Response {
    let Some(status) = answer.extensions().get::<Status>() else { return answer.status().into_response() };
    let (problem, next_step) = message_and_next_step(status);

    let message = match status.code() {
        // The page has asked about the files that existed when the upload began.
        Code::AlreadyExists => "a file or folder has this name".into(),
        _ => advice::line(&problem, &next_step),
    };
    (answer.status(), http::json_of(&json!({"error": {"message": message}}))).into_response()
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
