//! Injects faults into machines at the simulator's own [points](crate::points).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use gristmill_cluster::control::rights::Principal;
use gristmill_proto::v1 as api;
use openraft_rt::AsyncRuntime as _;

use super::{CALL_TIMEOUT, Cluster};
use crate::marks::sometimes;
use crate::plan::Death;
use crate::points::{
    ENTRIES_TAKEN, NUMBERING, OUTPUT_DAMAGED, PIECE_SENT, SEGMENTS_DAMAGED, SEGMENTS_GONE, SEGMENTS_MOVED, SHUFFLING,
    SUBMITTING, VOTE_GRANTED,
};
use crate::runtime::{NodeId, OUTSIDE, SimRuntime, now, pause, record, resume, spawn_on};

/// How long a leader is partitioned while it accepts a job: long enough for a new election, short enough that the
/// client still waits.
const CUT_OFF: Duration = Duration::from_millis(1_500);
/// How long messages from the followers to the leader are dropped during a shuffle: long enough for the leader to lose
/// its quorum.
const UNHEARD: Duration = Duration::from_millis(950);
/// How long a leader without followers is paused instead: long enough to make it step down.
const SUSPENDED: Duration = Duration::from_millis(2_400);
/// Maximum number of no-op log entries to write so that the next job gets a chosen number. A job's number is the index
/// of its log entry.
const MAX_EMPTY_ENTRIES: u64 = 1_000;
/// Number of empty entries written concurrently.
const MAX_CONCURRENT: u64 = 50;

impl Cluster {
    /// Called when a master has answered a vote or an append request. The plan may cut its power here.
    pub(crate) fn on_promise(self: &Arc<Self>, node: NodeId, is_vote: bool) {
        let point = if is_vote { VOTE_GRANTED } else { ENTRIES_TAKEN };
        if !self.points.fires(point) {
            return;
        }

        if is_vote {
            sometimes("a master that voted loses power");
        } else {
            sometimes("a master that accepted entries loses power");
        }

        let cluster = self.clone();
        drop(spawn_on(OUTSIDE, async move {
            record(format!("{} loses power right after an answer", cluster.machine(node).address));
            cluster.end(node, Death::Power);
        }));
    }

    /// Called when a reducer requests segments from a worker. The plan may delete or damage them here.
    pub(crate) fn on_fetch(self: &Arc<Self>, worker: NodeId) {
        if self.points.fires(SHUFFLING) {
            drop(spawn_on(OUTSIDE, self.clone().deafen_leader()));
        }

        if self.points.fires(SEGMENTS_MOVED) {
            let cluster = self.clone();
            drop(spawn_on(OUTSIDE, async move { cluster.drain(worker) }));
        }

        if self.points.fires(SEGMENTS_GONE) {
            self.lose_segments(worker, None);
        }
        if self.points.fires(SEGMENTS_DAMAGED) {
            self.damage_segments(worker);
        }
    }

    /// Called when a task has written its output. The plan may damage it here, before it is fetched or uploaded.
    pub(crate) fn on_output_written(self: &Arc<Self>, worker: NodeId) {
        if self.points.fires(OUTPUT_DAMAGED) {
            self.damage_segments(worker);
        }
    }

    /// Drops all messages from the followers to the leader for a while. They still get its heartbeats, so they do not
    /// elect another leader. A master without followers is suspended instead.
    async fn deafen_leader(self: Arc<Self>) {
        let Some(leader) = self.leader() else { return };
        record(format!("{} hears nothing from other masters", self.machine(leader).address));
        let set_cut = |is_cut| {
            for other in self.masters() {
                self.network.set_cut(other.node, leader, is_cut);
            }
        };
        let term = || self.handle(leader).map(|master| master.log().leadership().term);
        let before = term();
        if self.masters().count() == 1 {
            pause(leader);
            SimRuntime::sleep(SUSPENDED).await;
            resume(leader);
        } else {
            set_cut(true);
            SimRuntime::sleep(UNHEARD).await;
            set_cut(false);
        }

        SimRuntime::sleep(UNHEARD).await;
        if term() == before && self.leader() == Some(leader) {
            sometimes("a master leads a term again in the middle of a shuffle");
        }
    }

