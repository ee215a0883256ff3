//! Explains why a job was refused if its input is a local path: jobs on a cluster can read only the cluster's store.

use std::path::Path;

use gristmill_engine::error::Message;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_client::AccessClient;
use gristmill_server::net::grpc_status;

use crate::cli::client::{Client, WITHIN, answered};

/// Characters that make an input a glob.
const WILDCARDS: [char; 4] = ['*', '?', '[', '{'];

/// The part of an input before the first component with a wildcard, if it is a local path.
fn local_part(input: &str) -> Option<&Path> {
    let path = input.strip_prefix("file://").unwrap_or(input);
    let path = match path.find(WILDCARDS) {
        Some(wildcard) => {
            let folder_end = path[..wildcard].rfind('/').unwrap_or(0);
            Path::new(&path[..folder_end])
        }
        None => Path::new(path),
    };
    if path.is_absolute() || path.exists() { Some(path) } else { None }
}

/// If the error `why` is about an input that is a local path, returns a better message, which explains how to upload
/// that input.
pub(super) async fn explain(program: &str, channel: Client, inputs: &[String], why: &Message) -> Option<String> {
    let refused = why.place()?.path.as_ref()?;
    let input = inputs.iter().find(|input| *input == refused)?;
    let path = local_part(input)?;

    let mut access = AccessClient::new(channel);
    let me = answered(access.who_am_i(grpc_status::request(api::WhoAmIRequest {}, WITHIN))).await;
    let name = path.file_name().map_or("input".into(), |name| name.to_string_lossy());
    let stored = format!("{}{name}", me.map(|me| me.prefix).unwrap_or_default());
    let source = path.components().as_path().to_string_lossy();
    let put = shlex::try_join([program, "data", "put", &source, &stored]).ok()?;
    Some(format!(
        "{input} is a path on this machine, but jobs read the cluster's store; upload it with `{put}`, and use \
         {stored} as input"
    ))
}
