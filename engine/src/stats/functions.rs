//! What the functions of a Dataset have done: their rows, calls, time and commonest errors. Interpreters report these
//! figures for each task (`python/gristmill/_task/figures.py`), and their sums serve the terminal, the pages and the API.
//!
//! No result depends on them. A job's code can forge them, so every list and text is bounded.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::sizes::{counted, grouped};

/// Maximum functions of a job. Beyond that, those with the least time are dropped.
pub(crate) const MAX_FUNCTIONS: usize = 32;
/// Maximum source lines, and maximum kinds of errors, that are kept for a function.
const MAX_DETAILS: usize = 3;
/// Maximum bytes of the name of a function, a line or a kind of error.
const MAX_NAME: usize = 120;
/// Maximum bytes of the example of an error.
const MAX_EXAMPLE: usize = 200;

/// The figures of all functions, in the order in which records pass them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Function>")]
pub struct Figures(Vec<Function>);

/// The latest figures of each task. Each report replaces the task's previous one, so a retried task is counted once.
#[derive(Debug, Default)]
pub struct TaskFigures(BTreeMap<String, Figures>);

/// The figures of one function. `gristmill.v1.FunctionFigures` describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(missing_docs, reason = "the API's message has the documentation")]
pub struct Function {
    pub name: String,
    pub step: u32,
    pub position: u32,
    pub rows_in: u64,
    pub rows_out: u64,
    pub calls: u64,
    pub reused: u64,
    pub retried: u64,
    pub failed: u64,
    pub busy_ms: u64,
    pub duration_ms: u64,
    pub lines: Vec<Detail>,
    pub errors: Vec<Detail>,
}

/// A source line with its milliseconds, or a kind of error with its number of calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Detail {
    /// Equal for details that are added up.
    pub name: String,
    /// For an error: the text of one of them.
    pub example: String,
    /// Milliseconds or calls.
    pub amount: u64,
}

impl From<Vec<Function>> for Figures {
    fn from(functions: Vec<Function>) -> Self {
        let mut figures = Self::default();
        for function in functions {
            figures.add_function(function);
        }
        figures
    }
}

impl Figures {
    /// Those of the user first, and then the work of the package itself, such as reading.
    pub fn functions(&self) -> &[Function] {
        &self.0
    }

    /// Whether no task has reported any.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the figures of another task or pass.
    pub fn add(&mut self, other: &Self) {
        for function in &other.0 {
            self.add_function(function.clone());
        }
    }

    /// Sets for how long the pass of these functions has run.
    #[must_use]
    pub fn during(mut self, duration_ms: u64) -> Self {
        for function in &mut self.0 {
            function.duration_ms = duration_ms;
        }
        self
    }

    /// A line about each function of the user, followed by one about its commonest error.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for function in self.0.iter().filter(|function| function.has_counts()) {
            lines.push(function.summary());
            lines.extend(function.commonest_error().map(|error| format!("  {error}")));
        }
        lines
    }

    fn add_function(&mut self, mut added: Function) {
        truncate(&mut added.name, MAX_NAME);
        let index = match self.0.binary_search_by(|function| function.order().cmp(&added.order())) {
            Ok(index) => index,
            Err(index) => {
                let Function { step, position, .. } = added;
                self.0.insert(index, Function { name: added.name.clone(), step, position, ..Function::default() });
                index
            }
        };
        self.0[index].add(added);

        if self.0.len() > MAX_FUNCTIONS
            && let Some(idlest) = (0..self.0.len()).min_by_key(|&index| (self.0[index].failed, self.0[index].busy_ms))
        {
            self.0.remove(idlest);
        }
    }
}

impl TaskFigures {
    /// Records what a task reports.
    pub fn update(&mut self, task: &str, figures: Figures) {
        self.0.insert(task.into(), figures);
    }

    /// The sums over all tasks.
    pub fn total(&self) -> Figures {
        let mut total = Figures::default();
        for figures in self.0.values() {
            total.add(figures);
        }
        total
    }
}

impl Function {
    /// Whether its rows and calls are counted. Of a reducer, and of the package's own work, only the time is known.
    pub fn has_counts(&self) -> bool {
        self.position > 0
    }

    /// Rows a second, as in "1,200/s" or "0.25/s". Empty if that is not known yet.
    pub fn rate(&self) -> String {
        if self.duration_ms == 0 || self.rows_in == 0 {
            return String::new();
        }

        let rate = self.rows_in as f64 * 1e3 / self.duration_ms as f64;
        if rate < 10.0 { format!("{rate:.2}/s") } else { format!("{}/s", grouped(rate as u64)) }
    }

