//! Whether a job has found any records in its input.
//!
//! The answer travels among the counters, because those already reach every place that needs it: the next pass, the
//! leader of a cluster and the Python package. Only a task that lacks records adds such a *mark*, so that a worker of an
//! earlier release never looks empty.

use serde::{Deserialize, Serialize};

use super::Counters;

/// What a task or a job has found in its input. The order is from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intake {
    /// No record. A header, blank lines and an empty JSON array are not records.
    Empty,
    /// Only bad records, which were skipped.
    Unreadable,
    /// Records in some of the job's named inputs, and none in others.
    Partial,
    /// Records.
    Records,
}

/// The counter of each intake, from most to least. `python/gristmill/_task/intake.py` has the same names.
const MARKS: [(Intake, &str); 3] = [
    (Intake::Partial, "gristmill:input partial"),
    (Intake::Unreadable, "gristmill:input unreadable"),
    (Intake::Empty, "gristmill:input empty"),
];

/// Whether a counter is the mark of an intake.
pub fn is_mark(counter: &str) -> bool {
    MARKS.iter().any(|(_, name)| *name == counter)
}

/// Removes the marks from counters that a user will see.
pub fn unmark<N>(counters: &mut std::collections::BTreeMap<String, N>) {
    for (_, name) in MARKS {
        counters.remove(name);
    }
}

impl Intake {
    /// The intake of a job on one machine, or of a job with steps.
    pub fn of(counters: &Counters) -> Self {
        Self::of_tasks(counters, 1)
    }

    /// The intake of `tasks` map tasks together, from the sums of their counters.
    pub fn of_tasks(counters: &Counters, tasks: u64) -> Self {
        let mut marked_tasks: u64 = 0;
        let mut most = Self::Empty;
        for (intake, name) in MARKS {
            if let Some(count) = counters.get(name) {
                marked_tasks = marked_tasks.saturating_add(count.unsigned_abs());
                most = most.max(intake);
            }
        }
        if marked_tasks < tasks { Self::Records } else { most }
    }

    /// The intake of a job whose named inputs have these intakes.
    pub(crate) fn of_inputs(inputs: &[Self]) -> Self {
        let least = inputs.iter().min().copied().unwrap_or(Self::Records);
        let most = inputs.iter().max().copied().unwrap_or(Self::Records);
        if most == Self::Records && least != Self::Records { Self::Partial } else { most }
    }

    /// Makes this the only mark among the counters.
    pub fn mark(self, counters: &mut Counters) {
        unmark(counters);
        if let Some((_, name)) = MARKS.iter().find(|(intake, _)| *intake == self) {
            counters.insert((*name).into(), 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Intake::{Empty, Partial, Records, Unreadable};
    use super::*;

    #[test]
    fn one_task_with_records_is_enough_but_one_input_is_not() {
        for (intakes, of_tasks, of_inputs) in [
            (&[Empty, Empty][..], Empty, Empty),
            (&[Empty, Unreadable], Unreadable, Unreadable),
            (&[Empty, Records, Unreadable], Records, Partial),
            (&[Partial, Partial], Partial, Partial),
            (&[Records, Records], Records, Records),
        ] {
            let mut sums = Counters::new();
            for intake in intakes {
                let mut counters = Counters::new();
                intake.mark(&mut counters);
                for (name, count) in counters {
                    *sums.entry(name).or_default() += count;
                }
            }
            assert_eq!(Intake::of_tasks(&sums, intakes.len() as u64), of_tasks, "{intakes:?}");
            assert_eq!(Intake::of_inputs(intakes), of_inputs, "{intakes:?}");
        }
    }
}
