//! The steps whose reduce this program performs itself, without an interpreter.

use std::collections::BTreeMap;

use gristmill_engine::order::Ties;
use gristmill_engine::row::Types;
use gristmill_engine::totals::{Merge, Results, Totals};
use serde::Deserialize;

use super::join::ByName;
use super::sort::{Descends, Sort};
use crate::python::codec::key;

#[derive(Clone, Debug)]
pub(super) enum Native {
    Sort(Sort),
    /// A join by the names of columns.
    Join(ByName),
    /// A concatenation into this number of parts.
    Parts(u32),
    Totals(Merging),
}

/// A step that merges the partials of totals.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Merging {
    totals: Totals,
    /// Whether its result is the finished totals.
    is_last: bool,
    /// The columns of the input whose types are certain.
    #[serde(default)]
    input_types: Types,
}

impl Merging {
    pub(super) fn app(&self) -> Merge {
        Merge::new(&self.totals, key::encode_cell, self.is_last)
    }

    /// The reader of its result.
    pub(super) fn results(&self) -> Results {
        Results::new(&self.totals, self.totals.result_types(&self.input_types))
    }
}

impl Native {
    /// Whether the size of its input depends on threads and memory. Its division into parts then does too, which must
    /// not show in the tasks that read them.
    pub(super) fn reads_combined_rows(&self) -> bool {
        matches!(self, Self::Totals(_))
    }

    /// Whether a task that reads the step's result must get whole parts.
    pub(super) fn has_whole_parts(&self) -> bool {
        match self {
            Self::Sort(sort) => sort.ties == Ties::Mark,
            Self::Join(_) | Self::Totals(_) => false,
            Self::Parts(_) => true,
        }
    }
}

/// How the JSON of a plan describes these steps: in tables by step number.
#[derive(Deserialize)]
struct Tables {
    /// The direction of each sorting step.
    sorts: BTreeMap<usize, Descends>,
    /// The sorting steps that keep only the first record of each key.
    #[serde(default)]
    firsts: Vec<usize>,
    /// The sorting steps that mark where each key begins.
    #[serde(default)]
    groups: Vec<usize>,
    #[serde(default)]
    joins: BTreeMap<usize, ByName>,
    #[serde(default)]
    parts: BTreeMap<usize, u32>,
    #[serde(default)]
    totals: BTreeMap<usize, Merging>,
}

/// Reads the native steps from the JSON of a plan, by step number.
pub(super) fn parse(plan: &str) -> serde_json::Result<BTreeMap<usize, Native>> {
    let Tables { sorts, firsts, groups, joins, parts, totals } = serde_json::from_str(plan)?;

    let mut steps = BTreeMap::new();
    for (step, descends) in sorts {
        let ties = if firsts.contains(&step) {
            Ties::First
        } else if groups.contains(&step) {
            Ties::Mark
        } else {
            Ties::Keep
        };
        steps.insert(step, Native::Sort(Sort { descends, ties }));
    }
    for (step, join) in joins {
        steps.insert(step, Native::Join(join));
    }
    for (step, count) in parts {
        steps.insert(step, Native::Parts(count));
    }
    for (step, merging) in totals {
        steps.insert(step, Native::Totals(merging));
    }
    Ok(steps)
}