    /// How many of its calls have failed, and an example of the commonest error. `None` if none has failed.
    pub fn commonest_error(&self) -> Option<String> {
        let Detail { example, amount, .. } = self.errors.first()?;
        let failed = format!("{} of {} failed", grouped(self.failed), counted(self.calls, "call"));
        if *amount >= self.failed {
            return Some(format!("{failed}: {example}"));
        }
        Some(format!("{failed}, {} like this: {example}", grouped(*amount)))
    }

    fn summary(&self) -> String {
        let mut figures = vec![format!("{} in", grouped(self.rows_in)), format!("{} out", grouped(self.rows_out))];
        let rate = self.rate();
        if !rate.is_empty() {
            figures.push(rate);
        }
        if self.calls != self.rows_in {
            figures.push(counted(self.calls, "call"));
        }

        for (count, verb) in [(self.reused, "reused"), (self.retried, "retried")] {
            if count > 0 {
                figures.push(format!("{} {verb}", grouped(count)));
            }
        }
        format!("{}: {}", self.name, figures.join(", "))
    }

    fn order(&self) -> (bool, u32, bool, u32, &str) {
        let is_of_package = self.step == 0;
        (is_of_package, self.step, !self.has_counts(), self.position, &self.name)
    }

    fn add(&mut self, other: Self) {
        let sums = [
            (&mut self.rows_in, other.rows_in),
            (&mut self.rows_out, other.rows_out),
            (&mut self.calls, other.calls),
            (&mut self.reused, other.reused),
            (&mut self.retried, other.retried),
            (&mut self.failed, other.failed),
            (&mut self.busy_ms, other.busy_ms),
            (&mut self.duration_ms, other.duration_ms),
        ];
        for (sum, added) in sums {
            *sum = sum.saturating_add(added);
        }

        add_details(&mut self.lines, other.lines);
        add_details(&mut self.errors, other.errors);
    }
}

/// Adds up details of the same name, and keeps the largest.
fn add_details(details: &mut Vec<Detail>, added: Vec<Detail>) {
    for mut detail in added.into_iter().take(MAX_DETAILS) {
        truncate(&mut detail.name, MAX_NAME);
        truncate(&mut detail.example, MAX_EXAMPLE);
        match details.iter_mut().find(|other| other.name == detail.name) {
            Some(other) => other.amount = other.amount.saturating_add(detail.amount),
            None => details.push(detail),
        }
    }

    details.sort_by_key(|detail| Reverse(detail.amount));
    details.truncate(MAX_DETAILS);
}

/// Makes a text one line of at most `max_bytes`, which cannot steer a terminal.
fn truncate(text: &mut String, max_bytes: usize) {
    text.truncate(text.floor_char_boundary(max_bytes));
    if text.contains(char::is_control) {
        *text = text.replace(char::is_control, " ");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(json: &str) -> Figures {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn tasks_add_up_to_a_line_for_each_function() {
        let mut sum = parsed(
            r#"[{"name": "reading", "busy_ms": 5},
                {"name": "ask", "step": 1, "position": 2, "rows_in": 900, "rows_out": 900, "calls": 1200, "retried": 300,
                 "failed": 300, "errors": [{"name": "a", "example": "429\u001b[2J", "amount": 300}]}]"#,
        );
        sum.add(&parsed(
            r#"[{"name": "ask", "step": 1, "position": 2, "rows_in": 100, "rows_out": 99, "calls": 60, "reused": 40,
                 "failed": 1, "errors": [{"name": "b", "example": "500", "amount": 1}]},
                {"name": "keep", "step": 1, "position": 1, "rows_in": 5, "rows_out": 1, "calls": 5}]"#,
        ));

        let expected = [
            "keep: 5 in, 1 out, 2.50/s",
            "ask: 1,000 in, 999 out, 500/s, 1,260 calls, 40 reused, 300 retried",
            "  301 of 1,260 calls failed, 300 like this: 429 [2J",
        ];
        assert_eq!(sum.during(2_000).lines(), expected);
    }

    #[test]
    fn forged_figures_are_bounded() {
        let detail = |n: u64| Detail { name: n.to_string(), example: "é".repeat(999), amount: n };
        let function = |n: u64| Function {
            name: format!("{n}{}", "é".repeat(999)),
            busy_ms: u64::MAX - n,
            errors: (0..9).map(detail).collect(),
            ..Function::default()
        };

        let mut figures = Figures::from(Vec::from_iter((0..99).map(function)));
        assert_eq!(figures.functions().iter().map(|function| function.busy_ms).min(), Some(u64::MAX - 31));

        figures.add(&figures.clone());
        let json = serde_json::to_string(&figures).unwrap();
        assert!(json.len() < 40_000, "{}", json.len());
        assert_eq!(parsed(&json), figures);
    }
}
