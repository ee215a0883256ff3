//! The outputs of a job's finished maps, in the order in which they became available. Each worker reports how far it
//! has read this list, so the leader sends it only the new segment locations.

use std::collections::BTreeMap;

use bytes::Bytes;
use gristmill_engine::knob;
use gristmill_proto::internal::v1 as wire;

use crate::control::ids::{AttemptId, Stage};
use crate::control::job::Job;
use crate::control::state::State;
use crate::control::task::Place;

/// The list of one job's map outputs.
#[derive(Debug)]
pub(crate) struct MapOutputs {
    /// Version number of the list. Changes when the list is rebuilt.
    list: u64,
    maps: Vec<u32>,
    /// Attempt and place of each map when it was added to the list.
    listed: BTreeMap<u32, (AttemptId, Place)>,
}

impl MapOutputs {
    /// An empty list with this version number.
    pub(super) fn new(list: u64) -> Self {
        Self { list, maps: Vec::new(), listed: BTreeMap::new() }
    }

    /// Adds a map if it is finished, unless the list already has it with the same attempt and place.
    pub(super) fn update(&mut self, map: u32, job: &Job) {
        let result = job.task(Stage::Map, map).and_then(|record| record.result.as_ref());
        let Some(result) = result else { return };
        let output = (result.attempt, result.place);
        let previous = self.listed.insert(map, output);
        if previous == Some(output) || result.place == Place::Lost {
            return;
        }

        // Compact the list when it gets long. A map is appended each time it runs again, so the list could otherwise
        // grow without bound.
        if self.maps.len() > knob!(4 * job.maps.len() + 1024, 1, 12) {
            self.list += 1;
            self.maps.clear();
            for (other_map, record) in (0..).zip(&job.maps) {
                if record.is_done() && other_map != map {
                    self.maps.push(other_map);
                }
            }
        }
        self.maps.push(map);
    }

    /// At most `max` locations of segments that a worker does not know yet; `None` if there are none. `read` is the
    /// worker's position in the list.
    pub(crate) fn after(
        &self,
        read: Option<&wire::SegmentsKnown>,
        max: usize,
        job: &Job,
        state: &State,
    ) -> Option<wire::SegmentUpdate> {
        let list = self.list;
        let epoch = job.epoch;
        let read = read.filter(|read| read.epoch == epoch && read.list == list);
        let start = read.map_or(0, |read| read.position as usize);
        let unread: &[u32] = self.maps.get(start..)?;
        if unread.is_empty() {
            return None;
        }
        let batch = &unread[..unread.len().min(max)];
        let place = |map: &u32| {
            let result = job.task(Stage::Map, *map)?.result.as_ref()?;
            let (incarnation, address) = match result.place {
                Place::Store => (0, String::new()),
                place => {
                    let (incarnation, address) = state.address(place)?;
                    (incarnation, address.to_string())
                }
            };
            let attempt = Some(result.attempt.into());
            let digest = Bytes::copy_from_slice(&result.digest);
            Some(wire::SegmentPlace { map: *map, attempt, digest, address, incarnation })
        };

        let position = u32::try_from(start + batch.len()).ok()?;
        let places = batch.iter().filter_map(place).collect();
        Some(wire::SegmentUpdate { job: job.id, epoch, list, position, places })
    }
}
