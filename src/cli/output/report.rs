//! The report on a job that has ended: lines for people, or one line of JSON for programs. The fields of the JSON are a
//! stable interface.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use gristmill_engine::job::Report;
use gristmill_engine::output::PartSummary;
use gristmill_engine::steps::{StepReport, conversion_of};

use gristmill_engine::mem::limit;
use gristmill_engine::sizes::{Size, counted, signed};

/// The help of `--json`. The names of the fields are a stable interface.
pub(crate) const JSON_HELP: &str = "\
Print a report of the job as one line of JSON: to standard output, or to standard error if the result goes to standard output

Fields: app, output (folder or null), inputs, input_bytes (after decompression), compressed_inputs, emitted_pairs, \
output_records, output_bytes (before compression), parts (of each: records, bytes, crc32c), counters (of the app, by \
name), bad_records, spilled_runs, spilled_bytes, phases (of each: phase, seconds), seconds (from listing the inputs to \
the end), threads, memory (bytes that the job could hold), peak_memory (most bytes resident, or null), notes, steps \
(of each: name, rounds, records, bytes, and broadcast if a side of its join was in memory; empty for a job without \
steps). New \
fields may be added; existing ones keep their names and meanings. Apart from errors, nothing else is printed.";

/// A job that has ended, with everything that its report contains.
pub(crate) struct Summary<'r> {
    pub(crate) app: &'r str,
    pub(crate) folder: Option<&'r Path>,
    pub(crate) report: &'r Report,
    /// Path of the file that lists the bad records, relative to the output folder.
    pub(crate) bad_records: String,
    pub(crate) compressed_inputs: usize,
    pub(crate) phases: Vec<(&'static str, f64)>,
    pub(crate) time: Duration,
    pub(crate) threads: usize,
    pub(crate) memory: u64,
    pub(crate) notes: Vec<String>,
}

/// The JSON of a report, field by field.
#[derive(Debug, serde::Serialize)]
struct Json<'r> {
    app: &'r str,
    output: Option<String>,
    inputs: u64,
    input_bytes: u64,
    compressed_inputs: usize,
    emitted_pairs: u64,
    output_records: u64,
    output_bytes: u64,
    parts: &'r [PartSummary],
    counters: &'r BTreeMap<String, i64>,
    bad_records: u64,
    spilled_runs: u64,
    spilled_bytes: u64,
    phases: Vec<PhaseTime>,
    seconds: f64,
    threads: usize,
    memory: u64,
    peak_memory: Option<u64>,
    notes: &'r [String],
    steps: &'r [StepReport],
}

#[derive(Debug, serde::Serialize)]
struct PhaseTime {
    phase: &'static str,
    seconds: f64,
}

impl Summary<'_> {
    /// The report as one line of JSON.
    pub(crate) fn json(&self) -> serde_json::Result<String> {
        let phase = |(phase, seconds): &(&'static str, f64)| PhaseTime { phase, seconds: rounded(*seconds) };
        serde_json::to_string(&Json {
            app: self.app,
            output: self.folder.map(|path| path.to_string_lossy().into_owned()),
            inputs: self.report.inputs,
            input_bytes: self.report.input_bytes,
            compressed_inputs: self.compressed_inputs,
            emitted_pairs: self.report.emitted,
            output_records: self.report.output_records,
            output_bytes: self.report.output_bytes,
            parts: &self.report.parts,
            counters: &self.report.counters,
            bad_records: self.report.bad_records,
            spilled_runs: self.report.spilled_runs,
            spilled_bytes: self.report.spilled_bytes,
            phases: self.phases.iter().map(phase).collect(),
            seconds: rounded(self.time.as_secs_f64()),
            threads: self.threads,
            memory: self.memory,
            peak_memory: limit::peak(),
            notes: &self.notes,
            steps: &self.report.steps,
        })
    }

    /// The report as lines for people.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = self.notes.clone();
        if let Some(folder) = self.folder {
            lines.extend(step_lines(&self.report.steps));
            lines.push(summary(self.report, folder, self.time));
        }

        let bad_records = self.folder.map(|folder| folder.join(&self.bad_records));
        lines.extend(remarks(self.report, bad_records));
        lines
    }
}

