//! The items of one task: the attempts that wait, and the outcomes until they can be taken in order.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use gristmill_engine::knob;

use crate::call::{Attempt, Item, Part, Payload, Position, Step};

/// Maximum bytes of a lane's arguments and results. Only its oldest item may exceed that.
const LANE_BYTES: usize = 64 << 20;

/// Maximum bytes of arguments and results that a lane holds.
pub fn max_lane_bytes() -> usize {
    knob!(LANE_BYTES, 40, 200)
}
/// Bytes of results that are taken at once.
const TAKEN_BYTES: usize = 2 << 20;
/// Maximum bytes of results that are joined. No checkpoint saves more for one call.
const MAX_JOINED_BYTES: usize = 32 << 20;

/// The next parts of a lane.
pub struct Results<P> {
    pub parts: Vec<Part<P>>,
    /// The number of items that end within them.
    pub items: usize,
}

pub(crate) struct Lane<P> {
    entries: VecDeque<Entry<P>>,
    ready: BTreeMap<Position, Attempt<P>>,
    /// The retries that wait, by the time at which they are due.
    delayed: BTreeMap<(Duration, Position), Attempt<P>>,
    /// The first row that fails the task. No later one is attempted.
    failed_at: Option<Position>,
    /// The calls and the bytes of all items that have not been taken.
    pub(crate) calls: usize,
    pub(crate) argument_bytes: usize,
    pub(crate) result_bytes: usize,
    pub(crate) helpers: usize,
}

struct Entry<P> {
    number: u64,
    item: Item<P>,
    calls: usize,
    /// The parts that have not been taken, by their first row.
    parts: BTreeMap<u32, VecDeque<Part<P>>>,
    finished_rows: u32,
    taken_rows: u32,
    /// Whether some results of the next row have been taken.
    is_streaming: bool,
    /// Whether its parts must be joined before they are taken.
    is_held: bool,
}

fn size_of<P: Payload>(part: &Part<P>) -> usize {
    part.outcome.result().map_or(0, P::size)
}

impl<P: Payload> Entry<P> {
    fn is_finished(&self) -> bool {
        self.finished_rows == self.item.rows && !self.is_held
    }

    fn has_part(&self) -> bool {
        !self.is_held && self.parts.contains_key(&self.taken_rows)
    }

    fn take_part(&mut self) -> Option<Part<P>> {
        let parts = self.parts.get_mut(&self.taken_rows)?;
        let part = parts.pop_front()?;
        if parts.is_empty() {
            self.parts.remove(&self.taken_rows);
        }

        self.taken_rows = part.rows.end;
        self.is_streaming = part.rows.is_empty();
        Some(part)
    }

    /// The attempt that joins its parts, unless they are too large.
    fn join(&self) -> Option<Attempt<P>> {
        let parts = self.parts.values().flatten();
        let results = Vec::from_iter(parts.filter_map(|part| part.outcome.result()).cloned());
        if results.iter().map(P::size).sum::<usize>() > MAX_JOINED_BYTES {
            return None;
        }

        let mut attempt = Attempt::new(self.number, 0..self.item.rows, self.item.argument.clone());
        attempt.step = Step::Join(results);
        Some(attempt)
    }
}

