//! Invariant 6: All reducers of a stage read the output of the same execution of each map. The maps of the `run-ids`
//! app emit a new number in each execution, so all keys of one input chunk must show the same number.

use std::collections::BTreeMap;

use gristmill_proto::v1::JobState;

use super::{FinishedRun, Manifest, SUCCESS, Violation, objects, violation};
use crate::apps::run_ids::{KEYS, NAME};
use crate::workload::{AcceptedJob, Phases};

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let mut found = Vec::new();
    let done = ledger.jobs.iter().filter(|(_, job)| job.state == JobState::Completed);
    let run_ids =
        done.filter(|(_, job)| job.submission.test.entry.name() == NAME && job.submission.phases != Phases::Map);

    for (id, AcceptedJob { submission: job, parts: read, .. }) in run_ids {
        let output = objects(run.store(), &format!("{}/", job.output));
        let success = output.get(&format!("{}/{SUCCESS}", job.output));
        let manifest: Option<Manifest> = success.and_then(|bytes| serde_json::from_slice(bytes).ok());
        let Some(manifest) = manifest.filter(|manifest| manifest.job == *id) else { continue };
        let stored = manifest.parts.iter().filter_map(|part| output.get(&format!("{}/{}", job.output, part.name)));
        let parts = if job.read_ahead > 0 { Vec::from_iter(read) } else { stored.collect() };
        let text: String = parts.iter().map(|bytes| String::from_utf8_lossy(bytes)).collect();
        let nonempty_inputs = job.test.files().into_iter().filter(|(_, content)| !content.is_empty());
        let wanted: Vec<String> = nonempty_inputs.map(|(name, _)| name).collect();
        if let Err(why) = agree(&text, &wanted) {
            found.push(violation(6, format!("job {id}: {why}")));
        }
    }
    found
}

/// Checks that all keys of each chunk come from the same execution of its map, and that none is missing.
fn agree(text: &str, inputs: &[String]) -> Result<(), String> {
    let mut runs = BTreeMap::<&str, Vec<&str>>::new();
    for line in text.lines() {
        let (chunk, key_and_run) =
            line.split_once(':').ok_or_else(|| format!("line '{line}' is not in the format of the app 'run-ids'"))?;
        let (_, run) = key_and_run.split_once('\t').unwrap_or_default();
        runs.entry(chunk).or_default().push(run);
    }

    for (chunk, ids) in &runs {
        if ids.len() != KEYS as usize || ids.iter().any(|run| *run != ids[0]) {
            return Err(format!("the keys of chunk {chunk} come from several runs of its map: {ids:?}"));
        }
    }

    let missing = inputs.iter().find(|input| !runs.contains_key(format!("{input}@0").as_str()));
    match missing {
        Some(input) => Err(format!("the output has no keys of {input}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_keys_of_a_chunk_come_from_one_run() {
        let text = |last: u64| -> String {
            (0..KEYS).map(|key| format!("in/a@0:{key}\t{}\n", if key + 1 == KEYS { last } else { 7 })).collect()
        };
        let inputs = ["in/a".to_string()];
        assert_eq!(agree(&text(7), &inputs), Ok(()));
        assert!(agree(&text(8), &inputs).unwrap_err().contains("chunk in/a@0 come from several runs"));
        assert!(agree(text(7).trim_end().rsplit_once('\n').unwrap().0, &inputs).is_err(), "a key is missing");
        assert!(agree("", &inputs).unwrap_err().contains("no keys of in/a"));
    }
}
