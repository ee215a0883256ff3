//! Invariant 2: The output of a completed job equals the reference. It contains exactly the lines that plain code
//! computes from the same inputs, in the order that the app guarantees.

use std::collections::BTreeMap;

use gristmill_engine::job::results::only_in;
use gristmill_proto::v1::{JobState, JobStatus};

use super::{FinishedRun, Manifest, ManifestPart, SUCCESS, Violation, is_one_of, objects, same, violation};
use crate::causes::Cause;
use crate::formats;
use crate::harness::{Expected, Order};
use crate::workload::AcceptedJob;

/// Marks an output whose parts are being copied.
const PUBLISHING: &str = "_PUBLISHING";
/// Object that lists the records a job skipped.
const BAD_RECORDS: &str = "_bad/records.jsonl";

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let mut found = Vec::new();
    let creating = ledger.jobs.iter().filter(|(_, job)| job.submission.growth.is_none());
    for (id, job) in creating.filter(|(_, job)| job.state == JobState::Completed) {
        if job.submission.read_ahead > 0 {
            let candidates = run.users.inputs.expected(&job.submission);
            if let Err(why) = is_one_of(&candidates, |expected| was_read(job, expected)) {
                found.push(violation(2, format!("job {id} ({}): {why}", job.submission)));
            }
            continue;
        }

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
                let what = format!("job {id} completed, but its output {} has no {SUCCESS}", job.submission.output);
                found.push(violation(2, what));
                continue;
            }
        };

        // Another job may have replaced this output.
        if manifest.job != *id {
            let may_replace = match ledger.jobs.get(&manifest.job) {
                Some(other) => other.submission.overwrite && other.submission.output == job.submission.output,
                None => ledger.max_unknown_jobs > 0 && !run.users.keys_are_unexpired(),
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

        // A late write of an earlier leader may leave the `_PUBLISHING` marker behind. Readers ignore it.
        let has_marker = output.contains_key(&format!("{}/{PUBLISHING}", job.submission.output));
        let mut writers = ledger.jobs.iter().filter(|(_, other)| other.submission.output == job.submission.output);
        let may_write_late = writers.any(|(writer, _)| {
            let (from, to) = ledger.lifetime(writer);
            run.cluster.causes.touch(&[Cause::Master, Cause::Silence, Cause::Store], from, to)
        });
        if has_marker && !may_write_late && ledger.max_unknown_jobs == 0 {
            found.push(violation(2, format!("job {id} completed, but its output still has {PUBLISHING}")));
        }

        let is_right = |expected: &Expected| {
            check_manifest(&manifest, &job.status, job.submission.extension())?;
            check_folder(&job.submission.output, &output, &manifest, expected)?;
            match &job.submission.keep {
                Some(folder) => has_steps(run, folder, expected),
                None => Ok(()),
            }
        };
        if let Err(why) = is_one_of(&run.users.inputs.expected(&job.submission), is_right) {
            found.push(violation(2, format!("job {id} ({}): {why}", job.submission)));
        }
    }
    found
}

/// Checks the parts that the reader of a stream has received.
fn was_read(job: &AcceptedJob, expected: &Expected) -> Result<(), String> {
    let Some(lines) = &expected.lines else { return Ok(()) };
    let name = format!("part{}", job.submission.extension());
    let parts = job.parts.iter().map(|part| formats::lines(&name, part)).collect::<Result<Vec<_>, _>>()?;
    compare(expected.order, lines, &Vec::from_iter(parts.iter().map(Some)))
}

/// Checks that a manifest agrees with the status of its job, and that its parts have this extension.
fn check_manifest(manifest: &Manifest, status: &JobStatus, extension: String) -> Result<(), String> {
    let app = status.spec.as_ref().and_then(|spec| spec.app.as_ref()).map_or("", |app| &app.name);
    same!((&*manifest.app, manifest.bad_records), (app, status.bad_records));
    same!((manifest.records, manifest.bytes), (status.output_records, status.output_bytes));
    if status.steps.is_empty() {
        same!(manifest.counters, status.all_counters());
    }

    // Failed and repeated attempts add nothing. Tasks that ran before an upgrade have no figures.
    same!(status.functions.iter().find(|function| function.rows_in > status.output_records), None);

    let is_misnamed = |(n, part): &(usize, &ManifestPart)| {
        let is_named = part.name.starts_with(&format!("part-{n:05}")) && part.name.ends_with(&extension);
        !manifest.segments && !is_named
    };
    same!(manifest.parts.iter().enumerate().find(is_misnamed), None);
    Ok(())
}

/// Decodes a part into lines, and checks its checksum and record count against the manifest.
fn lines_of(part: &ManifestPart, bytes: &[u8]) -> Result<Vec<u8>, String> {
    let lines = formats::lines(&part.name, bytes)?;
    same!(part.crc32c, crc32c::crc32c(&formats::unpacked(&part.name, bytes)?));
    same!(part.records, lines.iter().filter(|byte| **byte == b'\n').count() as u64);
    Ok(lines)
}