/// A line about the result of each step. Omitted for a single step, unless it is a broadcast join.
fn step_lines(steps: &[StepReport]) -> impl Iterator<Item = String> {
    let steps = match steps.split_last() {
        Some((last, earlier)) if conversion_of(&last.name).is_some() => earlier,
        _ => steps,
    };
    let shown = steps.iter().filter(|step| steps.len() > 1 || step.broadcast.is_some());
    shown.map(|step| {
        let rounds = if step.rounds > 1 { format!(" after {}", counted(step.rounds, "round")) } else { String::new() };
        let broadcast = step.broadcast.as_ref().map(|name| format!(", with {name} in memory")).unwrap_or_default();
        format!("step {}: {}, {}{rounds}{broadcast}", step.name, counted(step.records, "record"), Size(step.bytes))
    })
}

/// Rounds seconds to microseconds.
fn rounded(seconds: f64) -> f64 {
    (seconds * 1e6).round() / 1e6
}

/// The summary of a job whose result is in a folder.
fn summary(report: &Report, folder: &Path, time: Duration) -> String {
    let seconds = time.as_secs_f64();
    let rate = Size((report.input_bytes as f64 / seconds.max(1e-9)) as u64);
    let mut line = format!(
        "wrote {} in {} to {}; read {} in {seconds:.2} s, {rate}/s",
        counted(report.output_records, "record"),
        counted(report.parts.len() as u64, "part"),
        folder.display(),
        Size(report.input_bytes),
    );
    if report.spilled_bytes > 0 {
        line += &format!("; spilled {} in {}", Size(report.spilled_bytes), counted(report.spilled_runs, "run"));
    }
    line
}

/// Further lines for people: bad records, with the file that lists them, and counters.
fn remarks(report: &Report, list: Option<PathBuf>) -> Vec<String> {
    let mut lines = Vec::new();
    if report.bad_records > 0 {
        let bad = counted(report.bad_records, "bad record");
        lines.push(match list {
            Some(path) => format!("skipped {bad}: see {}", path.display()),
            None => format!("skipped {bad}; to keep them, add -o DIR"),
        });
    }

    if !report.counters.is_empty() {
        lines.push(counters_line(&report.counters));
    }
    lines
}

/// The counters of a cluster's job, without the mark that only the Python package needs.
#[cfg(feature = "cluster")]
pub(crate) fn shown_counters(job: &gristmill_proto::v1::JobStatus) -> BTreeMap<String, i64> {
    let mut counters = job.all_counters();
    gristmill_engine::stats::intake::unmark(&mut counters);
    counters
}

/// The line with a job's counters.
pub(crate) fn counters_line(counters: &BTreeMap<String, i64>) -> String {
    let counters: Vec<_> = counters.iter().map(|(name, n)| format!("{name} {}", signed(*n))).collect();
    counters.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_counts_and_speed() {
        let part = PartSummary { records: 617, bytes: 9, crc32c: 0 };
        let mut report =
            Report { input_bytes: 3 << 30, output_records: 1234, parts: vec![part, part], ..Report::default() };
        let line = summary(&report, Path::new("out"), Duration::from_secs(2));
        assert_eq!(line, "wrote 1,234 records in 2 parts to out; read 3.0 GiB in 2.00 s, 1.5 GiB/s");
        assert_eq!(remarks(&report, None), [""; 0]);
        report.spilled_runs = 1;
        report.spilled_bytes = 5 << 20;
        assert!(summary(&report, Path::new("out"), Duration::ZERO).ends_with("; spilled 5.0 MiB in 1 run"));
        report.bad_records = 2;
        report.counters = [("lines".to_string(), 1000), ("odd".to_string(), 1)].into();
        let list = Some("out/_bad/records.jsonl".into());
        assert_eq!(remarks(&report, list), ["skipped 2 bad records: see out/_bad/records.jsonl", "lines 1,000, odd 1"]);
    }
}
