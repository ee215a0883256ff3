//! `--explain`: prints what a job would do, without running it. The engine creates the plan; this file formats it as text
//! or JSON.

use std::borrow::Cow;
use std::path::Path;

use gristmill_engine::input::Input;
use gristmill_engine::job::Plan;
use gristmill_engine::steps::{Graph, Step};

use super::destination::Destination;
use crate::cli::flags::JobFlags;
use crate::cli::output::{Failure, one_line, stdout};
use gristmill_engine::sizes::{Size, counted, grouped};

/// The plan as one line of JSON.
#[derive(Debug, serde::Serialize)]
struct Json<'e> {
    app: &'e str,
    output: Option<Cow<'e, str>>,
    /// Why the job would be refused.
    refused: Option<&'e str>,
    hidden: u64,
    #[serde(flatten)]
    plan: &'e Plan,
    #[serde(skip_serializing_if = "Option::is_none")]
    graph: Option<&'e Graph>,
}

/// The steps of a job, and the files of each of its inputs.
pub(crate) type PlannedSteps = (Graph, Vec<Vec<Input>>);

/// Prints a plan as text, or as one line of JSON that includes the fields of [`Plan`]. `hidden` is the number of files
/// and folders that are skipped because of their names.
pub(crate) fn explain(
    app: &str,
    plan: Plan,
    steps: Option<PlannedSteps>,
    hidden: u64,
    flags: &JobFlags,
) -> Result<(), Failure> {
    let folder = flags.folder();
    let refused = Destination::check(flags).err().map(|e| e.line());
    if flags.json {
        let output = folder.map(Path::to_string_lossy);
        let graph = steps.as_ref().map(|(graph, _)| graph);
        let json = Json { app, output, refused: refused.as_deref(), hidden, plan: &plan, graph };
        let line = serde_json::to_string(&json).map_err(|e| Failure::Bug(e.to_string()))?;
        return stdout::print(line + "\n");
    }

    let mut lines = lines(app, &plan, folder, steps.is_some());
    if hidden > 0 {
        let entries = match hidden {
            1 => "1 hidden file or folder".into(),
            n => format!("{} hidden files or folders", grouped(n)),
        };
        lines.insert(2, ("skipped", format!("{entries}, such as _SUCCESS or .git")));
    }

    if let Some((graph, files)) = &steps {
        // Drop the lines that only make sense for a job with a single pass.
        lines.retain(|(label, _)| !["input", "records", "work", "shuffle"].contains(label));
        let has_reducers = flags.reducers.is_some_and(|count| count > 1 || folder.is_some());
        lines.splice(1..1, step_lines(graph, files, &plan, has_reducers));
    }

    if let Some(reason) = refused {
        lines.push(("refused", reason));
    }
    let text: String = lines.iter().map(|(label, text)| format!("{label:14}{}\n", one_line(text))).collect();
    stdout::print(text)
}

fn step_lines(graph: &Graph, files: &[Vec<Input>], plan: &Plan, has_reducers: bool) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    for (input, files) in graph.inputs.iter().zip(files) {
        let count = counted(files.len() as u64, "file");
        let size = Size(files.iter().map(|file| file.len).sum());
        let format = input.format.as_ref().unwrap_or(&plan.format);
        lines.push(("input", format!("{}: {count} of {size}, as {format}", input.name)));
    }

    for step in &graph.steps {
        let mut text = format!("{}: {step}", step.name);
        let writes_output = graph.steps.last() == Some(step) && step.repeat.is_none();
        if step.join.is_some() && has_reducers && writes_output {
            text += "; with --reducers, both sorted";
        } else if let Some(strategy) = likely_join(step, graph, files) {
            text += &format!("; by the size of the files, probably {strategy}");
        }
        lines.push(("step", text));
    }
    lines
}

/// The likely strategy for a join of two inputs, assuming that each side's key-value pairs are as large as its files.
/// `None` for pipes, and for empty or compressed files.
fn likely_join(step: &Step, graph: &Graph, files: &[Vec<Input>]) -> Option<String> {
    let bytes = |side: usize| {
        let name = &step.sources.get(side)?.name;
        let (_, files) = graph.inputs.iter().zip(files).find(|(input, _)| input.name == *name)?;
        if files.iter().any(|file| file.len == 0 || file.compression.is_some()) {
            return None;
        }
        Some(files.iter().map(|file| file.len).sum::<u64>())
    };
    let join = step.join?;
    let left_bytes = bytes(0)?;
    let right_bytes = bytes(1)?;
    Some(match join.broadcast([left_bytes, right_bytes]) {
        Some(side) => format!("{} in memory", step.sources[side].name),
        None => "both sorted".into(),
    })
}

fn lines(app: &str, plan: &Plan, folder: Option<&Path>, has_steps: bool) -> Vec<(&'static str, String)> {
    let streams = match plan.streams {
        0 => String::new(),
        n => format!(", {n} of which cannot be split"),
    };
    let shuffle = match plan.shuffle.as_str() {
        "fold" => "fold: one accumulator for each key",
        "group" => "group: all values of a key, in input order",
        "sort" => "sort: parts are ranges of keys, in total order",
        other => other,
    };

    let output = folder.map_or_else(|| "standard output".to_string(), |path| path.display().to_string());
    vec![
        ("app", app.to_string()),
        ("input", format!("{} of {}{streams}", counted(plan.inputs as u64, "input"), Size(plan.input_bytes))),
        ("records", plan.format.clone()),
        ("work", format!("{} for {}", counted(plan.units, "unit"), counted(plan.threads as u64, "thread"))),
        ("memory", Size(plan.memory).to_string()),
        ("shuffle", shuffle.to_string()),
        // Omit the number of parts for a job with steps, because it may depend on the steps' results.
        ("output", if has_steps { output } else { format!("{} to {output}", counted(u64::from(plan.parts), "part")) }),
        ("instructions", plan.isa.clone()),
    ]
}
