//! Has this worker's actors make calls for a task of another worker. `sharing.rs` is that task's side.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use gristmill_dispatch::Outcome;
use gristmill_engine::sync::lock;

use super::actor;
use super::error::Error;
use super::group::{Group, Owner, POLL_INTERVAL, Phase, State};
use super::lane::Lane;
use super::sharing::MAX_RESULT;
use super::wire::{self, Message, Site};
use crate::python::frame::{self, NO_LANE, Topic, Up};
use crate::python::interpreter::reports::Reported;

/// Maximum bytes that a remote function may return for one piece.
const MAX_REMOTE_RESULT: usize = 1 << 30;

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

/// Returns `None` if the task should make the calls on its own worker. It cannot do so for a remote function, so each
/// failure of that is part of the result.
pub(super) fn compute(group: &Arc<Group>, items: &[u8], is_remote: bool, stop: &AtomicBool) -> Option<Vec<u8>> {
    let items = wire::parse_items(items).ok()?;
    let mut unfinished = items.len();
    let calls: f64 =
        items.iter().map(|item| if group.limits.calls.is_batched { 1.0 } else { f64::from(item.rows) }).sum();
    let mut lane = Lane::open(group.clone(), Site::Actors, None, Owner::Elsewhere(Mutex::default()));
    lane.submit(items);

    let max_bytes = if is_remote { MAX_REMOTE_RESULT } else { MAX_RESULT };
    let mut reported = Reported::default();
    let mut parts = Vec::new();
    while unfinished > 0 {
        lane.wait_for_actors(unfinished, &mut reported).ok()?;
        let is_broken = !lock(&group.state).dispatcher.has_items(lane.id);
        if stop.load(Ordering::Relaxed) || (!is_remote && (is_broken || parts.len() > max_bytes)) {
            return None;
        }
        if parts.len() > max_bytes {
            let failure = actor::encode_failure(Error::RemoteResult(max_bytes).into());
            lane.inbox.post(Message::new(Topic::Broken, &failure));
        }
        if is_broken || parts.len() > max_bytes {
            parts.clear();
            break;
        }

        let results = lane.take_results();
        unfinished -= results.items;
        for part in &results.parts {
            match part.outcome {
                Outcome::Crashed(_) if is_remote && group.limits.calls.skips => {}
                Outcome::Crashed(_) if is_remote => unfinished = 0,
                Outcome::Crashed(_) | Outcome::Stopped(_) | Outcome::Own => return None,
                Outcome::Failed(_) => unfinished = 0,
                Outcome::More(_) | Outcome::Done(_) | Outcome::Skipped { .. } => {}
            }
            wire::append_part(part, &mut parts).ok()?;
        }
    }

    // Pieces may wait for each other here, so the time since the start says little about the function.
    let number = lock(&group.state).dispatcher.demand(lane.id).seconds * calls;
    Message { number, ..Message::new(Topic::Ended, &[]) }.append_to(&mut parts);

    let mut result = serde_json::to_vec(&reported).ok()?;
    result.push(b'\n');
    if let Owner::Elsewhere(saves) = &lane.inbox.owner {
        result.append(&mut lock(saves));
    }
    frame::append_up(Up::Reports, &[&NO_LANE, &lane.inbox.take_messages(), &parts], &mut result);
    Some(result)
}
