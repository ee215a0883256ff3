//! The conversion step, which is appended to a job with `--output-format`. The job's own last pass writes rows to a
//! dataset. This step first determines the columns of all rows, and then converts each part. So all parts have the same
//! schema, even if different workers write them.

use std::borrow::Cow;

use super::{Graph, NamedInput, Pass, Source, Step};
use crate::row::OutputFormat;

/// Name of the dataset with the rows.
pub(crate) const ROWS: &str = "rows";
/// Name of the dataset that holds the columns of these rows.
pub const COLUMNS: &str = "columns";

/// A step that maps one source.
fn step(name: String, source: &str, reduces: bool) -> Step {
    let sources = vec![Source { name: source.into(), maps: true, is_lookup: false, is_streamed: false }];
    Step { name, sources, reduces, repeat: None, join: None }
}

/// The name of the conversion step. It contains a space, so it cannot clash with the name of a user's step.
fn name(format: OutputFormat) -> String {
    format!("as {}", format.name())
}

impl Graph {
    /// The graph of a job that has no steps of its own.
    pub fn of_whole_job() -> Self {
        let input = NamedInput { name: "all-inputs".into(), format: None };
        let reduces = true;
        Self { steps: vec![step("job".into(), &input.name, reduces)], inputs: vec![input] }
    }

    /// This graph, with a final step that converts the output to `format`.
    pub fn with_conversion(&self, format: OutputFormat) -> Self {
        let mut graph = self.without_conversion().into_owned();
        if let Some(last) = graph.steps.last() {
            let reduces = false;
            let conversion = step(name(format), &last.name, reduces);
            graph.steps.push(conversion);
        }
        graph
    }

    /// The format of the output, if the last step converts it.
    pub fn conversion(&self) -> Option<OutputFormat> {
        let [_, .., last] = &self.steps[..] else { return None };
        conversion_of(&last.name)
    }

    /// The graph without its conversion.
    pub(crate) fn without_conversion(&self) -> Cow<'_, Self> {
        match self.conversion() {
            Some(_) => Cow::Owned(Self { inputs: self.inputs.clone(), steps: self.own_steps().to_vec() }),
            None => Cow::Borrowed(self),
        }
    }

    pub(super) fn own_steps(&self) -> &[Step] {
        match self.conversion() {
            Some(_) => &self.steps[..self.steps.len() - 1],
            None => &self.steps,
        }
    }
}

/// The format that the step of this name converts to, if it is a conversion.
pub fn conversion_of(step: &str) -> Option<OutputFormat> {
    OutputFormat::ALL.into_iter().find(|format| step == name(*format))
}

impl Pass {
    /// Whether the pass belongs to a conversion.
    pub(crate) fn converts(&self) -> bool {
        self.reads.first().is_some_and(|dataset| dataset == ROWS)
    }

    /// Whether this pass runs an entire ordinary job, which has no steps besides the conversion.
    pub(crate) fn is_whole_job(&self) -> bool {
        self.graph == Some(Graph::of_whole_job().checksum())
    }
}
