//! What all operations of jobs share: [`Operations`], the stored plan of a job, and the conversion of store errors. The
//! operations themselves are in `lifecycle`, `inputs`, `split_phases`, `resume` and `expiry`.

use std::sync::atomic::AtomicU64;

use gristmill_engine::error::Message;
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1::job_error::Reason;

use super::{Log, MasterEnv};
use crate::control::commit;
use crate::control::ids::Digest;
use crate::control::job::Job;
use crate::control::master::EffectError;
use crate::control::message::job_error;
use crate::control::state::State;
use crate::node::objects;
use crate::store::{self, Kind};

/// Carries out the operations of jobs.
pub(super) struct Operations<E: MasterEnv> {
    pub(super) env: E,
    pub(super) log: Log<E>,
    /// How long histories and logs are kept after a job ends, in milliseconds. `u64::MAX` keeps them forever.
    pub(super) retention_ms: AtomicU64,
}

impl<E: MasterEnv> Operations<E> {
    /// The state on this node, which may be out of date.
    pub(super) fn state(&self) -> State {
        self.log.read_stale(|replica| replica.state.clone())
    }

    pub(super) async fn plan_file(&self, job: &Job) -> Result<wire::PlanFile, EffectError> {
        let digest = job.plan.as_ref().and_then(|plan| Digest::try_from(&plan.plan[..]).ok());
        let digest = digest.ok_or_else(|| EffectError::Later("the job has no plan".into()))?;
        let name = commit::plan(self.state().cluster(), job.id, &digest);
        objects::message(&self.env, &name, &digest).await.map_err(step_failed(Reason::Input))
    }
}

pub(super) fn never(reason: Reason, message: impl Into<Message>, next_step: impl Into<Message>) -> EffectError {
    EffectError::Never(job_error(reason, message, next_step))
}

/// Converts any store error to a temporary error. For operations whose failure must not fail a job, such as retiring
/// one.
pub(super) fn later(e: store::Error) -> EffectError {
    EffectError::Later(e.to_string())
}

/// Converts a store error in an operation that a job needs in order to proceed. A permanent error fails the job.
pub(super) fn step_failed(reason: Reason) -> impl Fn(store::Error) -> EffectError {
    move |e| match e.kind {
        Kind::Retryable => later(e),
        _ => never(reason, e.text, ""),
    }
}
