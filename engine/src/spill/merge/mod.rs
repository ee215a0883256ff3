//! A k-way merge of sorted cursors.
//!
//! A reduce task merges the segments of all map tasks; a map task merges its own spills. [`Merge`] reads from any
//! [`Cursor`] and implements that trait itself, so merges can be nested when the inputs exceed the limit on open files.
//! Grouping equal keys is left to the caller.

use std::cmp::Ordering;
use std::hint::select_unpredictable;

use crate::mem::prefix::prefix_of;

#[cfg(test)]
mod tests;

/// A position in a sequence of records in non-decreasing order of key bytes. It starts before the first record. Key and
/// value are borrowed until the next move.
pub trait Cursor {
    /// Error of a failed move.
    type Error;

    /// Moves to the next record. Returns `false` if there is none.
    ///
    /// # Errors
    ///
    /// If the next record cannot be read.
    fn advance(&mut self) -> Result<bool, Self::Error>;

    /// Key of the current record. Valid only if the last move returned `true`.
    fn key(&self) -> &[u8];

    /// Value of the current record. Valid only if the last move returned `true`.
    fn value(&self) -> &[u8];
}

impl<C: Cursor + ?Sized> Cursor for Box<C> {
    type Error = C::Error;

    fn advance(&mut self) -> Result<bool, Self::Error> {
        (**self).advance()
    }

    fn key(&self) -> &[u8] {
        (**self).key()
    }

    fn value(&self) -> &[u8] {
        (**self).value()
    }
}

/// Merges any number of cursors by key. Records with equal keys come in the order of their cursors
/// and, within a cursor, in its order: the merge is stable.
///
/// A loser tree (Knuth, The Art of Computer Programming, vol. 3, 5.4.1) takes at most ⌈log₂ k⌉ comparisons per record.
/// An inner node keeps the loser of the match played there, with the first eight bytes of its key, so that most matches
/// touch neither cursors nor keys.
#[derive(Debug)]
pub struct Merge<C> {
    cursors: Vec<C>,
    /// The inner nodes of the tree. The root is node 1, and the children of node `n` are `2n` and `2n + 1`. Nodes from
    /// `k` on are the leaves, one for each cursor, and are not stored. Slot 0 is unused.
    losers: Vec<Contender>,
    /// The contender with the smallest key. `None` only if there are no cursors.
    winner: Option<Contender>,
    /// Whether the winner's record was returned. The next call must then advance that cursor first.
    has_started: bool,
}

/// The state of a cursor in the loser tree.
#[derive(Clone, Copy, Debug)]
struct Contender {
    /// The key's first eight bytes as a big-endian number, padded with zeros; `u64::MAX` at the end of the cursor. A
    /// smaller prefix means a smaller key. If prefixes are equal, the keys must be compared.
    prefix: u64,
    /// The index of the cursor. [`ENDED`] is added to it once the cursor is exhausted.
    cursor: usize,
}

/// Marks the index of a cursor that has no more records.
const ENDED: usize = 1 << (usize::BITS - 1);

impl Contender {
    fn is_live(self) -> bool {
        self.cursor < ENDED
    }
}

impl<C: Cursor> Merge<C> {
    /// Moves every cursor to its first record and sets up the tree, in O(k).
    ///
    /// # Errors
    ///
    /// The first error of a cursor.
    pub fn new(mut cursors: Vec<C>) -> Result<Self, C::Error> {
        let k = cursors.len();
        // Slots `1..k` hold the winner of the match at each inner node. The leaves follow them.
        let mut winners = vec![Contender { prefix: u64::MAX, cursor: ENDED }; k];
        for (index, cursor) in cursors.iter_mut().enumerate() {
            winners.push(contend(index, cursor)?);
        }

        let mut losers = winners[..k].to_vec();
        for node in (1..k).rev() {
            let left = winners[2 * node];
            let right = winners[2 * node + 1];
            let (winner, loser) = if beats(&cursors, &left, &right) { (left, right) } else { (right, left) };
            winners[node] = winner;
            losers[node] = loser;
        }

        // The root, or the only leaf.
        let winner = winners.get(1).copied();
        Ok(Self { cursors, losers, winner, has_started: false })
    }

    /// Moves to the next record in key order. Returns `false` once all cursors have ended.
    ///
    /// # Errors
    ///
    /// The error of the cursor that had to advance. The merge keeps its position, so that another call retries.
    #[inline]
    pub fn advance(&mut self) -> Result<bool, C::Error> {
        let Some(winner) = self.winner else {
            return Ok(false);
        };
        if self.has_started && winner.is_live() {
            let moved = contend(winner.cursor, &mut self.cursors[winner.cursor])?;
            self.winner = Some(self.replay(moved));
        }
        self.has_started = true;
        Ok(self.winner.is_some_and(|winner| winner.is_live()))
    }

    /// Key of the current record; empty before the first and at the end.
    #[inline]
    pub fn key(&self) -> &[u8] {
        self.current().map_or(&[], C::key)
    }

    /// Value of the current record; empty before the first and at the end.
    #[inline]
    pub fn value(&self) -> &[u8] {
        self.current().map_or(&[], C::value)
    }

    /// The cursor that has the current record.
    #[inline]
    pub(crate) fn current(&self) -> Option<&C> {
        let winner = self.winner?;
        if !self.has_started || !winner.is_live() {
            return None;
        }
        Some(&self.cursors[winner.cursor])
    }

    /// Plays the matches from the leaf of `contender` up to the root and returns the winner.
    #[inline]
    fn replay(&mut self, mut contender: Contender) -> Contender {
        let cursor_index = contender.cursor % ENDED;
        let leaf = self.cursors.len() + cursor_index;
        let mut node = leaf / 2;
        while node > 0 {
            let waiting = self.losers[node];
            let waiting_wins = beats(&self.cursors, &waiting, &contender);
            self.losers[node] = select_unpredictable(waiting_wins, contender, waiting);
            contender = select_unpredictable(waiting_wins, waiting, contender);
            node /= 2;
        }
        contender
    }
}

impl<C: Cursor> Cursor for Merge<C> {
    type Error = C::Error;

    #[inline]
    fn advance(&mut self) -> Result<bool, Self::Error> {
        self.advance()
    }

    #[inline]
    fn key(&self) -> &[u8] {
        self.key()
    }

    #[inline]
    fn value(&self) -> &[u8] {
        self.value()
    }
}

/// Advances `cursor` and returns it as a contender.
#[inline]
fn contend<C: Cursor>(index: usize, cursor: &mut C) -> Result<Contender, C::Error> {
    if cursor.advance()? {
        Ok(Contender { prefix: prefix_of(cursor.key()), cursor: index })
    } else {
        Ok(Contender { prefix: u64::MAX, cursor: index + ENDED })
    }
}

/// Whether `a` comes before `b`. No two contenders are equal: ties go to the lower index.
#[inline]
fn beats<C: Cursor>(cursors: &[C], a: &Contender, b: &Contender) -> bool {
    if a.prefix == b.prefix { beats_by_key(cursors, a, b) } else { a.prefix < b.prefix }
}

fn beats_by_key<C: Cursor>(cursors: &[C], a: &Contender, b: &Contender) -> bool {
    // A key that begins with eight 0xff bytes has the same prefix as an ended cursor, so check the `ENDED` mark.
    if !a.is_live() || !b.is_live() {
        return a.is_live();
    }
    let by_key = cursors[a.cursor].key().cmp(cursors[b.cursor].key());
    let by_index = a.cursor.cmp(&b.cursor);
    by_key.then(by_index) == Ordering::Less
}
