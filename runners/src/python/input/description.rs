//! The content of the frame that starts a task. `Description` in `_task/task.py` reads it, and explains its fields.

use gristmill_engine::app::Format;
use gristmill_engine::runner::{Attempt, BATCHES, Stage};
use gristmill_engine::steps::Pass;
use serde::Serialize;

use crate::python::plan::{Read, Takes};

/// The job's settings for a task. Most are sent to the interpreter in the task's first frame.
#[derive(Clone, Copy)]
pub(crate) struct Settings<'s> {
    pub(crate) pass: Option<&'s Pass>,
    /// Whether the task reads the pairs of a dataset, and not records of the user's files.
    pub(crate) reads_pairs: bool,
    /// Whether the job's output consists of rows (`rows`), or of the pairs of a dataset (`pairs`).
    pub(crate) rows: bool,
    pub(crate) pairs: bool,
    /// Path of the Dataset's plan; set for resident interpreters, which may still hold an earlier plan.
    pub(crate) plan: Option<&'s str>,
    /// Maximum records that the task needs, with `--limit` or `take`.
    pub(crate) room: Option<u64>,
    /// Whether all `room` records are needed, regardless of what other tasks produce.
    pub(crate) is_exact: bool,
    /// Whether the task may offer pieces to helpers.
    pub(crate) shares: bool,
    /// Whether all functions with options run in actors.
    pub(crate) isolates: bool,
    /// Whether the task's interpreter may build and keep the instances of classes.
    pub(crate) builds_instances: bool,
    /// Whether the task streams its output to the calling program.
    pub(crate) delivers: bool,
    /// How a Dataset reads the task's input. `takes` is the input format of its first function.
    pub(crate) read: Option<&'s Read>,
    pub(crate) takes: Takes,
    /// If set, a record that cannot be parsed fails the job. Only functions may then skip bad records.
    pub(crate) is_strict: bool,
}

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
    builds_instances: bool,
    holds_batches: bool,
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
            parsed: if settings.reads_pairs { "" } else { parsed_format_name(attempt.format) },
            is_raw: settings.read.is_some_and(|read| read.is_raw),
            reads_file: attempt.stage == Stage::Map && !settings.reads_pairs,
            rows: settings.rows,
            pairs: settings.pairs,
            skip: attempt.skip_bad_records,
            room: settings.room,
            is_exact: settings.is_exact,
            shares: settings.shares,
            isolates: settings.isolates,
            builds_instances: settings.builds_instances,
            holds_batches: settings.takes.holds_batches(),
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
