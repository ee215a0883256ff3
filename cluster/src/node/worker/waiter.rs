//! Lets an attempt wait while the store refuses its saved calls. If the attempt failed instead, the calls that are not
//! stored yet would be paid again.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use gristmill_proto::v1::log_line::Kind as LineKind;

use super::attempt_table::Controls;
use super::tasklog::TaskLog;
use crate::node::env::Env;
use crate::node::{NOTE, through_outage};
use crate::store::Error;

/// Clones belong to the same attempt.
#[derive(Clone)]
pub(super) struct Waiter<E> {
    pub(super) env: E,
    stop: Arc<AtomicBool>,
    log: TaskLog,
    has_reported: Arc<AtomicBool>,
}

impl<E: Env> Waiter<E> {
    pub(super) fn new(env: &E, controls: &Controls) -> Self {
        Self { env: env.clone(), stop: controls.stop.clone(), log: controls.log.clone(), has_reported: Arc::default() }
    }

    /// Retries a call that fails temporarily, for up to an hour or until the attempt is stopped.
    pub(super) async fn retry<T, F>(&self, call: impl FnMut() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        through_outage::<E::Rt, _, _>(&self.stop, |error| self.report(error), call).await
    }

    fn report(&self, error: &Error) {
        if self.has_reported.swap(true, Relaxed) {
            return;
        }

        let note = format!("{NOTE}waiting for the checkpoint's store, for up to an hour: {error}");
        self.log.append_as(LineKind::Note, self.env.wall_ms(), &note, "");
    }
}
