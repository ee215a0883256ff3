//! Stores the uploaded files of an app, and reads the list of them that comes back with the form.

use axum::http::Method;
use axum::response::Response;
use bytes::Bytes;
use gristmill_proto::v1 as api;
use hex::FromHex as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tonic::Status;

use super::mistake::Mistake;
use crate::api::http;
use crate::ui::encoded;
use crate::ui::submit::Field;
use crate::web::forwarded;
use crate::web::session::Visit;

/// Maximum size in bytes of an app file that is uploaded through a page.
pub(in crate::web) const FILE_BYTES: usize = 64 << 20;

/// A file of an app that is stored in the cluster.
#[derive(Debug, Serialize, Deserialize)]
struct StoredFile {
    path: String,
    /// SHA-256, hexadecimal.
    digest: String,
    bytes: u64,
}

/// Stores a file of an app in the cluster. Answers with its [`StoredFile`], or with the API's error.
pub(in crate::web) async fn store_app_file(visit: &Visit, path: String, content: Bytes) -> Result<Response, Status> {
    let digest = hex::encode(Sha256::digest(&content));
    let bytes = content.len() as u64;
    let address = format!("/v1/app-files/{}", encoded(&digest));
    let answer = forwarded(visit, Method::PUT, &address, content.into()).await?;
    if !answer.status().is_success() {
        return Ok(answer);
    }
    Ok(http::json_of(&json!(StoredFile { path, digest, bytes })))
}

/// Parses the list that the page's script sends for a file field. Without the script, there is no list.
pub(super) fn parse_list<T: DeserializeOwned>(field: Field, json: &str) -> Result<Vec<T>, Mistake> {
    if json.is_empty() {
        return Ok(Vec::new());
    }
    serde_json::from_str(json).map_err(|_| Mistake::DamagedList(field))
}

/// Parses the list of an app's files. They share one folder, so their names must differ.
pub(super) fn parse_app_files(json: &str) -> Result<Vec<api::AppFile>, Mistake> {
    let mut files: Vec<api::AppFile> = Vec::new();
    for StoredFile { path, digest, bytes } in parse_list::<StoredFile>(Field::Files, json)? {
        if files.iter().any(|file| file.path == path) {
            return Err(Mistake::SameName(path));
        }
        let digest = <[u8; 32]>::from_hex(&digest).map_err(|_| Mistake::DamagedList(Field::Files))?;
        files.push(api::AppFile { path, digest: digest.to_vec().into(), bytes });
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_with_a_wrong_digest_is_refused() {
        let parse = |digest: &str| parse_app_files(&json!([{"path": "a", "digest": digest, "bytes": 1}]).to_string());
        assert!(parse(&"0f".repeat(32)).is_ok_and(|files| files[0].digest[..] == [15; 32]));
        for wrong in ["", "0f", &"0g".repeat(32), &"\u{e9}".repeat(32)] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
