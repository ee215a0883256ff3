//! The steps whose reduce this program performs itself, without an interpreter.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::join::ByName;
use super::sort::{Descends, Sort};

#[derive(Clone, Debug)]
pub(super) enum Native {
    Sort(Sort),
    /// A join by the names of columns.
    Join(ByName),
    /// A concatenation into this number of parts.
    Parts(u32),
}

impl Native {
    /// Whether a task that reads the step's result must get whole parts.
    pub(super) fn has_whole_parts(&self) -> bool {
        match self {
            Self::Sort(sort) => sort.marks_keys,
            Self::Join(_) => false,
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
}

/// Reads the native steps from the JSON of a plan, by step number.
pub(super) fn parse(plan: &str) -> serde_json::Result<BTreeMap<usize, Native>> {
    let Tables { sorts, firsts, groups, joins, parts } = serde_json::from_str(plan)?;

    let mut steps = BTreeMap::new();
    for (step, descends) in sorts {
        let sort = Sort { descends, keeps_first: firsts.contains(&step), marks_keys: groups.contains(&step) };
        steps.insert(step, Native::Sort(sort));
    }
    for (step, join) in joins {
        steps.insert(step, Native::Join(join));
    }
    for (step, count) in parts {
        steps.insert(step, Native::Parts(count));
    }
    Ok(steps)
}
