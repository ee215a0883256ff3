//! The Data pages: fetches the folders and files of the store, and handles their forms.

use axum::body::Body;
use axum::http::Method;
use axum::response::Response;
use gristmill_cluster::store::FOLDER_MARKER;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::put_request::Part;
use serde::Deserialize;
use tonic::{Code, Status};

use super::session::Visit;
use super::{as_file, document, download, forwarded, redirect, table};
use crate::api::http;
use crate::ui::{Page, data, encoded};

/// Maximum files and folders on one page.
const PAGE_SIZE: u32 = 500;
/// Maximum bytes shown of a file.
const MAX_PREVIEW_BYTES: u64 = 64 << 10;

/// The fields of an address or a form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Fields {
    /// Name of a folder.
    below: String,
    name: String,
    /// The token of a further page of a folder.
    after: String,
}

pub(super) async fn get(visit: &Visit, parts: &[&str], fields: Fields) -> Result<Response, Status> {
    let Fields { below, name, after } = fields;
    match parts {
        [] => folder(visit, &folder_name(&below), after).await,
        ["view"] => file(visit, &name).await,
        ["file"] => {
            let response = forwarded(visit, Method::GET, &file_route(&name, ""), Body::empty()).await?;
            Ok(as_file(response, &name))
        }
        ["output"] => download::output(visit, &folder_name(&below)).await,
        ["exists"] => Ok(http::json_of(&exists(visit, &name).await?.into())),
        _ => Err(Status::not_found("there is no page at this address")),
    }
}

pub(super) async fn post(visit: &Visit, parts: &[&str], fields: Fields) -> Result<Response, Status> {
    match parts {
        ["remove"] => remove(visit, fields.name).await,
        ["folder"] => create_folder(visit, &folder_name(&fields.below), &fields.name).await,
        _ => Err(Status::not_found("there is no form at this address")),
    }
}

/// The name of a folder as pages use it: with one slash at its end, or empty for the root.
pub(super) fn folder_name(text: &str) -> String {
    match text.trim_end_matches('/') {
        "" => String::new(),
        name => format!("{name}/"),
    }
}

/// The URL of a file in the store, in the JSON API.
pub(super) fn file_route(name: &str, query: &str) -> String {
    let path = name.split('/').map(encoded).collect::<Vec<_>>().join("/");
    format!("/v1/data/{path}{query}")
}

async fn folder(visit: &Visit, folder: &str, page_token: String) -> Result<Response, Status> {
    let is_first_page = page_token.is_empty();
    let request = api::ListDataRequest { pattern: folder.into(), page_size: PAGE_SIZE, page_token, one_level: true };
    let page = visit.data().list(visit.call.request(request)).await?.into_inner();

    let mut table = None;
    if !page.output.is_empty() {
        table = table::manifest(visit, &page.output).await;
    }

    let listing = data::Listing { folder, page: &page, is_first_page, table: table.as_ref() };
    let mut sections = data::sections(&listing, &visit.visitor);
    if let Some(table) = &table
        && page.output == folder
        && is_first_page
    {
        let glimpse = table::glimpse(visit, folder, table).await;
        sections.insert(1, ("table", crate::ui::table::overview(&table.state(), &glimpse)));
    }
    Ok(document(&Page::fixed("Data", "/ui/data", sections), &visit.visitor))
}

async fn file(visit: &Visit, name: &str) -> Result<Response, Status> {
    // Request one byte more than is shown, to learn whether the file is longer.
    let mut bytes = table::read(visit, name, 0, MAX_PREVIEW_BYTES + 1).await?;
    let is_complete = bytes.len() as u64 <= MAX_PREVIEW_BYTES;
    bytes.truncate(MAX_PREVIEW_BYTES as usize);
    let sections = data::view(name, &String::from_utf8_lossy(&bytes), is_complete);
    Ok(document(&Page::fixed(name, "/ui/data", sections), &visit.visitor))
}

async fn exists(visit: &Visit, name: &str) -> Result<bool, Status> {
    let past_the_end = u64::MAX;
    match table::read(visit, name, past_the_end, 1).await {
        Ok(_) => Ok(true),
        // The upload itself says what is wrong with a name.
        Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument | Code::FailedPrecondition) => {
            Ok(false)
        }
        Err(status) => Err(status),
    }
}

async fn remove(visit: &Visit, name: String) -> Result<Response, Status> {
    let parent = data::address(data::parent(&name));
    let recursive = name.ends_with('/');
    let request = api::RemoveDataRequest { name, recursive };
    visit.data().remove(visit.call.request(request)).await?;
    Ok(redirect(&parent))
}

async fn create_folder(visit: &Visit, parent: &str, name: &str) -> Result<Response, Status> {
    let name = folder_name(name.trim());
    if name.is_empty() {
        return Err(Status::invalid_argument("the new folder needs a name"));
    }

    let folder = format!("{parent}{name}");
    let begin = api::PutBegin { name: format!("{folder}{FOLDER_MARKER}"), overwrite: false };
    let messages =
        [Part::Begin(begin), Part::End(api::PutEnd::default())].map(|part| api::PutRequest { part: Some(part) });
    match visit.data().put(visit.call.request(tokio_stream::iter(messages))).await {
        Err(status) if status.code() != Code::AlreadyExists => Err(status),
        _ => Ok(redirect(&data::address(&folder))),
    }
}
