//! Handles the form for new jobs.

use std::path::Path;

use axum::http::{Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use gristmill_cluster::control::commit::hex;
use gristmill_engine::runner::normalise_flags;
use gristmill_proto::v1 as api;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tonic::{Code, Status};

use super::session::Visit;
use super::{document, forwarded, redirect};
use crate::ui::submit::{Form, sections};
use crate::ui::{Page, encoded};

/// Maximum size in bytes of an app file that is uploaded through a page.
pub(super) const FILE_BYTES: usize = 64 << 20;

/// A file of an app that is stored in the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredFile {
    path: String,
    /// SHA-256, hexadecimal.
    digest: String,
    bytes: u64,
}

/// A random idempotency key for a new submission.
pub(super) fn key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Shows the form for new jobs. `error` comes from the previous submission of the form, if any.
pub(super) async fn form(visit: &Visit, form: &Form, error: Option<&Status>) -> Result<Response, Status> {
    let request = visit.call.request(api::AppsRequest {});
    let apps = visit.cluster().apps(request).await?.into_inner().apps;
    let listed = api::ListAppsRequest { newest: true, ..Default::default() };
    let pushed = match visit.apps().list(visit.call.request(listed)).await {
        Ok(pushed) => pushed.into_inner().apps,
        // A user who may not list pushed apps can still run the workers' built-in apps.
        Err(status) if status.code() == Code::PermissionDenied => Vec::new(),
        Err(status) => return Err(status),
    };

    let mut filled = form.clone();
    // Replace an invalid key from the browser, because the key becomes part of folder names.
    let is_key_valid = filled.key.len() == 32 && filled.key.bytes().all(|b| b.is_ascii_hexdigit());
    if !is_key_valid {
        filled.key = key();
    }
    if filled.app.is_empty() {
        filled.app = "wordcount".into();
    }

    if filled.output.is_empty() {
        // Suggest an unused name, in a folder that the user can write to.
        filled.output = format!("{}out/{}", visit.visitor.prefix, &filled.key[..8]);
    }

    let sections = sections(&filled, &apps, &pushed, &visit.visitor, error.map(Status::message));
    let mut response = document(&Page::fixed("Submit", "/ui/submit", sections), &visit.visitor);
    *response.status_mut() = error.map_or(StatusCode::OK, super::http::code);
    Ok(response)
}

/// Submits a job, or shows the form again with the error.
pub(super) async fn submitted(visit: &Visit, filled: Form) -> Result<Response, Status> {
    match submit(visit, &filled).await {
        Ok(job) => Ok(redirect(&format!("/ui/jobs/{job}"))),
        Err(status) if status.code() == Code::Unauthenticated => Err(status),
        Err(status) => form(visit, &filled, Some(&status)).await,
    }
}

async fn submit(visit: &Visit, form: &Form) -> Result<String, Status> {
    let app = app(visit, form).await?;
    let reducers = match form.reducers.trim() {
        "" => 0,
        text => text.parse().map_err(|_| invalid("the number of parts is not a number"))?,
    };

    let compress = match form.compress.as_str() {
        "gzip" => api::Compression::Gzip,
        "zstd" => api::Compression::Zstd,
        _ => api::Compression::Unspecified,
    };

    let spec = api::JobSpec {
        app: Some(app),
        inputs: form.inputs.lines().map(str::trim).filter(|line| !line.is_empty()).map(String::from).collect(),
        output: form.output.trim().trim_end_matches('/').into(),
        reducers,
        compress: compress.into(),
        overwrite: form.overwrite.is_some(),
        ..Default::default()
    };

    let request = api::SubmitRequest { key: form.key.clone(), spec: Some(spec) };
    let response = visit.jobs().submit(visit.call.request(request)).await?;
    Ok(response.into_inner().job)
}

fn invalid(message: &str) -> Status {
    Status::invalid_argument(message)
}

