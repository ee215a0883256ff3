//! The pass of a step that [concatenates](crate::steps::Step::concatenates): it copies the records of datasets, one
//! after the other, into parts of even size. No user code runs.

use std::path::Path;

use super::division::Layout;
use super::{Attempt, AttemptError, Counters, Failed, Input, Reduces, Runner, RunnerJob, Session, Shape, Stage};
use crate::error::Error;
use crate::graph::Pass;
use crate::report::Context;

impl RunnerJob {
    /// Creates the job of such a pass. If `parts` is `None`, the number of parts depends on the size of the datasets.
    pub fn concatenating(pass: &Pass, parts: Option<u32>) -> Self {
        let lazy = false;
        let mut job = Self::new(Box::new(Copying), Shape::Packed, Reduces::None, None, lazy);
        job.reads_records = true;
        job.writes_records = true;
        job.has_even_tasks = true;
        job.writes_only_parts = true;
        job.layout = Layout::Even(pass.clone(), parts);
        job
    }
}

struct Copying;

impl Runner for Copying {
    fn prepare(&self, _: &Path, _: &Context<'_>) -> Result<(), Error> {
        Ok(())
    }

    fn has(&self, stage: Stage) -> bool {
        stage == Stage::Map
    }

    fn attempts(&self, _: Stage) -> u32 {
        1
    }

    fn begin<'r>(&'r self, _: &Attempt<'r>) -> Result<Box<dyn Session + 'r>, AttemptError> {
        Ok(Box::new(Self))
    }

    fn keep(&self, _: &Attempt<'_>, _: &mut Input<'_>) -> Option<String> {
        None
    }
}

impl Session for Copying {
    fn exchange(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<usize, Failed> {
        out.extend_from_slice(input);
        Ok(input.len())
    }

    fn finish(&mut self, _: &mut Vec<u8>) -> Result<Option<Counters>, Failed> {
        Ok(Some(Counters::new()))
    }
}
