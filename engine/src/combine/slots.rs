//! The values that tables store for a key: an accumulator ([`Fold`]) or a list of values in input order ([`Group`]).
//!
//! A list keeps its last value in the table's entry, so that the next value can be combined with it. The earlier values
//! are in linked nodes, which are allocated from one region of memory. The first node holds 4 values, the next 8, and
//! so on up to 256. Each node ends with the index of the next node.

use std::mem::MaybeUninit;

use super::table::Slots;
use crate::app::{App, Stored};
use crate::mem::huge_pages::Pages;
use crate::mem::prefetch::{prefetch, touch};
use crate::value::Value;

/// Keeps one accumulator per key.
pub(crate) struct Fold<'a, A>(pub(crate) &'a A);

impl<A: App> Slots for Fold<'_, A> {
    type Value = Stored<A>;
    type Slot = Stored<A>;

    #[inline(always)]
    fn first(&mut self, value: Stored<A>) -> Stored<A> {
        value
    }
    #[inline(always)]
    fn add(&mut self, slot: &mut Stored<A>, value: Stored<A>) {
        self.0.combine(slot, value);
    }
    fn bytes(&self) -> usize {
        0
    }
    fn clear(&mut self) {}
    fn values<'s>(&'s self, slot: &'s Stored<A>) -> impl Iterator<Item = Stored<A>> + 's {
        std::iter::once(*slot)
    }
}

const FIRST_NODE: u32 = 4;
const LARGEST_NODE: u32 = 256;
/// Number of units kept free so that a whole batch of values fits, even if each value starts a new node of the largest
/// size.
const RESERVE: usize = 128 * (LARGEST_NODE as usize + 1);

/// A list of values: the last is stored here, all others in nodes.
#[derive(Clone, Copy)]
pub(crate) struct List<V> {
    pub(crate) last: V,
    /// Number of values in nodes.
    count: u32,
    head: u32,
    /// Index of the unit where the next value will be written.
    tail: u32,
}

impl<V> List<V> {
    /// Number of values.
    #[inline(always)]
    pub(crate) fn len(&self) -> u64 {
        u64::from(self.count) + 1
    }
}

/// One element of a node: a value or, in the node's last element, the index of the next node.
#[derive(Clone, Copy)]
pub(crate) union Unit<V: Copy> {
    value: MaybeUninit<V>,
    next: u32,
}

/// Keeps a list of values per key.
pub(crate) struct Group<'a, A: App> {
    app: &'a A,
    nodes: Pages<Unit<Stored<A>>>,
    used: usize,
}

impl<'a, A: App> Group<'a, A> {
    /// Reserves about `limit` bytes of address space for nodes. Physical memory is allocated only as nodes are used.
    pub(crate) fn new(app: &'a A, limit: usize) -> Self {
        let units_in_limit = limit / size_of::<Unit<Stored<A>>>();
        let units = units_in_limit.clamp(4 * RESERVE, u32::MAX as usize);
        Self { app, nodes: Pages::zeroed(units), used: 0 }
    }

    /// Allocates a node and returns the index of its first unit.
    #[inline(always)]
    fn node(&mut self, size: u32) -> u32 {
        let index = self.used;
        self.used += size as usize + 1;
        index as u32
    }
}

/// Returns the size of the node to allocate if a list with `count` values in nodes has no room left, and `None`
/// otherwise. Node sizes are 4, 8, .. 256 and then always 256, so a list is out of room at the counts 0, 4, 12, .. 508,
/// 764 and so on. Adding 4 to these counts gives the powers of two up to 512, then multiples of 256.
#[inline(always)]
fn next_node(count: u32) -> Option<u32> {
    let n = count + FIRST_NODE;
    if n < 2 * LARGEST_NODE {
        n.is_power_of_two().then_some(n.min(LARGEST_NODE))
    } else {
        n.is_multiple_of(LARGEST_NODE).then_some(LARGEST_NODE)
    }
}

