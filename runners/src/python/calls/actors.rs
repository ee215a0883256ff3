//! The functions with options of one pass, and the start and the end of their actors.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use gristmill_engine::error::{CodeFailed, Error, Message};
use gristmill_engine::job::Context;
use gristmill_engine::sync::lock;

use super::group::{Group, POLL_INTERVAL, State};
use super::relay;
use crate::python::interpreter::file::File;
use crate::python::interpreter::reports::ReportedFailure;

/// The task name that messages show for an actor.
const NAME: &str = "an actor";

/// Dropping it ends the actors in the background.
pub(crate) struct Actors {
    pub(super) file: Arc<File>,
    /// By the number of their function.
    pub(super) groups: Vec<Arc<Group>>,
}

impl Actors {
    /// `map_function` is the plan's name for the map tasks of the pass.
    pub(crate) fn new(file: &Arc<File>, map_function: &str) -> Self {
        let mut groups = Vec::new();
        for (function, limits) in file.flags.plan.iter().flat_map(|plan| &plan.actors).enumerate() {
            let group = Group::new(file, function, limits, 1);
            let spreads = !file.is_here && limits.spreads_in.iter().any(|name| name == map_function);
            group.spreads.store(spreads, Ordering::Relaxed);
            groups.push(group);
        }
        Self { file: file.clone(), groups }
    }

    pub(crate) fn set_threads(&self, threads: usize) {
        if self.file.flags.attach.is_some() {
            // The caller's own interpreter is the only one.
            return;
        }

        for group in &self.groups {
            group.threads.store(threads, Ordering::Relaxed);
            let count = group.limits.interpreters.unwrap_or(threads).max(1);
            lock(&group.state).dispatcher.set_max_interpreters(count);
        }
    }

    /// Builds the functions that helpers may run. Returns whether all were built.
    pub(crate) fn prepare_helper(&self, context: &Context<'_>) -> bool {
        self.set_threads(context.exec.threads());
        let mut spreading = self.groups.iter().filter(|group| group.spreads.load(Ordering::Relaxed));
        spreading.all(|group| relay::prepare(group, context.stop))
    }

    /// Runs a piece that another task has offered to helpers, and returns the result.
    pub(crate) fn compute(&self, piece: &[u8], stop: &AtomicBool) -> Option<Vec<u8>> {
        let (function, items) = piece.split_first_chunk()?;
        let group = self.groups.get(u32::from_le_bytes(*function) as usize)?;
        relay::compute(group, items, stop)
    }

    fn signal_end(&self, is_abandoned: bool) {
        for group in &self.groups {
            let state = &mut *lock(&group.state);
            state.is_ending = true;
            state.is_abandoned |= is_abandoned;
            group.notify(state);
        }
    }

    /// Ends all actors. Fails if one cannot close its function.
    pub(crate) fn end(&self, context: &Context<'_>) -> Result<(), Error> {
        let is_stopped = || context.stop.load(Ordering::Relaxed);
        for group in &self.groups {
            // Wait for an actor with `keep` even if the job was stopped. Otherwise the next job would not find the
            // actor, and would build a second instance.
            let should_wait = || group.limits.kept.is_some() || !is_stopped();
            let is_running = |state: &mut State| !state.actors.is_empty() && should_wait();
            loop {
                self.signal_end(is_stopped());
                let mut state = group.wait_while(POLL_INTERVAL, is_running);
                if !is_running(&mut state) {
                    break;
                }
            }

            let State { reported, failure, .. } = &mut *lock(&group.state);
            let reported = std::mem::take(reported);
            reported.forward(&group.file.notes, context.observer, context.observer, NAME);
            if let Some(ReportedFailure { what, words, exception, .. }) = failure.take() {
                if let Some(data) = &exception {
                    context.observer.exception(NAME, 0, data);
                }
                let task = NAME.into();
                let place = Message::default();
                return Err(Error::Code(Box::new(CodeFailed { task, attempts: 1, place, what, words, again: None })));
            }
        }
        Ok(())
    }
}

impl Drop for Actors {
    fn drop(&mut self) {
        let is_abandoned = true;
        self.signal_end(is_abandoned);
    }
}
