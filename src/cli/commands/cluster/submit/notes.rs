//! Reads the notes that a job's tasks left in their logs, such as a warning that an input is not UTF-8. `run` prints
//! the same notes.

use std::collections::BTreeSet;
use std::time::Duration;

use gristmill_cluster::node::NOTE;
use gristmill_proto::v1 as api;
use gristmill_proto::v1::jobs_client::JobsClient;

use crate::cli::client::{Client, block_on};
use crate::cli::output::Failure;

/// Maximum number of notes that are printed. There can be many, because each task's note may name a different input.
const MAX_PRINTED: usize = 10;
/// Time limit for reading the logs. Scripts can write gigabytes to them.
const WITHIN: Duration = Duration::from_secs(10);

/// The distinct notes of a finished job. Unreadable logs do not fail the command.
pub(super) fn read(program: &str, channel: Client, job: &str) -> Result<Vec<String>, Failure> {
    let mut notes = BTreeSet::new();
    let read = async {
        let request = api::LogsRequest { job: job.into(), ..Default::default() };
        let mut jobs = JobsClient::new(channel);
        let mut lines = jobs.logs(request).await.ok()?.into_inner();
        while let Some(logged) = lines.message().await.ok()? {
            if logged.kind() == api::log_line::Kind::Note
                && let Some(note) = logged.line.strip_prefix(NOTE)
            {
                notes.insert(note.to_string());
            }
            if notes.len() > MAX_PRINTED {
                return None;
            }
        }
        Some(())
    };

    let outcome = block_on(async { Ok(tokio::time::timeout(WITHIN, read).await) })?;
    let is_complete = matches!(outcome, Ok(Some(())));
    let mut notes: Vec<String> = notes.into_iter().take(MAX_PRINTED).collect();
    if !is_complete {
        notes.push(format!("the job's logs may have more notes; see {program} job logs {job}"));
    }
    Ok(notes)
}
