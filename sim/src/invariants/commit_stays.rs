//! Invariants 8 and 10: A job commits once, and late writes never change visible output. A published output stays the
//! same until another job replaces it, and a replaced output does not come back.

use std::collections::BTreeMap;

use gristmill_cluster::store::Memory;
use gristmill_proto::v1::JobState;

use super::whole_output::output_of;
use super::{FinishedRun, Manifest, SUCCESS, Violation, objects, violation};
use crate::marks::sometimes;
use crate::store::Change;

/// A failed or cancelled job must not be published.
pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    let ended = |id: &String| ledger.jobs.get(id).map_or(JobState::Unspecified, |job| job.state);
    super::published(run.store()).filter_map(|id| check_published_state(&id, ended(&id))).collect()
}

fn check_published_state(published: &str, state: JobState) -> Option<Violation> {
    if matches!(state, JobState::Failed | JobState::Cancelled) {
        return Some(violation(8, format!("job {published} is {state:?}, but its output is published")));
    }
    None
}

#[derive(Default)]
pub(super) struct Watch {
    outputs: BTreeMap<String, PublishedOutput>,
}

#[derive(Default)]
struct PublishedOutput {
    /// Jobs that published this output, oldest first.
    jobs: Vec<String>,
    /// Parts of the newest job: names and content.
    parts: BTreeMap<String, Vec<u8>>,
}

impl Watch {
    pub(super) fn changed(&mut self, change: &Change, store: &Memory) -> Option<Violation> {
        let output = output_of(change.name().as_str())?;
        let contents = objects(store, &format!("{output}/"));
        let manifest =
            contents.get(&format!("{output}/{SUCCESS}")).map(|bytes| serde_json::from_slice::<Manifest>(bytes));
        let published = self.outputs.entry(output.to_string()).or_default();
        let Some(Ok(manifest)) = manifest else {
            let newest = published.jobs.last();
            return newest
                .map(|job| violation(10, format!("output {output} of job {job} disappeared after {change:?}")));
        };

        let mut parts = BTreeMap::new();
        for part in &manifest.parts {
            if let Some(content) = contents.get(&format!("{output}/{}", part.name)) {
                parts.insert(part.name.clone(), content.clone());
            }
        }

        if published.jobs.last() == Some(&manifest.job) {
            if published.parts == parts {
                return None;
            }

            published.parts = parts;
            return Some(violation(10, format!("output {output} of job {} changed after {change:?}", manifest.job)));
        }

        if !published.jobs.is_empty() {
            sometimes("an output replaces another");
        }

        let has_returned = published.jobs.contains(&manifest.job);
        let job = manifest.job;
        published.jobs.push(job.clone());
        published.parts = parts;
        if has_returned {
            let what = format!("output {output} is again that of the earlier job {job} after {change:?}");
            return Some(violation(8, what));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt as _;
    use gristmill_cluster::store::{Name, Publish, Store as _};

    use super::*;
    use crate::runtime::Simulation;

    fn put(store: &Memory, name: &str, bytes: &str) -> Change {
        let name = Name::new(name).unwrap();
        let _ = store.delete(&name, None).now_or_never();
        store.put(&name, Arc::new(bytes.as_bytes().to_vec())).now_or_never().unwrap().unwrap();
        Change::Put(name)
    }

    fn success(store: &Memory, job: &str) -> Change {
        let manifest = format!(r#"{{"job":"{job}","parts":[{{"name":"part-00000","bytes":1}}]}}"#);
        put(store, "out/a/_SUCCESS", &manifest)
    }

    #[test]
    fn published_output_stays_until_another_job_replaces_it() {
        let _simulation = Simulation::new(0);
        let (store, mut watch) = (Memory::new(Publish::Copy), Watch::default());
        let mut see = |change: &Change| watch.changed(change, &store).map(|found| found.invariant);
        assert_eq!(see(&put(&store, "out/a/part-00000", "1")), None);
        assert_eq!(see(&success(&store, "j-1")), None);
        assert_eq!(see(&put(&store, "out/a/part-00000", "2")), Some(10), "a late copy");
        assert_eq!(see(&success(&store, "j-2")), None);
        assert_eq!(see(&success(&store, "j-1")), Some(8), "again");
        let name = Name::new("out/a/_SUCCESS").unwrap();
        store.delete(&name, None).now_or_never().unwrap().unwrap();
        assert_eq!(see(&Change::Deleted(name)), Some(10));
    }

    #[test]
    fn cancelled_jobs_are_not_published() {
        assert_eq!(check_published_state("j", JobState::Completed), None);
        assert_eq!(check_published_state("j", JobState::Cancelled).map(|found| found.invariant), Some(8));
    }
}
