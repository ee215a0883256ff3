//! The mistakes that `gristmill check` looks for. Each probe has two ways to run a function, which must give the same
//! result, and the message to print if the results differ.

use super::Allowed;
use crate::trial::{Combining, Function, Kind, Order, Tasks, Variation};

pub(super) struct Probe {
    /// The kind of function that the probe tests.
    pub(super) kind: Kind,
    /// The settings of the two runs, each with its label, which follows the word "result" in the report.
    pub(super) runs: [(Variation, &'static str); 2],
    /// The text that follows the function's name in the report.
    pub(super) mistake: &'static str,
    pub(super) advice: &'static str,
}

impl Probe {
    /// The settings of the second run, which is compared with the first.
    fn varied(&self) -> Variation {
        let [_, (varied, _)] = self.runs;
        varied
    }

    pub(super) fn splits(&self) -> bool {
        self.varied().tasks == Tasks::Split
    }

    pub(super) fn applies_to(&self, function: &Function) -> bool {
        if function.id.kind != self.kind {
            return false;
        }
        if self.splits() { function.reads_splits } else { true }
    }

    /// The value of `--allow` that disables this probe.
    pub(super) fn allowed_by(&self) -> Option<Allowed> {
        let reorders = self.varied().order != Order::Input;
        if reorders {
            Some(Allowed::Order)
        } else if self.splits() {
            Some(Allowed::Splits)
        } else {
            None
        }
    }
}

const fn variation(combining: Combining, order: Order) -> Variation {
    Variation { combining, order, ..Variation::PLAIN }
}

const UNCOMBINED: Variation = variation(Combining::Never, Order::Input);

/// Two identical runs. No function is varied: the first function whose output differs is at fault.
pub(super) const AGAIN: Probe = Probe {
    kind: Kind::Map,
    runs: [(UNCOMBINED, "of one run"), (UNCOMBINED, "of another run")],
    mistake: "gives different results for the same input",
    advice: "A task may run more than once, so its output must not depend on chance or on the time.",
};

const fn combining(reference: (Variation, &'static str), combining: Combining, label: &'static str) -> Probe {
    let (Variation { order, .. }, _) = reference;
    Probe {
        kind: Kind::Combine,
        runs: [reference, (variation(combining, order), label)],
        mistake: "changes the result",
        advice: "Any values of a key may be combined, any number of times. Reducing the output must give the same as \
                 reducing the values.",
    }
}

const fn repeating(kind: Kind) -> Probe {
    let repeated = Variation { tasks: Tasks::Repeated, ..Variation::PLAIN };
    Probe {
        kind,
        runs: [(Variation::PLAIN, "if each task runs once"), (repeated, "if each task runs a second time")],
        mistake: "keeps state, or depends on the attempt",
        advice: "An interpreter runs many tasks, and a task may run again. Results must not depend on globals, or on \
                 the attempt's number.",
    }
}

const fn ordering(order: Order, label: &'static str) -> Probe {
    Probe {
        kind: Kind::Reduce,
        runs: [(UNCOMBINED, "with the values in input order"), (variation(Combining::Never, order), label)],
        mistake: "depends on the order of values",
        advice: "Sort the values, or break ties. If the job may rely on their order, add --allow order.",
    }
}

const SPLITTING: Probe = Probe {
    kind: Kind::Map,
    runs: [
        (Variation::PLAIN, "with one task for each file"),
        (Variation { tasks: Tasks::Split, ..Variation::PLAIN }, "with a new task at"),
    ],
    mistake: "depends on where its input is split",
    advice: "A large file is split among tasks, at any record. If the job's files are always small, add --allow splits.",
};

const WITHOUT_COMBINING: (Variation, &str) = (UNCOMBINED, "without combining");

/// All probes, in the order in which they run. The order matters: a faulty function also makes later probes fail, and
/// those probes would blame the wrong function.
pub(super) const PROBES: [Probe; 9] = [
    combining(WITHOUT_COMBINING, Combining::Once, "with all values of a key combined"),
    combining(WITHOUT_COMBINING, Combining::Apart, "with the first value of a key combined apart from the others"),
    combining(WITHOUT_COMBINING, Combining::Twice, "with the combined values combined again"),
    repeating(Kind::Map),
    repeating(Kind::Reduce),
    SPLITTING,
    ordering(Order::Reversed, "with the values reversed"),
    ordering(Order::Rotated, "with the first value last"),
    combining(
        (variation(Combining::Never, Order::Reversed), "with the values reversed, without combining"),
        Combining::Once,
        "with the values reversed and combined",
    ),
];
