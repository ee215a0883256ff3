//! Map tasks of a job that wait for a slot, grouped by the input object that they read.
//!
//! A worker preferably gets a task whose input object it has written or cached. Otherwise it gets a task that reads the
//! object with the fewest tasks assigned so far. This spreads the objects over the workers, so that each worker fetches
//! only some of them.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_engine::knob;

/// Limits the search for a task that may run on a worker: at most this many objects are examined, and this many tasks
/// for each object.
const MAX_SEARCHED: usize = 16;

/// The queue of one job.
#[derive(Debug, Default)]
pub(super) struct MapQueue {
    /// Index of the object that each map reads.
    object_of: Vec<u32>,
    objects: Vec<Object>,
    by_tag: BTreeMap<u64, u32>,
    /// Objects with waiting tasks: (tasks assigned so far, index of the object).
    order: BTreeSet<(u32, u32)>,
    waiting: usize,
}

#[derive(Debug)]
struct Object {
    tag: u64,
    taken: u32,
    waiting: BTreeSet<u32>,
}

impl MapQueue {
    /// An empty queue. `tags` identify the object that each map reads.
    pub(super) fn new(tags: impl Iterator<Item = u64>) -> Self {
        let mut queue = Self::default();
        for tag in tags {
            let next = u32::try_from(queue.objects.len()).unwrap_or(u32::MAX);
            let object = *queue.by_tag.entry(tag).or_insert(next);
            let is_new = object == next;
            if is_new {
                queue.objects.push(Object { tag, taken: 0, waiting: BTreeSet::new() });
            }
            queue.object_of.push(object);
        }
        queue
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting == 0
    }

    pub(super) fn len(&self) -> usize {
        self.waiting
    }

    pub(super) fn contains(&self, map: u32) -> bool {
        self.object(map).is_some_and(|object| object.waiting.contains(&map))
    }

    /// Tag of the object that a map reads.
    pub(super) fn tag(&self, map: u32) -> Option<u64> {
        self.object(map).map(|object| object.tag)
    }

    fn object(&self, map: u32) -> Option<&Object> {
        let index = *self.object_of.get(map as usize)?;
        self.objects.get(index as usize)
    }

    /// The object that a map reads, with its index.
    fn object_mut(&mut self, map: u32) -> Option<(u32, &mut Object)> {
        let index = *self.object_of.get(map as usize)?;
        let object = self.objects.get_mut(index as usize)?;
        Some((index, object))
    }

    pub(super) fn insert(&mut self, map: u32) {
        let Some((index, object)) = self.object_mut(map) else { return };
        let is_first = object.waiting.is_empty();
        let is_new = object.waiting.insert(map);
        if is_new {
            let place = (object.taken, index);
            self.waiting += 1;
            if is_first {
                self.order.insert(place);
            }
        }
    }

    pub(super) fn remove(&mut self, map: u32) {
        let Some((index, object)) = self.object_mut(map) else { return };
        let was_waiting = object.waiting.remove(&map);
        if was_waiting {
            let place = (object.taken, index);
            let was_last = object.waiting.is_empty();
            self.waiting -= 1;
            if was_last {
                self.order.remove(&place);
            }
        }
    }

    /// Takes a task for which `may_run` returns true, preferably one that reads an object in `cached`.
    pub(super) fn take(&mut self, cached: impl Iterator<Item = u64>, may_run: impl Fn(u32) -> bool) -> Option<u32> {
        let object_at = |index: &u32| self.objects.get(*index as usize);
        let first_runnable = |object: &Object| {
            let searched = object.waiting.iter().take(knob!(MAX_SEARCHED, 1, 2));
            searched.copied().find(|map| may_run(*map))
        };
        let least_assigned = || {
            let searched = self.order.iter().take(knob!(MAX_SEARCHED, 1, 2));
            searched.filter_map(|(_, index)| object_at(index)).find_map(first_runnable)
        };
        let mut cached_objects = cached.filter_map(|tag| self.by_tag.get(&tag)).filter_map(object_at);
        let map = cached_objects.find_map(first_runnable).or_else(least_assigned)?;
        self.remove(map);
        let (index, object) = self.object_mut(map)?;
        let taken_before = object.taken;
        let waits = !object.waiting.is_empty();
        object.taken += 1;
        if waits {
            self.order.remove(&(taken_before, index));
            self.order.insert((taken_before + 1, index));
        }
        Some(map)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_cached_objects_first_then_the_least_assigned() {
        let mut queue = MapQueue::new([7, 7, 7, 8, 8, 9].into_iter());
        (0..6).for_each(|map| queue.insert(map));
        assert_eq!(queue.take([8].into_iter(), |_| true), Some(3), "tasks with a cached object come first");
        assert_eq!(queue.take([].into_iter(), |_| true), Some(0), "then an object without assigned tasks");
        assert_eq!(queue.take([].into_iter(), |_| true), Some(5), "then an object without assigned tasks");
        assert_eq!(queue.take([8, 7].into_iter(), |map| map > 1), Some(4), "tasks that may not run are skipped");
        queue.remove(1);
        assert_eq!(queue.take([].into_iter(), |_| true), Some(2));
        assert!(queue.is_empty() && queue.take([7].into_iter(), |_| true).is_none());
        queue.insert(1);
        assert_eq!(queue.len(), 1);
    }
}
