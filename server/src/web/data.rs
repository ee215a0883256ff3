//! Fetches the folders and files of the store, and removes them.

use axum::response::Response;
use gristmill_proto::v1 as api;
use serde::Deserialize;
use tonic::Status;

use super::session::Visit;
use super::{document, redirect};
use crate::ui::{Page, data, encoded};

/// Maximum files listed for a folder.
const MAX_FILES: u32 = 10_000;
/// Maximum bytes shown of a file.
const MAX_PREVIEW_BYTES: u64 = 64 << 10;

/// The URL of a file in the store, in the JSON API.
pub(super) fn file_route(name: &str, query: &str) -> String {
    let path = name.split('/').map(encoded).collect::<Vec<_>>().join("/");
    format!("/v1/data/{path}{query}")
}

/// A glob pattern for everything below a folder.
pub(super) fn all_below(folder: &str) -> String {
    let pattern = escaped(folder);
    if pattern == folder { pattern } else { pattern + "**" }
}

/// A name with its special characters escaped, as a glob pattern.
pub(super) fn escaped(name: &str) -> String {
    let escape = |c: char| if "*?[{".contains(c) { format!("[{c}]") } else { c.into() };
    name.chars().map(escape).collect()
}

pub(super) async fn folder(visit: &Visit, below: &str) -> Result<Response, Status> {
    let mut files = Vec::new();
    let mut page_token = String::new();
    loop {
        let request =
            api::ListDataRequest { pattern: all_below(below), page_size: MAX_FILES, page_token, one_level: false };
        let request = visit.call.request(request);
        let page = visit.data().list(request).await?.into_inner();
        files.extend(page.files);
        page_token = page.next_page_token;
        if page_token.is_empty() || files.len() >= MAX_FILES as usize {
            break;
        }
    }

    let has_more = !page_token.is_empty();
    let mut sections = data::sections(below, &files, has_more, &visit.visitor);
    if let Some(overview) = super::table::overview(visit, below).await {
        sections.insert(1, ("table", crate::ui::table::overview(&overview)));
    }
    Ok(document(&Page::fixed("Data", "/ui/data", sections), &visit.visitor))
}

pub(super) async fn file(visit: &Visit, name: &str) -> Result<Response, Status> {
    // Request one byte more than is shown, to learn whether the file is longer.
    let mut bytes = super::table::read(visit, name, 0, MAX_PREVIEW_BYTES + 1).await?;
    let is_complete = bytes.len() as u64 <= MAX_PREVIEW_BYTES;
    bytes.truncate(MAX_PREVIEW_BYTES as usize);
    let sections = data::view(name, &String::from_utf8_lossy(&bytes), is_complete);
    Ok(document(&Page::fixed(name, "/ui/data", sections), &visit.visitor))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Removal {
    name: String,
}

pub(super) async fn remove(visit: &Visit, Removal { name }: Removal) -> Result<Response, Status> {
    let parent = data::address(data::parent(&name));
    let recursive = name.ends_with('/');
    let request = api::RemoveDataRequest { name, recursive };
    visit.data().remove(visit.call.request(request)).await?;
    Ok(redirect(&parent))
}
