//! Checks the functions of a chain for mistakes. Runs the chain's passes, and [audits](Job::audit) each pass on its
//! input just before the pass runs.

use std::sync::{Arc, Mutex};

use super::Chain;
use crate::error::Error;
use crate::input::Input;
use crate::job::audit::SEES_ORDER;
use crate::job::{Context, Job, Mistake, Options, Plan, Report, Target};
use crate::steps::local::LocalJob;
use crate::steps::{Pass, Steps, Writes};
use crate::sync::lock;

impl Chain {
    /// See [`Job::audit`].
    pub(super) fn audit(
        self: &Arc<Self>,
        inputs: &[Vec<Input>],
        options: &Options,
        context: &Context<'_>,
    ) -> Result<Vec<Mistake>, Error> {
        // Prefer the unfused chain, in which each function has its own step. Fall back to this chain if that audit
        // fails, for example because of too many steps or records that cannot be stored.
        if let Some(unfused) = &self.unfused
            && let Ok(found) = unfused.audit(inputs, options, context)
        {
            return Ok(found);
        }

        let graph = self.graph().map_err(Error::Usage)?;
        let found = Arc::<Mutex<Vec<Mistake>>>::default();
        let chain = self.clone();
        let shared = found.clone();
        let job = move |pass: &Pass| -> Result<Box<dyn Job>, String> {
            Ok(Box::new(Audited {
                job: chain.job(pass)?,
                chain: chain.clone(),
                pass: pass.clone(),
                found: shared.clone(),
            }))
        };

        let steps = &Steps { graph, job: Box::new(job), flags: Vec::new() };
        let job = LocalJob { app: "audit", steps, inputs: inputs.to_vec(), options, keep: None };
        let nowhere = Target::Writer(Box::new(std::io::sink()));
        let done = job.run(nowhere, context);
        let found = std::mem::take(&mut *lock(&found));
        if found.last().is_some_and(|last| last.is_certain) {
            return Ok(found);
        }
        done?;
        Ok(found)
    }
}

/// Wraps the job of a pass, and audits the job before running it.
struct Audited {
    job: Box<dyn Job>,
    chain: Arc<Chain>,
    pass: Pass,
    found: Arc<Mutex<Vec<Mistake>>>,
}

impl Job for Audited {
    fn plan(&self, inputs: &[Input], options: &Options, threads: usize) -> Result<Plan, Error> {
        self.job.plan(inputs, options, threads)
    }

    fn run(
        &self,
        app: &str,
        inputs: Vec<Input>,
        options: &Options,
        target: Target,
        context: &Context<'_>,
    ) -> Result<Report, Error> {
        let text_pass = Pass { writes: Writes::Kept, ..self.pass.clone() };
        let as_text = self.chain.job(&text_pass).map_err(Error::Usage)?;
        for mut mistake in as_text.audit(std::slice::from_ref(&inputs), options, context)? {
            let code = &self.chain.steps[self.pass.step];
            let role = mistake.function.split(' ').next().unwrap_or_default();
            mistake.function = code.author.clone().unwrap_or_else(|| format!("{role} of step {}", code.name));
            if code.commutes && mistake.what == SEES_ORDER {
                mistake.what = "is not associative or not commutative: its result depends on the order of values";
                mistake.is_certain = true;
            }

            let is_certain = mistake.is_certain;
            let mut found = lock(&self.found);
            // All rounds of a step run the same functions, so report each function only once.
            found.retain(|other| other.function != mistake.function);
            found.push(mistake);
            if is_certain {
                return Err(Error::Interrupted);
            }
        }
        self.job.run(app, inputs, options, target, context)
    }

    fn writes_only_parts(&self) -> bool {
        self.job.writes_only_parts()
    }
}
