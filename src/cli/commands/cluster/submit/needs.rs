//! Parses the flags that apply to one step of a job. Their values have the form STEP=VALUE.

use std::collections::BTreeMap;

use gristmill_proto::v1::StepNeeds;

fn split(text: &str) -> Result<(String, &str), String> {
    let (step, value) =
        text.split_once('=').ok_or("begin with the name of a step and '='; `run --explain` lists the steps")?;
    Ok((step.into(), value))
}

pub(super) fn capability(text: &str) -> Result<StepNeeds, String> {
    let (step, word) = split(text)?;
    let capability = crate::cli::commands::cluster::nodes::capability(word)?;
    Ok(StepNeeds { step, requires: vec![capability], concurrency: 0 })
}

pub(super) fn concurrency(text: &str) -> Result<StepNeeds, String> {
    let (step, units) = split(text)?;
    Ok(StepNeeds { step, requires: Vec::new(), concurrency: units.parse().map_err(|_| "end with a whole number")? })
}

/// Merges the flags into one entry per step.
pub(super) fn merged<'f>(flags: impl Iterator<Item = &'f StepNeeds>) -> Vec<StepNeeds> {
    let mut steps = BTreeMap::new();
    for StepNeeds { step, requires, concurrency } in flags {
        let needs = steps.entry(step).or_insert_with(|| StepNeeds { step: step.clone(), ..StepNeeds::default() });
        needs.requires.extend_from_slice(requires);
        needs.concurrency = needs.concurrency.max(*concurrency);
    }
    steps.into_values().collect()
}