async fn app(visit: &Visit, form: &Form) -> Result<api::App, Status> {
    let flags = shlex::split(&form.flags).ok_or_else(|| invalid("a quote in the flags is not closed"))?;
    if let Some((name, version)) = form.app.split_once('@') {
        let request = api::ListAppsRequest {
            name: name.into(),
            version: version.parse().map_err(|_| invalid("the version of the app is not a number"))?,
            ..Default::default()
        };

        let request = visit.call.request(request);
        let found = visit.apps().list(request).await?.into_inner().apps;
        let app = found.into_iter().next().and_then(|pushed| pushed.app);
        let app = app.ok_or_else(|| invalid("this app does not exist"))?;

        // Order the arguments: the pushed app's own flags, then the flags from the form, then `--` and the app's
        // positional values.
        let mut arguments = app.arguments.clone();
        let end_of_flags = arguments.iter().position(|word| word == "--").unwrap_or(arguments.len());
        let values = arguments.split_off(end_of_flags);
        arguments.extend(flags.iter().cloned());
        arguments.extend(values);
        return Ok(api::App { arguments, pushed: form.app.clone(), flags, ..app });
    }

    let files: Vec<StoredFile> = match form.files.as_str() {
        "" => Vec::new(),
        files => serde_json::from_str(files)
            .map_err(|_| invalid("the list of the app's files is invalid; choose them again"))?,
    };

    let names: Vec<&str> = files.iter().map(|file| file.path.as_str()).collect();
    let arguments = with_files(&form.app, flags, &names);
    let mut app_files = Vec::new();
    for file in files {
        let Some(digest) = parse_digest(&file.digest) else {
            return Err(invalid("the digest of an app's file is invalid; choose the files again"));
        };
        app_files.push(api::AppFile { path: file.path, digest: digest.into(), bytes: file.bytes });
    }
    Ok(api::App { name: form.app.clone(), arguments, files: app_files, ..Default::default() })
}

/// Adds an app's uploaded files to its flags. For Python and WebAssembly, the first file is the app itself, and is
/// appended unless a flag already names it. Other Python files, and all Streaming files, are shipped with `--file`.
fn with_files(app: &str, flags: Vec<String>, files: &[&str]) -> Vec<String> {
    let is_in_flags = |file: &str| flags.iter().any(|flag| flag.split([' ', '=']).any(|word| word == file));
    let is_wasm = |file: &str| Path::new(file).extension().is_some_and(|extension| extension == "wasm");
    let file_flag = |file: &&str| format!("--file={file}");
    match (app, files.split_first()) {
        ("streaming", Some(_)) => {
            let flags = flags.into_iter().map(Into::into).collect();
            let flags = normalise_flags::flags(flags).into_iter();
            let mut arguments: Vec<String> = files.iter().map(file_flag).collect();
            arguments.extend(flags.map(|flag| flag.to_string_lossy().into_owned()));
            arguments
        }
        ("python", Some((first, rest))) => {
            let mut arguments: Vec<String> = rest.iter().map(file_flag).collect();
            arguments.extend_from_slice(&flags);
            if !is_in_flags(first) {
                arguments.push(first.to_string());
            }
            arguments
        }
        (_, Some((first, _))) if is_wasm(first) && !is_in_flags(first) => [flags, vec![first.to_string()]].concat(),
        _ => flags,
    }
}

fn parse_digest(hex: &str) -> Option<Vec<u8>> {
    if hex.len() != 64 {
        return None;
    }

    let byte_at = |index: usize| u8::from_str_radix(hex.get(index..index + 2)?, 16).ok();
    (0..64).step_by(2).map(byte_at).collect()
}

/// Stores a file of an app in the cluster.
pub(super) async fn store_app_file(visit: &Visit, path: String, content: Bytes) -> Result<StoredFile, Status> {
    let digest = hex(&Sha256::digest(&content));
    let bytes = content.len() as u64;
    let address = format!("/v1/app-files/{}", encoded(&digest));
    let answer = forwarded(visit, Method::PUT, &address, content.into()).await?;
    match answer.status() {
        StatusCode::OK => Ok(StoredFile { path, digest, bytes }),
        StatusCode::FORBIDDEN => Err(Status::permission_denied("you may not upload apps")),
        status => Err(Status::unavailable(format!("storing {path} failed: {status}; try again"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn app_files_are_added_to_the_flags() {
        for (app, flags, files, want) in [
            ("python", &[][..], &["job.py"][..], &["job.py"][..]),
            ("python", &["--reducer=x"], &["job.py", "words.txt"], &["--file=words.txt", "--reducer=x", "job.py"]),
            ("python", &["job.py"], &["job.py"], &["job.py"]),
            ("wasm", &["--fuel=1"], &["app.wasm"], &["--fuel=1", "app.wasm"]),
            ("wordcount", &["--top=3"], &[], &["--top=3"]),
            ("streaming", &["-mapper", "map.sh"], &["map.sh"], &["--file=map.sh", "--mapper", "map.sh"]),
        ] {
            let flags = flags.iter().map(ToString::to_string).collect();
            assert_eq!(with_files(app, flags, files), want, "{app} {files:?}");
        }
    }

    #[test]
    fn digests_are_parsed() {
        assert_eq!(parse_digest(&"0f".repeat(32)), Some(vec![15; 32]));
        for wrong in ["", "0f", &"0g".repeat(32), &"\u{e9}".repeat(32)] {
            assert_eq!(parse_digest(wrong), None, "{wrong}");
        }
    }
}
