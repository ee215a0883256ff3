//! Invariant 2: Completed output equals the reference: it has each line that plain code computes from the same inputs,
//! once and in the order that the app guarantees.

use std::collections::BTreeMap;

use gristmill_proto::v1::JobState;

use super::{FinishedRun, Manifest, SUCCESS, Violation, objects, violation};
use crate::reference::App;

/// Object that lists the records a job skipped.
const BAD_RECORDS: &str = "_bad/records.jsonl";

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let mut found = Vec::new();
    for (id, job) in ledger.jobs.iter().filter(|(_, job)| job.state == JobState::Completed) {
        let output = objects(run.store(), &format!("{}/", job.submission.output));
        let manifest =
            output.get(&format!("{}/{SUCCESS}", job.submission.output)).map(|bytes| serde_json::from_slice(bytes));
        let manifest: Manifest = match manifest {
            Some(Ok(manifest)) => manifest,
            Some(Err(e)) => {
                found.push(violation(2, format!("{}/{SUCCESS} cannot be parsed: {e}", job.submission.output)));
                continue;
            }
            None => {
                found.push(violation(
                    2,
                    format!("job {id} completed, but its output {} has no {SUCCESS}", job.submission.output),
                ));
                continue;
            }
        };
        // Another job may have replaced this output.
        if manifest.job != *id {
            let may_replace = match ledger.jobs.get(&manifest.job) {
                Some(other) => other.submission.overwrite && other.submission.output == job.submission.output,
                None => ledger.unsure > 0 && !run.users.keys_last(),
            };
            if !may_replace {
                let what = format!(
                    "job {id} completed, but its output {} is that of job {}",
                    job.submission.output, manifest.job
                );
                found.push(violation(2, what));
            }
            continue;
        }
        if let Some(stray) = stray(&job.submission.output, &output, &manifest) {
            found.push(violation(2, format!("{stray} exists, but {SUCCESS} does not list it")));
        }
        let bytes = |name: &String| output.get(&format!("{}/{name}", job.submission.output));
        let parts: Vec<Option<&Vec<u8>>> = manifest.parts.iter().map(|part| bytes(&part.name)).collect();
        if !job.submission.is_predictable() {
            continue;
        }
        let bad = output.get(&format!("{}/{BAD_RECORDS}", job.submission.output)).map_or(0, |bytes| lines_in(bytes));
        let expected = run.users.expected(&job.submission);
        if bad != expected.bad_records {
            let what = format!("job {id} ({}): {bad} bad records instead of {}", job.submission, expected.bad_records);
            found.push(violation(2, what));
        }
        if let Err(why) = compare(&job.submission.app, &expected.lines, &parts) {
            found.push(violation(2, format!("job {id} ({}): {why}", job.submission)));
        }
    }
    found
}

/// Finds an object that readers would mistake for a part. Readers skip names that start with '_'.
fn stray<'o>(folder: &str, output: &'o BTreeMap<String, Vec<u8>>, manifest: &Manifest) -> Option<&'o String> {
    output.keys().find(|name| {
        let name = name.strip_prefix(folder).and_then(|name| name.strip_prefix('/')).unwrap_or(name);
        !name.starts_with('_') && manifest.parts.iter().all(|part| part.name != name)
    })
}

fn lines_in(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
}

fn compare(app: &App, want: &[String], parts: &[Option<&Vec<u8>>]) -> Result<(), String> {
    let mut lines = Vec::new();
    for (n, part) in parts.iter().enumerate() {
        let bytes = part.ok_or_else(|| format!("part {n} is missing"))?;
        let text = std::str::from_utf8(bytes).map_err(|e| format!("part {n}: {e}"))?;
        let from = lines.len();
        lines.extend(text.lines());
        if !matches!(app, App::Grep(_)) && !lines[from..].is_sorted() {
            return Err(format!("part {n} is not sorted"));
        }
    }
    if app.is_ordered() && !lines.is_sorted() {
        return Err("the parts are not sorted as a whole".into());
    }
    lines.sort_unstable();
    if lines.len() != want.len() {
        return Err(format!("{} lines instead of {}", lines.len(), want.len()));
    }
    match lines.iter().zip(want).find(|(line, want)| **line != want.as_str()) {
        Some((line, want)) => Err(format!("line '{line}' instead of '{want}'")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::ManifestPart;

    #[test]
    fn parts_hold_the_lines_of_the_reference_in_order() {
        let want: Vec<String> = ["a\t1", "b\t2", "c\t1"].map(String::from).into();
        let compared = |app: App, parts: &[&str]| {
            let parts: Vec<Vec<u8>> = parts.iter().map(|part| part.as_bytes().to_vec()).collect();
            compare(&app, &want, &parts.iter().map(Some).collect::<Vec<_>>())
        };
        let word_count = || App::WordCount;
        assert_eq!(compared(word_count(), &["b\t2\n", "a\t1\nc\t1\n"]), Ok(()));
        assert!(compared(word_count(), &["b\t2\n", "c\t1\na\t1\n"]).unwrap_err().contains("part 1 is not sorted"));
        assert!(compared(App::Sort, &["b\t2\n", "a\t1\nc\t1\n"]).unwrap_err().contains("parts are not sorted"));
        assert!(compared(word_count(), &["b\t2\n", "a\t1\n"]).unwrap_err().contains("2 lines instead of 3"));
        assert!(compared(word_count(), &["b\t2\n", "a\t1\na\t1\n"]).unwrap_err().contains("'a\t1' instead of"));
        assert!(compared(word_count(), &["b\t3\n", "a\t1\nc\t1\n"]).unwrap_err().contains("'b\t3' instead of"));
        assert!(compare(&word_count(), &want, &[None]).unwrap_err().contains("part 0 is missing"));
    }

    #[test]
    fn parts_that_the_manifest_does_not_list_are_detected() {
        let part = ManifestPart { name: "part-00000".into(), bytes: 3 };
        let manifest = Manifest { job: "j".into(), parts: vec![part] };
        let output = |names: &[&str]| names.iter().map(|name| (format!("out/a/{name}"), Vec::new())).collect();
        let mine: BTreeMap<_, _> = output(&["part-00000", SUCCESS, BAD_RECORDS]);
        assert_eq!(stray("out/a", &mine, &manifest), None);
        let more: BTreeMap<_, _> = output(&["part-00000", "part-00001", SUCCESS]);
        assert_eq!(stray("out/a", &more, &manifest).map(String::as_str), Some("out/a/part-00001"));
    }
}
