//! A run saved as a JSON file: its seed, its plan and the invariants that it broke. It can be replayed, shrunk and
//! explained.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::plan::{Plan, tree};
use crate::run::{Outcome, run};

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

#[doc(hidden)]
pub use broken_invariants as broken;

impl Case {
    /// Generates the case of a seed: see [`tree`].
    pub fn from_seed(seed: u64, swarm: bool, large: bool) -> Self {
        let plan = tree(seed, swarm, large).current();
        Self { about: String::new(), seed, swarm, large, invariants: Vec::new(), plan }
    }

    #[doc(hidden)]
    pub fn of(seed: u64, swarm: bool, large: bool) -> Self {
        Self::from_seed(seed, swarm, large)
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

    /// Lets proptest simplify the plan as long as the run still breaks one of the same invariants. After each run,
    /// `more` is called with the number of remaining faults, and shrinking stops if it returns `false`.
    ///
    /// # Errors
    /// If the run breaks no invariant, or if the plan is not the one that its seed generates: only generated plans can
    /// be simplified.
    pub fn shrink(&self, mut more: impl FnMut(usize) -> bool) -> Result<Self, String> {
        let mut tree = tree(self.seed, self.swarm, self.large);
        if tree.current() != self.plan {
            return Err("cannot shrink this case: its plan is not the one that its seed generates".into());
        }

        let wanted = broken_invariants(&self.run());
        if wanted.is_empty() {
            return Err("nothing to shrink: this case breaks no invariant".into());
        }

        let mut smallest = Self { invariants: wanted.clone(), ..self.clone() };
        let mut simpler = tree.simplify();
        while simpler {
            let plan = tree.current();
            let broken = broken_invariants(&run(self.seed, &plan));
            if broken.iter().any(|number| wanted.contains(number)) {
                smallest = Self { invariants: broken, plan, ..smallest };
                simpler = tree.simplify();
            } else {
                simpler = tree.complicate();
            }

            if !more(smallest.plan.faults.len()) {
                break;
            }
        }
        Ok(smallest)
    }
}
