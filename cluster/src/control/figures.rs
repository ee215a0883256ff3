//! Converts the figures of a Dataset's functions to messages and back. The engine's type adds them up and bounds them.

use gristmill_engine::stats::functions::{Detail, Figures, Function};
use gristmill_proto::v1::{FigureDetail, FunctionFigures};

/// The sums of these figures, within their bounds.
pub fn summed<'f>(functions: impl IntoIterator<Item = &'f FunctionFigures>) -> Figures {
    let details = |details: &[FigureDetail]| {
        let detail = |FigureDetail { name, example, amount }| Detail { name, example, amount };
        details.iter().cloned().map(detail).collect()
    };
    let function = |message: &FunctionFigures| Function {
        name: message.name.clone(),
        step: message.step,
        position: message.position,
        rows_in: message.rows_in,
        rows_out: message.rows_out,
        calls: message.calls,
        reused: message.reused,
        retried: message.retried,
        failed: message.failed,
        busy_ms: message.busy_ms,
        starved_ms: message.starved_ms,
        blocked_ms: message.blocked_ms,
        is_dedicated: message.is_dedicated,
        duration_ms: message.duration_ms,
        lines: details(&message.lines),
        errors: details(&message.errors),
        answers: details(&message.answers),
    };
    Vec::from_iter(functions.into_iter().map(function)).into()
}

/// The messages of these figures.
pub(crate) fn messages(figures: &Figures) -> Vec<FunctionFigures> {
    let details = |details: &[Detail]| {
        let detail = |Detail { name, example, amount }| FigureDetail { name, example, amount };
        details.iter().cloned().map(detail).collect()
    };
    let message = |function: &Function| FunctionFigures {
        name: function.name.clone(),
        step: function.step,
        position: function.position,
        rows_in: function.rows_in,
        rows_out: function.rows_out,
        calls: function.calls,
        reused: function.reused,
        retried: function.retried,
        failed: function.failed,
        busy_ms: function.busy_ms,
        starved_ms: function.starved_ms,
        blocked_ms: function.blocked_ms,
        is_dedicated: function.is_dedicated,
        duration_ms: function.duration_ms,
        lines: details(&function.lines),
        errors: details(&function.errors),
        answers: details(&function.answers),
    };
    figures.functions().iter().map(message).collect()
}