/// Checks the objects of an output folder.
fn check_folder(
    folder: &str,
    output: &BTreeMap<String, Vec<u8>>,
    manifest: &Manifest,
    expected: &Expected,
) -> Result<(), String> {
    let prefix_len = folder.len() + 1;
    let mut output: BTreeMap<&str, _> = output.iter().map(|(name, bytes)| (&name[prefix_len..], bytes)).collect();

    let mut stored_parts = Vec::new();
    for part in &manifest.parts {
        stored_parts.push(output.remove(part.name.as_str()));
    }

    for (name, content) in &expected.side_files {
        let stored = output.remove(name.as_str());
        if stored != Some(content) {
            return Err(format!("side file {name} is missing or wrong"));
        }
    }

    // Readers skip names that start with '_', and would mistake all others for parts.
    if let Some(stray) = output.keys().find(|name| !name.starts_with('_')) {
        return Err(format!("{stray} exists, but {SUCCESS} does not list it"));
    }

    let Some(lines) = &expected.lines else { return Ok(()) };
    let mut parts = Vec::new();
    for (part, stored) in manifest.parts.iter().zip(stored_parts) {
        match stored {
            Some(bytes) => parts.push(Some(lines_of(part, bytes)?)),
            None => parts.push(None),
        }
    }

    let bad = output.get(BAD_RECORDS).map_or(0, |bytes| bytes.iter().filter(|byte| **byte == b'\n').count() as u64);
    if bad != expected.bad_records {
        return Err(format!("{bad} bad records instead of {}", expected.bad_records));
    }

    let parts: Vec<_> = parts.iter().map(Option::as_ref).collect();
    compare(expected.order, lines, &parts)
}

/// Checks the intermediate results that the job was asked to keep in `folder`, for each step.
fn has_steps(run: &FinishedRun<'_>, folder: &str, expected: &Expected) -> Result<(), String> {
    for (step, lines) in &expected.steps {
        let stored = objects(run.store(), &format!("{folder}/{step}/part-"));
        let parts: Vec<_> = stored.values().map(Some).collect();
        compare(Order::None, lines, &parts).map_err(|why| format!("kept {step}: {why}"))?;
    }
    Ok(())
}

fn compare(order: Order, want: &[String], parts: &[Option<&Vec<u8>>]) -> Result<(), String> {
    let mut texts = Vec::new();
    for (n, part) in parts.iter().enumerate() {
        let bytes = part.ok_or_else(|| format!("part {n} is missing"))?;
        texts.push(String::from_utf8_lossy(bytes));
    }

    let mut lines = Vec::new();
    for (n, part) in texts.iter().enumerate() {
        let from = lines.len();
        lines.extend(part.split_terminator('\n'));
        if order != Order::None && !lines[from..].is_sorted() {
            return Err(format!("part {n} is not sorted"));
        }
    }

    if order == Order::Whole && !lines.is_sorted() {
        return Err("the parts are not sorted as a whole".into());
    }
    if lines.len() != want.len() {
        return Err(format!("{} lines instead of {}", lines.len(), want.len()));
    }

    lines.sort_unstable();
    if lines == want {
        return Ok(());
    }

    let lines = lines.join("\n") + "\n";
    let want = want.join("\n") + "\n";
    match only_in(&lines, &want).zip(only_in(&want, &lines)).next() {
        Some((line, want)) => Err(format!("line '{line}' instead of '{want}'")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_hold_the_lines_of_the_reference_in_order() {
        let want: Vec<String> = ["a\t1", "b\t2", "c\t1"].map(String::from).into();
        let compared = |order, parts: &[&str]| {
            let parts: Vec<Vec<u8>> = parts.iter().map(|part| part.as_bytes().to_vec()).collect();
            compare(order, &want, &parts.iter().map(Some).collect::<Vec<_>>())
        };
        assert_eq!(compared(Order::EachPart, &["b\t2\n", "a\t1\nc\t1\n"]), Ok(()));
        assert!(compared(Order::EachPart, &["b\t2\n", "c\t1\na\t1\n"]).unwrap_err().contains("part 1 is not sorted"));
        assert!(compared(Order::Whole, &["b\t2\n", "a\t1\nc\t1\n"]).unwrap_err().contains("parts are not sorted"));
        assert!(compared(Order::EachPart, &["b\t2\n", "a\t1\n"]).unwrap_err().contains("2 lines instead of 3"));
        assert!(compared(Order::EachPart, &["b\t2\n", "a\t1\na\t1\n"]).unwrap_err().contains("'a\t1' instead of"));
        assert!(compared(Order::EachPart, &["b\t3\n", "a\t1\nc\t1\n"]).unwrap_err().contains("'b\t3' instead of"));
        assert!(compare(Order::None, &want, &[None]).unwrap_err().contains("part 0 is missing"));
    }

    #[test]
    fn parts_that_the_manifest_does_not_list_are_detected() {
        let part = ManifestPart { name: "part-00000".into(), bytes: 3, ..Default::default() };
        let manifest = Manifest { job: "j".into(), parts: vec![part], ..Default::default() };
        let output = |names: &[&str]| names.iter().map(|name| (format!("out/a/{name}"), Vec::new())).collect();
        let check = |names| check_folder("out/a", &output(names), &manifest, &Expected::default());
        assert_eq!(check(&["part-00000", SUCCESS, BAD_RECORDS]), Ok(()));
        assert!(check(&["part-00000", "part-00001", SUCCESS]).unwrap_err().starts_with("part-00001 exists"));
    }
}