impl<A: App> Slots for Group<'_, A> {
    type Value = Stored<A>;
    type Slot = List<Stored<A>>;

    #[inline(always)]
    fn first(&mut self, value: Stored<A>) -> List<Stored<A>> {
        List { last: value, count: 0, head: 0, tail: 0 }
    }

    #[inline(always)]
    fn add(&mut self, list: &mut List<Stored<A>>, value: Stored<A>) {
        let was_combined = self.app.combine(&mut list.last, value);
        if was_combined {
            return;
        }

        if let Some(size) = next_node(list.count) {
            let node = self.node(size);
            if list.count == 0 {
                list.head = node;
            } else {
                self.nodes[list.tail as usize].write(Unit { next: node });
            }
            list.tail = node;
        }

        self.nodes[list.tail as usize].write(Unit { value: MaybeUninit::new(list.last) });
        list.tail += 1;
        list.count += 1;
        list.last = value;
    }

    fn bytes(&self) -> usize {
        self.used * size_of::<Unit<Stored<A>>>()
    }

    fn clear(&mut self) {
        self.nodes.clear();
        self.used = 0;
    }

    fn values<'s>(&'s self, list: &'s List<Stored<A>>) -> impl Iterator<Item = Stored<A>> + 's {
        ListValues::<A::Value> {
            nodes: &self.nodes,
            remaining: list.count,
            room: FIRST_NODE,
            size: FIRST_NODE,
            index: list.head,
            last: Some(list.last),
        }
    }

    #[inline(always)]
    fn prefetch_end(&self, list: &MaybeUninit<List<Stored<A>>>) {
        // SAFETY: `tail` is an integer, and is either written or still zeroed.
        let tail = unsafe { (&raw const (*list.as_ptr()).tail).read() };
        prefetch(self.nodes.as_ptr().wrapping_add(tail as usize).addr());
    }

    #[inline(always)]
    fn touch(&self, list: &List<Stored<A>>) {
        touch(&self.nodes[list.head as usize]);
    }

    fn is_full(&self) -> bool {
        self.used + RESERVE > self.nodes.len()
    }
}

/// Iterator over a list. At the start of each node, it prefetches the next node and the bytes that the current node's
/// values refer to.
struct ListValues<'s, V: Value> {
    nodes: &'s [MaybeUninit<Unit<V::Stored>>],
    remaining: u32,
    /// Number of unread value slots in the current node. `size` is that node's capacity.
    room: u32,
    size: u32,
    index: u32,
    last: Option<V::Stored>,
}

impl<V: Value> Iterator for ListValues<'_, V> {
    type Item = V::Stored;

    #[inline(always)]
    fn next(&mut self) -> Option<V::Stored> {
        if self.remaining == 0 {
            return self.last.take();
        }

        if self.room == 0 {
            // SAFETY: the node is full and more values follow, so its last unit holds the index of the next node.
            self.index = unsafe { self.nodes[self.index as usize].assume_init_ref().next };
            self.size = (self.size * 2).min(LARGEST_NODE);
            self.room = self.size;
        }

        let is_at_node_start = self.room == self.size;
        let has_next_node = self.remaining > self.room;
        if is_at_node_start && has_next_node {
            let link_index = (self.index + self.size) as usize;
            // SAFETY: as above.
            let next = unsafe { self.nodes[link_index].assume_init_ref().next };
            prefetch(self.nodes.as_ptr().wrapping_add(next as usize).addr());
        }

        if V::REFERS && is_at_node_start {
            let values_in_node = self.remaining.min(self.room) as usize;
            for unit in &self.nodes[self.index as usize..][..values_in_node] {
                // SAFETY: this unit is within both `remaining` and `room`, so it holds a value.
                V::prefetch(unsafe { unit.assume_init_ref().value.assume_init_ref() });
            }
        }

        self.remaining -= 1;
        self.room -= 1;

        // SAFETY: `remaining` was not zero, so this unit holds a value.
        let value = unsafe { self.nodes[self.index as usize].assume_init_ref().value.assume_init() };
        self.index += 1;
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{Chunk, Emit, Output, Shuffle, Values};

    struct Distinct;
    impl App for Distinct {
        type Value = u32;
        const SHUFFLE: Shuffle = Shuffle::Group;
        fn map<E: Emit<u32>>(&self, _: &Chunk<'_>, _: &mut E) {}
        fn combine(&self, acc: &mut u32, value: u32) -> bool {
            *acc == value
        }
        fn reduce<V: Values<u32>>(&self, _: &[u8], _: &mut V, _: &mut Output<'_>) {}
    }

    #[test]
    fn lists_of_every_length_keep_their_order() {
        let mut group = Group::new(&Distinct, 1 << 22);
        let mut lists = Vec::new();
        // Interleaved, so that nodes of different lists alternate.
        for n in 0..1500u32 {
            for (i, list) in lists.iter_mut().enumerate() {
                if n % (i as u32 + 1) == 0 {
                    group.add(list, n);
                    group.add(list, n); // combined away
                }
            }
            if n % 100 == 0 {
                lists.push(group.first(n));
            }
        }
        for (i, list) in lists.iter().enumerate() {
            let first = i as u32 * 100;
            let want: Vec<u32> =
                std::iter::once(first).chain((first + 1..1500).filter(|n| n % (i as u32 + 1) == 0)).collect();
            assert_eq!(group.values(list).collect::<Vec<_>>(), want, "list {i}");
        }
    }
}
