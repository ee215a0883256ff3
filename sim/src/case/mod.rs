//! A run saved as a JSON file: its seed, its plan and the invariants that it broke. It can be replayed, shrunk and
//! explained.

mod shrink;

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::plan::{Plan, tree};
use crate::run::{Outcome, run};
use shrink::Verdict;

/// A saved run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Case {
    /// Human-readable description of the case.
    #[serde(default)]
    pub about: String,
    /// Seed for all random choices that the plan does not fix.
    pub seed: u64,
    /// Whether the plan was made with a subset of the kinds of faults.
    pub swarm: bool,
    /// Whether the plan was made for a large cluster.
    #[serde(default)]
    pub large: bool,
    /// Invariants that were broken when the case was saved.
    #[serde(default)]
    pub invariants: Vec<u8>,
    /// Size of the cluster, workload and faults.
    pub plan: Plan,
}

/// The numbers of the invariants that an outcome breaks.
pub fn broken_invariants(outcome: &Outcome) -> Vec<u8> {
    let mut numbers: Vec<u8> = outcome.violations.iter().map(|violation| violation.invariant).collect();
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

impl Case {
    /// Generates the case of a seed: see `tree`.
    pub fn from_seed(seed: u64, swarm: bool, large: bool) -> Self {
        let plan = tree(seed, swarm, large).current();
        Self { about: String::new(), seed, swarm, large, invariants: Vec::new(), plan }
    }

    pub fn run(&self) -> Outcome {
        run(self.seed, &self.plan)
    }

    /// Reads a case from a JSON file.
    ///
    /// # Errors
    /// A one-line message if the file cannot be read or is not a case.
    pub fn read(file: &Path) -> Result<Self, String> {
        let bytes = fs::read(file).map_err(|e| format!("cannot read {}: {e}", file.display()))?;
        serde_json::from_slice(&bytes).map_err(|e| format!("{} is not a case: {e}", file.display()))
    }

    /// Writes the case to a JSON file.
    ///
    /// # Errors
    /// A one-line message if the file cannot be written.
    pub fn write(&self, file: &Path) -> Result<(), String> {
        let text = serde_json::to_string_pretty(self).map_err(|e| e.to_string())?;
        fs::write(file, text + "\n").map_err(|e| format!("cannot write {}: {e}", file.display()))
    }

    /// Removes faults, users, jobs, features and machines from the plan, as long as the run still breaks one of the same
    /// invariants and has no more jobs. After each run, `more` is called with the number of remaining faults, and
    /// shrinking stops if it returns `false`. The result can be shrunk further.
    ///
    /// # Errors
    /// If the run breaks no invariant.
    pub fn shrink(&self, more: impl FnMut(usize) -> bool) -> Result<Self, String> {
        let judge = |plan: &Plan| {
            let outcome = run(self.seed, plan);
            let (jobs, _) = outcome.jobs;
            Verdict { invariants: broken_invariants(&outcome), jobs }
        };

        let first = judge(&self.plan);
        if first.invariants.is_empty() {
            return Err("nothing to shrink: this case breaks no invariant".into());
        }

        let (plan, invariants) = shrink::smallest_plan(self.plan.clone(), first, judge, more);
        Ok(Self { invariants, plan, ..self.clone() })
    }
}
