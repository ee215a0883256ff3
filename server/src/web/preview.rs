//! Fetches the first lines of a job's result.

use gristmill_engine::row::OutputFormat;
use gristmill_engine::steps::conversion_of;
use gristmill_proto::v1 as api;
use tonic::Code;

use super::session::Visit;
use crate::ui::job::Preview;

/// Maximum lines shown of a result.
const MAX_RESULT_LINES: usize = 10;
/// Maximum bytes shown of a result.
const MAX_RESULT_BYTES: usize = 16 << 10;
/// Maximum number of parts that are read for the preview of a result.
const PREVIEW_PARTS: u32 = 8;

/// The first lines of a result, or why the user cannot get it. `None` if the result is empty or is not text.
pub(super) async fn preview(visit: &Visit, job: &api::JobStatus) -> Option<Preview> {
    let spec = job.spec.as_ref()?;
    let final_format = job.steps.last().and_then(|last| conversion_of(&last.name));
    let is_parquet = final_format == Some(OutputFormat::Parquet);
    let is_text = !is_parquet && spec.compress() == api::Compression::Unspecified && spec.phase() != api::Phase::Map;
    let mut text = Vec::<u8>::new();

    for part in 0..PREVIEW_PARTS {
        let request = visit.call.request(api::ResultRequest { job: job.id.clone(), part: Some(part) });
        let answer = visit.jobs().result(request).await;
        let mut chunks = match answer {
            Ok(chunks) if is_text => chunks.into_inner(),
            // Report an error only if the job has records, because an empty output may have no parts.
            Err(status) if part == 0 && job.output_records > 0 => {
                return match status.code() {
                    Code::NotFound | Code::PermissionDenied => Some(Preview::Refused(status.message().into())),
                    _ => None,
                };
            }
            _ => break,
        };

        while text.len() < MAX_RESULT_BYTES {
            let Some(chunk) = chunks.message().await.ok()? else { break };
            let room = MAX_RESULT_BYTES - text.len();
            text.extend(chunk.content.iter().take(room));
        }

        let lines = text.iter().filter(|byte| **byte == b'\n').count();
        if text.len() == MAX_RESULT_BYTES || lines >= MAX_RESULT_LINES {
            break;
        }
    }

    // Stop at the end of a line, unless the first line is longer than the preview.
    if let Some(last_newline) = text.iter().rposition(|byte| *byte == b'\n') {
        text.truncate(last_newline + 1);
    }

    let text = String::from_utf8_lossy(&text);
    let shown: String = text.split_inclusive('\n').take(MAX_RESULT_LINES).collect();
    if shown.is_empty() { None } else { Some(Preview::Lines(shown)) }
}
