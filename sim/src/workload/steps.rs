//! A user's job with steps. As `gristmill submit` does, the user lets the engine's driver choose the passes, and submits
//! each when the one before has completed.

use std::collections::BTreeSet;

use gristmill_cluster::control::rights::Principal;
use gristmill_cluster::node::master::MasterNode;
use gristmill_engine::data::commit::totals;
use gristmill_engine::job::{Context, Options};
use gristmill_engine::registry::Files;
use gristmill_engine::steps::{Call, Executor, Graph, Outcome, drive};
use gristmill_proto::v1 as api;

use super::{Submission, User};
use crate::marks::sometimes;
use crate::word_chain;
use crate::world::{Inline, World};

/// Gives the driver the outcomes of the passes so far, and stops it at the next. The driver is synchronous, so it starts
/// anew for each pass, as it does when an interrupted command is repeated.
struct Replay<'r> {
    done: &'r [api::JobStatus],
    /// The datasets that the driver has removed. They stay in the store, where invariants check them.
    removed: BTreeSet<String>,
}

impl Executor for Replay<'_> {
    type Error = Box<Call>;

    fn run(&mut self, call: &Call) -> Result<Outcome, Box<Call>> {
        let done = self.done.get(call.number as usize - 1).ok_or_else(|| call.clone())?;
        Ok(Outcome { records: done.output_records, bytes: done.output_bytes, counters: totals(done.counters.clone()) })
    }

    fn remove(&mut self, dataset: &str) {
        self.removed.insert(dataset.into());
    }

    fn note(&mut self, _: &str) {}
}

fn graph() -> Option<Graph> {
    let entry = word_chain::entry();
    let job = entry.job(&entry.command().get_matches_from([entry.name()]), Files::Here).ok()?;
    let context = Context { exec: &Inline, observer: &(), stop: &false.into() };
    Some(job.steps(&Options::default(), &context).ok()??.graph)
}

impl User {
    /// Runs a job with steps, pass by pass. Stops at the first pass that is not accepted or does not complete.
    pub(super) async fn job_with_steps(&mut self) {
        let graph = graph().expect("the app has steps");
        let linked = ["in/small", "in/small", "in/skewed", "in/void"][self.roll(4) as usize];
        let (prefix, reducers) = (format!("{}-pass", self.name), self.roll(4) as u32);
        let mut done = Vec::new();
        loop {
            let mut replay = Replay { done: &done, removed: BTreeSet::new() };
            let Err(call) = drive(&graph, false, &mut replay) else { return sometimes("a job with steps completes") };
            if let Some(dataset) = call.pass.reads.iter().find(|dataset| replay.removed.contains(*dataset)) {
                let what = format!("{} reads dataset {dataset}, which was removed", call.label);
                self.users.ledger().contradictions.push((21, what));
            }
            let (key, submission) =
                (format!("pass{}", call.number), Submission::of_pass(&call, linked, &prefix, reducers));
            let request = api::SubmitRequest { key: key.clone(), spec: Some(submission.spec()) };
            let submit = move |master: MasterNode<World>, who: Principal| {
                let request = request.clone();
                async move { master.submit(&who, request).await }
            };
            let Some(job) = self.submit(&key, &submission, submit).await else { return };
            self.await_end(&job, None).await;
            let Some(status) = self.users.ledger().jobs.get(&job).and_then(|job| job.completed.clone()) else { return };
            done.push(*status);
        }
    }
}
