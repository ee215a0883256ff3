//! Has this worker's actors make calls for a task of another worker. `sharing.rs` is that task's side.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use gristmill_dispatch::Outcome;
use gristmill_engine::sync::lock;

use super::actor;
use super::group::{Group, Owner, POLL_INTERVAL, Phase, State};
use super::lane::Lane;
use super::sharing::MAX_RESULT;
use super::wire::{self, Message, Site};
use crate::python::frame::{self, NO_LANE, Topic, Up};
use crate::python::interpreter::reports::Reported;

/// Builds an instance in advance, so that no task has to wait while a helper loads a model. Returns whether it has one.
pub(super) fn prepare(group: &Arc<Group>, stop: &AtomicBool) -> bool {
    let mut state = lock(&group.state);
    let is_for_helper = true;
    if state.is_broken {
        return false;
    }
    if state.dispatcher.idle_count() == 0 && actor::start(group, &mut state, is_for_helper).is_err() {
        return false;
    }
    drop(state);

    let is_building =
        |state: &mut State| state.actors.values().any(|slot| matches!(slot.phase, Phase::Building { .. }));
    while !stop.load(Ordering::Relaxed) {
        let mut state = group.wait_while(POLL_INTERVAL, is_building);
        if !is_building(&mut state) {
            return !state.is_broken;
        }
    }
    false
}

/// Returns `None` if the task should make the calls on its own worker.
pub(super) fn compute(group: &Arc<Group>, items: &[u8], stop: &AtomicBool) -> Option<Vec<u8>> {
    let items = wire::parse_items(items).ok()?;
    let mut unfinished = items.len();
    let mut lane = Lane::open(group.clone(), Site::Actors, None, Owner::Elsewhere(Mutex::default()));
    let started = Instant::now();
    lane.submit(items);

    let mut reported = Reported::default();
    let mut parts = Vec::new();
    while unfinished > 0 {
        lane.wait_for_actors(unfinished, &mut reported).ok()?;
        let is_broken = !lock(&group.state).dispatcher.has_items(lane.id);
        if is_broken || parts.len() > MAX_RESULT || stop.load(Ordering::Relaxed) {
            return None;
        }

        let results = lane.take_results();
        unfinished -= results.items;
        for part in &results.parts {
            match part.outcome {
                Outcome::Crashed(_) | Outcome::Stopped(_) | Outcome::Own => return None,
                Outcome::Failed(_) => unfinished = 0,
                Outcome::More(_) | Outcome::Done(_) | Outcome::Skipped { .. } => {}
            }
            wire::append_part(part, &mut parts).ok()?;
        }
    }

    let number = started.elapsed().as_secs_f64();
    Message { number, ..Message::new(Topic::Ended, &[]) }.append_to(&mut parts);

    let mut result = serde_json::to_vec(&reported).ok()?;
    result.push(b'\n');
    if let Owner::Elsewhere(saves) = &lane.inbox.owner {
        result.append(&mut lock(saves));
    }
    frame::append_up(Up::Reports, &[&NO_LANE, &lane.inbox.take_messages(), &parts], &mut result);
    Some(result)
}