impl<P: Payload> Lane<P> {
    pub(crate) fn new() -> Self {
        Self {
            entries: VecDeque::new(),
            ready: BTreeMap::new(),
            delayed: BTreeMap::new(),
            failed_at: None,
            calls: 0,
            argument_bytes: 0,
            result_bytes: 0,
            helpers: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn add(&mut self, number: u64, item: Item<P>, calls: usize) {
        self.calls += calls;
        self.argument_bytes += item.argument.size();
        self.entries.push_back(Entry {
            number,
            item,
            calls,
            parts: BTreeMap::new(),
            finished_rows: 0,
            taken_rows: 0,
            is_streaming: false,
            is_held: false,
        });
    }

    fn entry(&mut self, number: u64) -> Option<&mut Entry<P>> {
        let index = self.entries.binary_search_by_key(&number, |entry| entry.number).ok()?;
        self.entries.get_mut(index)
    }
}

/// Waiting attempts.
impl<P: Payload> Lane<P> {
    pub(crate) fn push(&mut self, attempt: Attempt<P>, due: Option<Duration>) {
        match due {
            Some(due) => self.delayed.insert((due, attempt.position()), attempt),
            None => self.ready.insert(attempt.position(), attempt),
        };
    }

    pub(crate) fn remove(&mut self, position: Position) -> Option<Attempt<P>> {
        self.ready.remove(&position)
    }

    pub(crate) fn remove_all(&mut self) -> Vec<Attempt<P>> {
        let ready = std::mem::take(&mut self.ready).into_values();
        ready.chain(std::mem::take(&mut self.delayed).into_values()).collect()
    }

    /// Makes the retries ready that are due, and returns when the next one is.
    pub(crate) fn release_retries(&mut self, now: Duration) -> Option<Duration> {
        loop {
            let next = self.delayed.first_entry()?;
            let (due, position) = *next.key();
            if due > now {
                return Some(due);
            }
            self.ready.insert(position, next.remove());
        }
    }

    pub(crate) fn delayed_count(&self) -> usize {
        self.delayed.len()
    }

    pub(crate) fn waiting_count(&self) -> usize {
        self.ready.len() + self.delayed.len()
    }

    /// The attempts that the lane allows now, in order.
    pub(crate) fn allowed(&self, from: Position) -> impl Iterator<Item = &Attempt<P>> {
        let oldest = self.entries.front().map(|entry| entry.number);
        let attempts = self.ready.range(from..).map(|(_, attempt)| attempt);
        attempts.take_while(move |attempt| {
            let has_room = self.result_bytes <= max_lane_bytes() || Some(attempt.item) == oldest;
            has_room && self.failed_at.is_none_or(|failed_at| attempt.position() < failed_at)
        })
    }
}

/// Outcomes.
impl<P: Payload> Lane<P> {
    pub(crate) fn fail_at(&mut self, position: Position) {
        self.failed_at = Some(self.failed_at.map_or(position, |earlier| earlier.min(position)));
    }

    /// Has the parts of a saved item joined, if this attempt is for all of it.
    pub(crate) fn hold(&mut self, attempt: &Attempt<P>) {
        if let Some(entry) = self.entry(attempt.item)
            && attempt.row_count() == entry.item.rows
        {
            entry.is_held = entry.item.is_saved;
        }
    }

    pub(crate) fn release(&mut self, item: u64) {
        if let Some(entry) = self.entry(item) {
            entry.is_held = false;
        }
    }

    pub(crate) fn add_part(&mut self, item: u64, part: Part<P>) {
        let size = size_of(&part);
        let Some(entry) = self.entry(item) else { return };
        entry.is_held &= part.outcome.result().is_some();
        entry.finished_rows += part.rows.end - part.rows.start;
        entry.parts.entry(part.rows.start).or_default().push_back(part);

        if entry.is_held && entry.finished_rows == entry.item.rows {
            match entry.join() {
                Some(attempt) => self.push(attempt, None),
                None => entry.is_held = false,
            }
        }
        self.result_bytes += size;
    }

    /// Discards the results of an unfinished attempt. Returns `false` if some of them have been taken.
    pub(crate) fn discard_results(&mut self, attempt: &Attempt<P>) -> bool {
        let Some(entry) = self.entry(attempt.item) else { return true };
        let were_taken = entry.is_streaming && entry.taken_rows == attempt.rows.start;
        let parts = entry.parts.remove(&attempt.rows.start).unwrap_or_default();
        self.result_bytes -= parts.iter().map(size_of).sum::<usize>();
        !were_taken
    }

    fn has_part(&self) -> bool {
        let Some(entry) = self.entries.front() else { return false };
        let is_needed = self.failed_at.is_none_or(|failed_at| (entry.number, entry.taken_rows) <= failed_at);
        is_needed && entry.has_part()
    }

    /// Whether a task that waits for so many items should take results now.
    pub(crate) fn is_ready(&self, items: usize) -> bool {
        if self.failed_at.is_some() || self.result_bytes > TAKEN_BYTES {
            return self.has_part();
        }
        self.entries.iter().take(items).all(Entry::is_finished)
    }

    pub(crate) fn take_results(&mut self) -> Results<P> {
        let mut results = Results { parts: Vec::new(), items: 0 };
        let mut bytes = 0;
        while bytes <= TAKEN_BYTES
            && self.has_part()
            && let Some(part) = self.entries[0].take_part()
        {
            bytes += size_of(&part);
            results.parts.push(part);

            if let Some(entry) = self.entries.pop_front_if(|entry| entry.taken_rows == entry.item.rows) {
                self.calls -= entry.calls;
                self.argument_bytes -= entry.item.argument.size();
                results.items += 1;
            }
        }

        self.result_bytes -= bytes;
        results
    }
}
