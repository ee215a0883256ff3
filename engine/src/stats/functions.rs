//! What the functions of a Dataset have done: their rows, calls, time and commonest errors. Interpreters report these
//! figures for each task (`python/gristmill/_task/figures.py`), and their sums serve the terminal, the pages and the API.
//!
//! No result depends on them. A job's code can forge them, so every list and text is bounded.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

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
/// A function's waits are shown once they and its work add up to this many milliseconds.
const MIN_SHOWN_MS: u64 = 2_000;
/// A function is the bottleneck if it is busy for at least this percentage of its time.
const BOTTLENECK_PERCENT: u64 = 80;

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
    pub starved_ms: u64,
    pub blocked_ms: u64,
    pub is_dedicated: bool,
    pub duration_ms: u64,
    pub lines: Vec<Detail>,
    pub errors: Vec<Detail>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<Detail>,
}

/// How a function has spent its time, in percent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shares {
    busy: u64,
    starved: u64,
    blocked: u64,
}

impl fmt::Display for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "busy {} %, starved {} %, blocked {} %", self.busy, self.starved, self.blocked)
    }
}

/// One detail of a function: a slow source line, a kind of error, or a recent call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Detail {
    /// Equal for details that are added up.
    pub name: String,
    /// For an error: the text of one of them. For a call: its answer.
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

    /// A line about each function of the user, followed by lines about its waits and its commonest error. The last
    /// line names the bottleneck.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for function in self.0.iter().filter(|function| function.has_counts()) {
            lines.push(function.summary());
            lines.extend(function.shares().map(|shares| format!("  {shares}")));
            lines.extend(function.commonest_error().map(|error| format!("  {error}")));
        }
        lines.extend(self.bottleneck());
        lines
    }

    /// The latest calls of each function. They hold the user's data, so show them on a terminal, and not in a log.
    pub fn answer_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for function in self.0.iter().filter(|function| !function.answers.is_empty()) {
            lines.push(format!("the latest answers of {}:", function.name));
            lines.extend(function.answers.iter().map(|answer| format!("  {} → {}", answer.name, answer.example)));
        }
        lines
    }

    /// Names the function or the input that limits the job, with advice. `None` if no single one does.
    pub fn bottleneck(&self) -> Option<String> {
        let measured = || self.0.iter().filter_map(|function| Some((function, function.shares()?)));
        let (_, first) = measured().next()?;
        let (busiest, shares) = measured().max_by_key(|(function, shares)| (shares.busy, function.is_dedicated))?;

        // A function in a task is busy whenever the task is, so a dedicated one that never waits goes first.
        let is_saturated =
            |(function, shares): &(&Function, Shares)| function.is_dedicated && shares.busy >= BOTTLENECK_PERCENT;
        if let Some((function, _)) = measured().filter(is_saturated).max_by_key(|(_, shares)| shares.busy) {
            return Some(format!("the bottleneck is {}; give it more interpreters, GPUs or workers", function.name));
        }
        if shares.busy >= BOTTLENECK_PERCENT {
            return Some(format!("the bottleneck is {}; give the job more threads or workers", busiest.name));
        }
        if first.starved >= BOTTLENECK_PERCENT {
            return Some("the functions wait for their input; give the job more threads or workers".into());
        }
        None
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

    /// `None` if its waits are not measured, or it has hardly run.
    pub fn shares(&self) -> Option<Shares> {
        let waited_ms = self.starved_ms.saturating_add(self.blocked_ms);
        let total_ms = self.busy_ms.saturating_add(waited_ms);
        if waited_ms == 0 || total_ms < MIN_SHOWN_MS {
            return None;
        }

        let percent = |ms: u64| (100.0 * ms as f64 / total_ms as f64).round() as u64;
        Some(Shares {
            busy: percent(self.busy_ms),
            starved: percent(self.starved_ms),
            blocked: percent(self.blocked_ms),
        })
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
            (&mut self.starved_ms, other.starved_ms),
            (&mut self.blocked_ms, other.blocked_ms),
            (&mut self.duration_ms, other.duration_ms),
        ];
        for (sum, added) in sums {
            *sum = sum.saturating_add(added);
        }

        self.is_dedicated |= other.is_dedicated;
        add_details(&mut self.lines, other.lines);
        add_details(&mut self.errors, other.errors);

        self.answers.extend(other.answers.into_iter().take(MAX_DETAILS).map(Detail::bounded));
        keep_largest(&mut self.answers);
    }
}

impl Detail {
    fn bounded(mut self) -> Self {
        truncate(&mut self.name, MAX_NAME);
        truncate(&mut self.example, MAX_EXAMPLE);
        self
    }
}

/// Adds up details of the same name, and keeps the largest.
fn add_details(details: &mut Vec<Detail>, added: Vec<Detail>) {
    for detail in added.into_iter().take(MAX_DETAILS).map(Detail::bounded) {
        match details.iter_mut().find(|other| other.name == detail.name) {
            Some(other) => other.amount = other.amount.saturating_add(detail.amount),
            None => details.push(detail),
        }
    }
    keep_largest(details);
}

fn keep_largest(details: &mut Vec<Detail>) {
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
    fn the_bottleneck_is_the_function_that_does_not_wait() {
        let advice = |decode: [u64; 3], model: [u64; 3]| {
            let function = |name: &str, position, [busy_ms, starved_ms, blocked_ms]: [u64; 3]| Function {
                name: name.into(),
                step: 1,
                position,
                busy_ms,
                starved_ms,
                blocked_ms,
                is_dedicated: name == "model",
                ..Function::default()
            };
            Figures::from(vec![function("decode", 1, decode), function("model", 2, model)]).lines()
        };

        let expected = [
            "decode: 0 in, 0 out",
            "  busy 30 %, starved 0 %, blocked 70 %",
            "model: 0 in, 0 out",
            "  busy 98 %, starved 2 %, blocked 0 %",
            "the bottleneck is model; give it more interpreters, GPUs or workers",
        ];
        assert_eq!(advice([3_000, 0, 7_000], [9_800, 200, 0]), expected);
        assert!(advice([9_900, 100, 0], [2_000, 8_000, 0])[4].starts_with("the bottleneck is decode; give the job"));
        assert!(advice([900, 9_100, 0], [2_000, 8_000, 0])[4].starts_with("the functions wait for their input"));
        assert_eq!(advice([5_000, 0, 5_000], [5_000, 5_000, 0]).len(), 4);
        assert_eq!(advice([300, 0, 700], [980, 20, 0]).len(), 2);
    }

    #[test]
    fn the_latest_answers_of_all_tasks_are_kept_apart_from_the_other_lines() {
        let task = |times: [u64; 2]| {
            let answer = |amount: u64| Detail { name: "'rye'".into(), example: amount.to_string(), amount };
            let answers = times.map(answer).into();
            Figures::from(vec![Function { name: "ask".into(), step: 1, position: 1, answers, ..Function::default() }])
        };
        let mut sum = task([4, 1]);
        sum.add(&task([3, 2]));

        assert_eq!(sum.answer_lines(), ["the latest answers of ask:", "  'rye' → 4", "  'rye' → 3", "  'rye' → 2"]);
        assert_eq!(sum.lines(), ["ask: 0 in, 0 out"]);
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