    /// Flips a bit in each finished map output on a worker. The time chooses the bit.
    fn damage_segments(&self, worker: NodeId) {
        let flipped_bit = now().as_micros() as u64;
        self.lose_segments(worker, Some(flipped_bit));
    }

    /// Deletes the output of finished maps on a worker, or flips a bit in each file. Returns whether there was any.
    pub(crate) fn lose_segments(&self, worker: NodeId, flipped_bit: Option<u64>) -> bool {
        let machine = self.machine(worker);
        let is_lost = machine.lose_segments(flipped_bit);
        if is_lost {
            sometimes("a worker loses map output");
            let how = if flipped_bit.is_some() { "damaged" } else { "deleted" };
            record(format!("the map output on {} is {how}", machine.address));
        }
        is_lost
    }

    /// Called when a worker has sent a piece of a segment. The plan may kill its process here.
    pub(crate) fn on_piece_sent(self: &Arc<Self>, worker: NodeId) {
        if !self.points.fires(PIECE_SENT) {
            return;
        }
        sometimes("a worker dies while it sends a segment");
        let cluster = self.clone();
        drop(spawn_on(OUTSIDE, async move {
            record(format!("{} dies while it sends a segment", cluster.machine(worker).address));
            cluster.end(worker, Death::Process);
        }));
    }

    /// Called when a user submits a job. The plan may partition the leader from the other masters once `after` has
    /// passed.
    pub(crate) fn on_submit(self: &Arc<Self>, after: Duration) {
        if !self.points.fires(SUBMITTING) {
            return;
        }

        let cluster = self.clone();
        drop(spawn_on(OUTSIDE, async move {
            SimRuntime::sleep(after).await;
            let Some(leader) = cluster.leader() else { return };
            sometimes("a leader is cut off while it accepts a job");
            record(format!("{} is cut off from the other masters", cluster.machine(leader).address));
            let set_cut = |is_cut| {
                for other in cluster.masters().filter(|other| other.node != leader) {
                    cluster.network.set_cut(leader, other.node, is_cut);
                    cluster.network.set_cut(other.node, leader, is_cut);
                }
            };

            set_cut(true);
            SimRuntime::sleep(CUT_OFF).await;
            set_cut(false);
        }));
    }

    /// Called before each submission. If the plan has the `NUMBERING` fault, pads the log with no-op entries so that
    /// the next job's number starts with the digits of a running job's number (210 for job 21). This exposes code that
    /// matches jobs by prefix.
    pub(crate) async fn pad_job_number(&self) {
        if !self.points.fires(NUMBERING) {
            return;
        }

        let Some(leader) = self.leader() else { return };
        let listed = self.network.ask(leader, CALL_TIMEOUT, |master| async move {
            let open_states = (1..api::JobState::Completed as i32).collect();
            let request = api::ListJobsRequest { states: open_states, ..Default::default() };
            master.jobs(&Principal::system(), &request).await
        });
        let Some(Ok(listed)) = listed.await else { return };
        let last_index = || self.handle(leader)?.log().metrics().last;
        let numbers = listed.jobs.iter().filter_map(|job| crate::invariants::number_of(&job.id));
        let candidates = numbers.map(|number| number * 10);
        let is_reachable =
            |number: &u64| last_index().is_some_and(|last| (last..last + MAX_EMPTY_ENTRIES).contains(number));
        let Some(wanted) = candidates.filter(is_reachable).min() else { return };

        sometimes("a job's number starts with that of another job");
        for _ in 0..MAX_EMPTY_ENTRIES {
            let missing = last_index().map_or(0, |last| wanted.saturating_sub(last + 1));
            if missing == 0 {
                break;
            }

            let batch = missing.min(MAX_CONCURRENT);
            join_all((0..batch).map(|_| self.write_noop())).await;
        }
    }
}
