//! What the records of a job's result amount to for its user.
//!
//! A Dataset stores whatever suits its action: a batch of many rows is one record, and so is each task's share of a
//! count or a sum. The number of such records is never shown.

use gristmill_cluster::node::SESSIONS;
use gristmill_engine::sizes::{Size, counted};
use gristmill_engine::stats::counters::COUNTED_RECORDS;
use gristmill_proto::v1 as api;

use super::names::Caption;

/// Whether this name lies in the folder where a Python program keeps its lists, caches and results.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.starts_with(SESSIONS) || name.contains(&format!("/{SESSIONS}"))
}

/// The caption of a job that belongs to a Dataset, or may do so: the plan that tells is withheld from some visitors.
fn caption(job: &api::JobStatus) -> Option<Caption> {
    let app = job.spec.as_ref()?.app.as_ref()?;
    if app.name == "python" && !job.withheld.is_empty() { Some(Caption::default()) } else { Caption::of(job) }
}

/// The number of the user's records that a job has written, returned or counted. `None` if that is not known.
pub fn result_records(job: &api::JobStatus) -> Option<u64> {
    let Some(caption) = caption(job) else { return Some(job.output_records) };
    if let Some(count) = job.counters.get(COUNTED_RECORDS) {
        return Some(*count);
    }

    let output = job.spec.as_ref().map_or("", |spec| &spec.output);
    let writes_files = !output.is_empty() && !is_temporary(output);
    if writes_files {
        return Some(job.output_records);
    }
    caption.max_records.map(|max_records| job.output_records.min(max_records))
}

/// The size of a job's result, such as "3 records, 102 bytes".
pub(crate) fn result_text(job: &api::JobStatus) -> String {
    let size = Size(job.output_bytes);
    match result_records(job) {
        Some(count) if job.counters.contains_key(COUNTED_RECORDS) => format!("{} counted", counted(count, "record")),
        Some(records) => format!("{}, {size}", counted(records, "record")),
        None => size.to_string(),
    }
}

/// The progress or result of each step, such as "3 records, 102 bytes after 19 rounds". Empty before its first
/// round has ended.
pub fn step_results(job: &api::JobStatus) -> Vec<String> {
    let is_dataset = caption(job).is_some();
    let mut texts = Vec::new();
    for (index, step) in job.steps.iter().enumerate() {
        let result = if !is_dataset {
            format!("{}, {}", counted(step.records, "record"), Size(step.bytes))
        } else if index + 1 == job.steps.len() {
            result_text(job)
        } else {
            Size(step.bytes).to_string()
        };

        texts.push(match (step.done, step.rounds) {
            (false, 0) => String::new(),
            (false, rounds) => format!("{} so far", counted(rounds, "round")),
            (true, ..2) => result,
            (true, rounds) => format!("{result} after {}", counted(rounds, "round")),
        });
    }
    texts
}
