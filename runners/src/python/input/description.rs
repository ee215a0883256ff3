//! The content of the frame that starts a task. `Description` in `_task/task.py` reads it, and explains its fields.

use gristmill_engine::app::Format;
use gristmill_engine::runner::{Attempt, BATCHES, Stage};
use gristmill_engine::steps::Pass;
use serde::Serialize;

use super::feeder::Settings;

#[derive(Serialize)]
pub(super) struct Description<'d> {
    stage: String,
    number: u32,
    maps: u32,
    parts: u32,
    map_only: bool,
    /// Python reserves the word `pass`.
    #[serde(rename = "pass_")]
    pass: Option<&'d Pass>,
    plan: Option<&'d str>,
    name: &'d str,
    size: u64,
    parsed: &'static str,
    is_raw: bool,
    reads_file: bool,
    rows: bool,
    pairs: bool,
    skip: u64,
    room: Option<u64>,
    is_exact: bool,
    shares: bool,
    isolates: bool,
    opens_files: bool,
    delivers: bool,
    share: Option<(u32, u32)>,
}

impl<'d> Description<'d> {
    pub(super) fn new(attempt: &Attempt<'d>, settings: &Settings<'d>) -> Self {
        Self {
            stage: attempt.stage.to_string(),
            number: attempt.task,
            maps: attempt.maps,
            parts: attempt.reduces,
            map_only: attempt.reduces == 0,
            pass: settings.pass,
            plan: settings.plan,
            name: attempt.split.map_or("", |split| split.name),
            size: attempt.split.map_or(0, |split| split.len),
            parsed: parsed_format_name(attempt.format),
            is_raw: settings.read.is_some_and(|read| read.is_raw),
            reads_file: attempt.stage == Stage::Map && !settings.reads_pairs,
            rows: settings.rows,
            pairs: settings.pairs,
            skip: attempt.skip_bad_records,
            room: settings.room,
            is_exact: settings.is_exact,
            shares: settings.shares,
            isolates: settings.isolates,
            opens_files: settings.read.is_some_and(|read| read.opens_files),
            delivers: settings.delivers,
            share: attempt.observer.share(),
        }
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        // Only a map whose keys are not strings could fail, and there is none.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// The interpreter's name for a format that this program parses; empty for other formats.
pub(super) fn parsed_format_name(format: Format) -> &'static str {
    match format {
        Format::Csv(_) => "csv",
        Format::Json => "json",
        BATCHES => "parquet",
        _ => "",
    }
}
