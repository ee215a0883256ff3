//! The Download of a job's result or of a table. It is one file if the parts form one, and otherwise a tar archive.

use std::io;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::part_header::Concatenation;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Status, Streaming};

use super::as_file;
use super::session::Visit;
use crate::dates::now_ms;

/// A tar archive consists of blocks of this many bytes, and ends with two empty ones.
const BLOCK: usize = 512;

/// Sends the whole result of a job, or one part of it.
pub(super) async fn result(visit: &Visit, job: &str, part: Option<u32>) -> Result<Response, Status> {
    let request = visit.call.request(api::ResultRequest { job: job.into(), part });
    let chunks = visit.jobs().result(request).await?.into_inner();
    match part {
        Some(part) => send(chunks, format!("{job}-{part}"), Shape::OneFile).await,
        None => send(chunks, format!("{job}-result"), Shape::Any).await,
    }
}

/// Sends the parts that the output in `folder` lists.
pub(super) async fn output(visit: &Visit, folder: &str) -> Result<Response, Status> {
    let request = visit.call.request(api::GetDataRequest { name: folder.into(), ..Default::default() });
    let chunks = visit.data().get(request).await?.into_inner();
    let stem = folder.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    send(chunks, stem.into(), Shape::Any).await
}

#[derive(PartialEq, Eq)]
enum Shape {
    OneFile,
    /// One file, or an archive.
    Any,
}

/// `stem` is the name of the download without its extension.
async fn send(mut rest: Streaming<api::Chunk>, stem: String, shape: Shape) -> Result<Response, Status> {
    let first = rest.message().await?.unwrap_or_default();
    let header = first.part.clone().unwrap_or_default();
    let chunks = tokio_stream::once(Ok(first)).chain(rest);

    let parts_form_no_file = matches!(header.concatenation(), Concatenation::Inexact | Concatenation::Invalid);
    if shape == Shape::Any && parts_form_no_file {
        let name = format!("{stem}.tar");
        return Ok(attachment(archive(stem, chunks), &name));
    }

    let body = Body::from_stream(chunks.map(|chunk| chunk.map(|chunk| chunk.content)));
    Ok(attachment(body, &format!("{stem}{}", extensions(&header.name))))
}

fn attachment(body: Body, name: &str) -> Response {
    as_file(([(CONTENT_TYPE, "application/octet-stream")], body).into_response(), name)
}

/// The ending of a part's name, such as ".csv.gz".
fn extensions(path: &str) -> &str {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.find('.').map_or("", |dot| &name[dot..])
}

/// Streams a tar archive that has the parts below `folder`.
fn archive(folder: String, chunks: impl Stream<Item = Result<api::Chunk, Status>> + Send + 'static) -> Body {
    let mut part_bytes = 0;
    let mut sent_bytes = 0;
    let entries = chunks.map(move |chunk| -> Result<Bytes, Status> {
        let chunk = chunk?;
        let mut blocks = Vec::new();
        if let Some(part) = &chunk.part {
            blocks = entry_header(&format!("{folder}/{}", part.name), part.bytes)?;
            part_bytes = part.bytes;
            sent_bytes = 0;
        }

        blocks.extend_from_slice(&chunk.content);
        sent_bytes += chunk.content.len() as u64;
        if sent_bytes == part_bytes {
            let padding = part_bytes.next_multiple_of(BLOCK as u64) - part_bytes;
            blocks.resize(blocks.len() + padding as usize, 0);
        }
        Ok(blocks.into())
    });

    let end = Bytes::from_static(&[0; 2 * BLOCK]);
    Body::from_stream(entries.chain(tokio_stream::once(Ok(end))))
}

/// The blocks that precede a file's content. A long path takes several.
fn entry_header(path: &str, bytes: u64) -> io::Result<Vec<u8>> {
    let mut header = tar::Header::new_gnu();
    header.set_size(bytes);
    header.set_mode(0o644);
    header.set_mtime(now_ms() / 1000);

    // The builder takes the size from the header, and does not compare it with the data.
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_data(&mut header, path, io::empty())?;
    Ok(std::mem::take(builder.get_mut()))
}
