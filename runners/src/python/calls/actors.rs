//! The functions with options of one pass, and the start and the end of their actors.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use gristmill_engine::error::{CodeFailed, Error, Message};
use gristmill_engine::job::Context;
use gristmill_engine::job::sharing::{Prepared, Remote};
use gristmill_engine::sync::lock;

use super::group::{Group, POLL_INTERVAL, State};
use super::{gpus, relay};
use crate::python::interpreter::file::File;
use crate::python::interpreter::reports::ReportedFailure;

/// The task name that messages show for an actor.
const NAME: &str = "an actor";
/// The pieces that a worker holds for each actor of a remote function: one in the call, one that waits in the
/// interpreter, and one on its way.
const PIECES_PER_ACTOR: usize = 3;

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
            let mut limits = limits.clone();
            limits.calls.looks_ahead = file.flags.attach.is_none();
            let group = Group::new(file, function, &limits, 1);

            let may_spread = !file.is_here && limits.remote.is_none();
            let spreads = may_spread && limits.spreads_in.iter().any(|name| name == map_function);
            group.spreads.store(spreads, Ordering::Relaxed);
            groups.push(group);
        }
        Self { file: file.clone(), groups }
    }

    /// The groups that belong to [`File::remotes`].
    fn remote_groups(&self) -> impl Iterator<Item = &Arc<Group>> {
        self.groups.iter().filter(|group| group.limits.remote.is_some())
    }

    /// `None` if this machine's actors call the function.
    pub(super) fn remote(&self, function: usize) -> Option<&Remote> {
        let index = self.remote_groups().position(|group| group.function == function)?;
        self.file.remotes.get(index).filter(|_| !self.file.is_here)
    }

    pub(crate) fn set_threads(&self, threads: usize) {
        if self.file.flags.attach.is_some() {
            // The caller's own interpreter is the only one.
            return;
        }

        for group in &self.groups {
            if self.remote(group.function).is_none() {
                self.set_actors(group, threads, threads);
            }
        }
    }

    /// Returns the maximum number of actors. That is `by_default`, unless the function's options decide it.
    fn set_actors(&self, group: &Group, threads: usize, by_default: usize) -> usize {
        let for_gpus = group.limits.gpus.as_ref().map(|needed| needed.actor_count(gpus::of_machine(&self.file)));
        let count = group.limits.interpreters.or(for_gpus).unwrap_or(by_default).max(1);
        group.threads.store(threads, Ordering::Relaxed);
        lock(&group.state).dispatcher.set_max_interpreters(count);
        count
    }

    /// Builds a remote function, unless it has actors already.
    pub(crate) fn prepare_remote(&self, index: usize, slots: usize, context: &Context<'_>) -> Prepared {
        let Some(group) = self.remote_groups().nth(index) else { return Prepared { pieces: 1, is_built: false } };
        let fills_slots = group.limits.remote.as_ref().is_some_and(|remote| remote.fills_slots);
        let count = self.set_actors(group, slots, if fills_slots { slots } else { 1 });

        let has_actors = !lock(&group.state).actors.is_empty();
        let is_built = has_actors || relay::prepare(group, context.stop);
        Prepared { pieces: count * PIECES_PER_ACTOR, is_built }
    }

    /// Builds the functions that helpers may run. Returns whether all were built.
    pub(crate) fn prepare_helper(&self, context: &Context<'_>) -> bool {
        self.set_threads(context.exec.threads());
        let mut spreading = self.groups.iter().filter(|group| group.spreads.load(Ordering::Relaxed));
        spreading.all(|group| relay::prepare(group, context.stop))
    }

    /// Runs a piece that another task has offered to helpers, and returns the result.
    pub(crate) fn compute(&self, piece: &[u8], is_remote: bool, stop: &AtomicBool) -> Option<Vec<u8>> {
        let (function, items) = piece.split_first_chunk()?;
        let group = self.groups.get(u32::from_le_bytes(*function) as usize)?;
        relay::compute(group, items, is_remote, stop)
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
