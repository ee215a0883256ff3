//! A map task: maps ranges of the input into one scratch file, with a segment for each part. Bad records go into a
//! second file.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;

use super::input::TaskInput;
use super::plan::{Object, Range};
use super::segment_file::{SegmentEntry, SegmentFile};
use super::{Objects, TaskInfo, removing_on_failure};
use crate::app::Shuffle;
use crate::error::Error;
use crate::input::decode::ReadOptions;
use crate::mem::digest::{Digest, Digester};
use crate::options::{MAX_PARTS, Options};
use crate::output::side_files::SideFile;
use crate::pipeline::{AnyApp, Finished, MappingPolicy, Pipeline, Store, check};
use crate::report::Context;
use crate::row::Rows;
use crate::scratch::{self, Scratch};

/// The input of a map task.
#[derive(Clone, Copy)]
pub struct MapTask<'t> {
    /// The task and its job.
    pub which: TaskInfo<'t>,
    /// All inputs of the job.
    pub inputs: &'t [Object],
    /// The byte ranges that the task maps.
    pub ranges: &'t [Range],
    /// Number of parts; 0 if the mapped records are the job's output.
    pub parts: u32,
    /// For a sorting job, the first key of each part except the first, as the survey found them. Ignored for other
    /// jobs.
    pub splitters: &'t [Vec<u8>],
    /// Name of the scratch file to write.
    pub file: &'t str,
}

/// Bad records that a map task found. If the job may skip only `n` and there are more, only the first `n + 1` in input
/// order are listed. The task's segments are then incomplete, and the job must fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadRecords {
    /// Number of records.
    pub records: u64,
    /// The scratch file that lists them, one line of JSON each.
    pub file: String,
    /// Its size in bytes.
    pub bytes: u64,
    /// Its digest.
    pub digest: Digest,
}

/// The result of a map task.
#[derive(Clone, Debug)]
pub struct MapOutput {
    /// The segment of each part in the task's file.
    pub segments: Vec<SegmentEntry>,
    /// Digest of the whole result: segments and bad records. Every run of the task gives the same digest, provided that
    /// the app's `combine` merges the same values however the input is cut into chunks. That holds if `combine` decides
    /// by comparing neighbouring values, but not if it decides by how many it has merged. If a rerun gives a different
    /// digest, the reduce tasks are restarted.
    pub digest: Digest,
    /// Digest of the task's file of segments. Does not cover the bad records.
    pub file_digest: Digest,
    /// The app's counters: signed values, cast to `u64`.
    pub counters: BTreeMap<String, u64>,
    /// Pairs emitted.
    pub emitted: u64,
    /// Bytes mapped, after decompression.
    pub input_bytes: u64,
    /// Bad records, if there were any.
    pub bad: Option<BadRecords>,
    /// Runs spilled to scratch.
    pub spilled_runs: u64,
    /// Bytes of those runs.
    pub spilled_bytes: u64,
    /// Files that user code added to the job's output.
    pub side_files: Vec<SideFile>,
}

pub(crate) fn map(
    app: &dyn AnyApp,
    rows: &Rows,
    task: MapTask<'_>,
    objects: &dyn Objects,
    scratch: &Arc<dyn Scratch>,
    options: &Options,
    context: &Context<'_>,
) -> Result<MapOutput, Error> {
    check_task(app, task, options)?;
    let format = options.format.unwrap_or(app.format());
    let input_bytes = task.ranges.iter().map(|range| range.end - range.start).sum();
    let policy = MappingPolicy::new(app, input_bytes, options);
    let reading = ReadOptions::new(format, options)
        .with_rows(rows)
        .taking_batches(app.takes_batches())
        .with_scratch(Some(scratch.clone()));

    let mut input = TaskInput::new(objects, task.inputs, task.ranges, reading, policy)?;
    input.find_excerpts()?;
    let pipeline =
        Pipeline::new(app, options, context, &input, task.parts, scratch.clone()).of_map_task(task.splitters);

    // An app with few keys writes tiny segments compared to its input, so compressing them would cost more than it
    // saves.
    let compresses = options.compress_segments && !app.folds_to_few_keys();
    write_segments(task, compresses, scratch, |store| pipeline.run(store))
}

/// Runs a map task that writes its parts as segments.
pub(crate) fn write_segments(
    task: MapTask<'_>,
    compresses: bool,
    scratch: &Arc<dyn Scratch>,
    run: impl FnOnce(&dyn Store) -> Result<Finished, Error>,
) -> Result<MapOutput, Error> {
    removing_on_failure(&[task.file, &bad_file(task.file)], scratch, || {
        let file = SegmentFile::create(scratch, task.file, task.parts, compresses)?;
        let Finished { report, bad } = run(&file)?;
        let (segments, file_digest) = file.finish()?;
        let bad = write_bad(task.file, &bad, report.bad_records, &**scratch)?;
        let mut digester = Digester::default();
        digester.update(&file_digest.0);

        // Include the length of each segment, because the file's digest does not show where one segment ends and the
        // next begins.
        for segment in &segments {
            digester.update(&segment.len.to_le_bytes());
        }

        if let Some(bad) = &bad {
            digester.update(&bad.digest.0);
        }

        Ok(MapOutput {
            segments,
            digest: digester.finish(),
            file_digest,
            counters: crate::stats::counters::to_bits(report.counters),
            emitted: report.emitted,
            input_bytes: report.input_bytes,
            bad,
            spilled_runs: report.spilled_runs,
            spilled_bytes: report.spilled_bytes,
            side_files: Vec::new(),
        })
    })
}

fn check_task(app: &dyn AnyApp, task: MapTask<'_>, options: &Options) -> Result<(), Error> {
    check(app, options)?;
    let MapTask { parts, splitters, .. } = task;
    let max_parts = if app.top().is_some() { 1 } else { MAX_PARTS };
    if !(1..=max_parts).contains(&parts) {
        return Err(Error::Usage(format!("the job has {parts} parts; this app allows 1 to {MAX_PARTS}")));
    }

    let splitters_are_valid = || splitters.len() + 1 == parts as usize && splitters.is_sorted();
    if app.shuffle() == Shuffle::Sort && !splitters_are_valid() {
        let n = splitters.len();
        return Err(Error::Usage(format!("the {n} boundary keys are unsorted or do not match {parts} parts")));
    }
    Ok(())
}

fn bad_file(file: &str) -> String {
    format!("{file}.bad")
}

fn write_bad(file: &str, lines: &[u8], records: u64, scratch: &dyn Scratch) -> Result<Option<BadRecords>, Error> {
    if lines.is_empty() {
        return Ok(None);
    }
    let name = bad_file(file);
    let mut writer = scratch.create(&name)?;
    let written = writer.write_all(lines).and_then(|()| writer.flush());
    written.map_err(scratch::Error::at("write", scratch.place(&name)))?;
    Ok(Some(BadRecords { records, file: name, bytes: lines.len() as u64, digest: Digest::of(lines) }))
}
