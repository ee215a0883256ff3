//! Fails a committing job whose result is an [`Accident`], before anything is published. The engine decides what is one.
//!
//! Each leader that publishes the job gets the same answer: the counters are replicated, and no other job of the cluster
//! may change the output meanwhile.

use gristmill_engine::error::Accident;
use gristmill_engine::output::accident;
use gristmill_proto::v1::{Phase, job_error::Reason};

use super::MasterEnv;
use super::operations::{Operations, never, step_failed};
use crate::control::commit::Publication;
use crate::control::job::Job;
use crate::control::master::EffectError;
use crate::control::{ids, limits, spec};
use crate::node::objects;
use crate::publish;
use crate::store::Name;

impl<E: MasterEnv> Operations<E> {
    /// Fails if the publication is the output of a user's job, and an accident.
    pub(super) async fn refuse_accident(&self, publication: &Publication) -> Result<(), EffectError> {
        let state = self.state();
        let ended = || EffectError::Later("the job has ended".into());
        let job = state.job(publication.job).ok_or_else(ended)?;
        let owner = state.job(publication.owner).ok_or_else(ended)?;
        let writes_output = job.parent().is_none() || job.is_last_pass();
        let reads_records = owner.phase() != Phase::Reduce && !spec::takes_care(&owner.spec);
        if !writes_output || !reads_records {
            return Ok(());
        }

        // Below this level, a user cannot say that empty is meant.
        let allows_empty = owner.spec.allow_empty || state.level() < limits::ACCIDENTS_LEVEL;
        let status = job.marked_status(state.cluster());
        let counters = owner.final_counters(&status).map_err(|e| never(Reason::Arguments, e, ""))?;
        let Some(accident) = accident::find(&counters, status.output_records, allows_empty) else { return Ok(()) };
        if spec::appends(&owner.spec)
            && self.begun(owner.id).await?.is_some_and(|begun| begun.append.is_share_of_mirror())
        {
            return Ok(());
        }
        if accident.needs_rows_at_stake() && !self.replaces_rows(owner, status.output_records).await? {
            return Ok(());
        }

        let reason = match accident {
            Accident::CallsFailed { .. } => Reason::TaskFailed,
            _ => Reason::Input,
        };
        Err(never(reason, accident.message(), ""))
    }

    async fn replaces_rows(&self, job: &Job, written: u64) -> Result<bool, EffectError> {
        if spec::appends(&job.spec) {
            let begun = self.begun(job.id).await?;
            return Ok(begun.is_some_and(|begun| begun.append.replaces_rows(written)));
        }
        if !job.spec.overwrite {
            return Ok(false);
        }

        let output = Name::new(spec::output(&job.spec)).map_err(step_failed(Reason::Output))?;
        let id = ids::job_name(self.state().cluster(), job.id);
        let ask = || publish::replaces_rows(self.env.store(), &output, &id);
        objects::with_retries::<E::Rt, _, _>(ask).await.map_err(step_failed(Reason::Output))
    }
}
