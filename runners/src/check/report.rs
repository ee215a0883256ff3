//! The text that reports a mistake: the function, the smallest input, and both results.

use gristmill_engine::sizes::counted;

use super::Outcome;
use super::probes::Probe;
use crate::trial::sample::{Record, Sample, cuts};
use gristmill_engine::job::results::only_in;

/// Limits of the report: lines shown of the input and of each result, and characters shown per line.
const MAX_LINES: usize = 10;
const MAX_WIDTH: usize = 200;

pub(super) fn text(
    function: &str,
    probe: &Probe,
    sample: &Sample,
    records: &[&Record],
    outcomes: &[Outcome; 2],
) -> String {
    let mut text = format!("{function} {}\n", probe.mistake);
    let input = records.iter().map(|record| sample.shown(record));
    let input_title = format!("input, {}", counted(records.len() as u64, "record"));
    text += &section(&input_title, input.collect());
    let outputs = outcomes.each_ref().map(|outcome| outcome.output.as_deref().unwrap_or_default());
    let is_long = outputs.iter().any(|output| output.lines().count() > MAX_LINES);

    for (n, (outcome, (_, label))) in outcomes.iter().zip(probe.runs).enumerate() {
        let mut title = format!("result {label}");
        let is_varied_run = n == 1;
        if is_varied_run && probe.splits() {
            let places: Vec<_> = cuts(records).into_iter().map(|record| sample.place(record)).collect();
            let places = if places.is_empty() { "each file, in a new process".into() } else { places.join(", ") };
            title += &format!(" {places}");
        }

        let lines = match &outcome.output {
            Err(error) => vec![format!("(the job fails) {error}")],
            Ok(output) if is_long => {
                title += ", lines that differ";
                let other_output = outputs[1 - n];
                only_in(output, other_output).map(Into::into).collect()
            }
            Ok(output) => output.lines().map(Into::into).collect(),
        };
        text += &section(&title, lines);
    }
    text + probe.advice + "\n"
}

fn section(title: &str, lines: Vec<String>) -> String {
    let mut shown: Vec<_> = lines.iter().take(MAX_LINES).map(|line| printable(line)).collect();
    match lines.len() {
        0 => shown.push("(nothing)".into()),
        n if n > MAX_LINES => shown.push(format!("(and {} more)", n - MAX_LINES)),
        _ => {}
    }
    format!("{}:\n  {}\n", printable(title), shown.join("\n  "))
}

/// Truncates a line to `MAX_WIDTH` characters, and escapes control characters other than tabs.
fn printable(line: &str) -> String {
    let escaped = |c: char| if c.is_control() && c != '\t' { c.escape_default().to_string() } else { c.to_string() };
    let start: String = line.chars().take(MAX_WIDTH).map(escaped).collect();
    if line.chars().nth(MAX_WIDTH).is_some() { start + "…" } else { start }
}
