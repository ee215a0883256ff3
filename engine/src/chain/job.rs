//! The [`Job`] of a whole chain. On one machine, this job runs the passes itself. On a cluster, the masters start each
//! pass instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Chain;
use crate::app::Format;
use crate::error::Error;
use crate::input::Input;
use crate::job::map_only::MapJob;
use crate::job::{Context, Job, Mistake, Options, Plan, Report, Target};
use crate::steps::flags::{InputFlags, PassFlags};
use crate::steps::local::LocalJob;
use crate::steps::{Graph, Pass, Steps};

// Not a doc comment: clap would use that as the app's help.
#[derive(clap::Args)]
pub(crate) struct ChainFlags<F: clap::Args> {
    #[command(flatten)]
    pub(crate) app_flags: F,
    #[command(flatten)]
    _inputs: InputFlags,
    #[command(flatten)]
    pub(crate) passes: PassFlags,
}

impl Chain {
    /// Builds the job of `pass`, or the job of the whole chain if `pass` is `None`.
    pub(crate) fn into_job(self: Arc<Self>, pass: Option<Pass>) -> Result<Box<dyn Job>, String> {
        let graph = self.graph()?;
        let chain = self;
        match pass {
            Some(pass) => chain.job(&pass),
            None => Ok(Box::new(ChainJob { chain, graph })),
        }
    }
}

struct ChainJob {
    chain: Arc<Chain>,
    graph: Graph,
}

impl ChainJob {
    fn all_steps(&self) -> Steps {
        let chain = self.chain.clone();
        Steps { graph: self.graph.clone(), job: Box::new(move |pass| chain.job(pass)), flags: Vec::new() }
    }
}

impl Job for ChainJob {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        let placeholder =
            MapJob { format: Format::Lines, map: Box::new(|_, _| ()), is_hidden: false, takes_batches: false };
        placeholder.plan(inputs, options, threads)
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        let inputs = self.graph.assign(BTreeMap::new(), inputs).map_err(Error::Usage)?;
        let job = LocalJob { app, steps: &self.all_steps(), inputs, options, keep: None };
        job.run(target, context)
    }

    fn steps(&self, _: &Options, _: &Context<'_>) -> Result<Option<Steps>, Error> {
        Ok(Some(self.all_steps()))
    }

    fn audit(&self, inputs: &[Vec<Input>], options: &Options, context: &Context<'_>) -> Result<Vec<Mistake>, Error> {
        self.chain.audit(inputs, options, context)
    }

    fn graph(&self) -> Option<Graph> {
        Some(self.graph.clone())
    }
}
