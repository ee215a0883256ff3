//! Assigns the pieces of parts to threads. The pieces of a part are started in order. As long as enough parts are
//! unfinished, each thread works on a different part, because two writers of one file block each other in the kernel.

use std::sync::Mutex;

use crate::sync::lock;

/// The pieces of all parts. A piece is the output of one group; groups are numbered consecutively across all parts.
pub(crate) struct Pieces {
    state: Mutex<State>,
}

struct State {
    parts: Vec<PartState>,
    /// Index of the first part that may still have groups to start.
    first_open: usize,
}

struct PartState {
    /// Number of the next group to start, and the end of the part's groups.
    next: usize,
    end: usize,
    threads: usize,
}

impl PartState {
    fn has_groups_left(&self) -> bool {
        self.next < self.end
    }
}

impl Pieces {
    /// `counts` gives the number of groups in each part.
    pub(crate) fn new(counts: &[usize]) -> Self {
        let mut parts = Vec::with_capacity(counts.len());
        let mut start = 0;
        for count in counts {
            parts.push(PartState { next: start, end: start + count, threads: 0 });
            start += count;
        }
        Self { state: Mutex::new(State { parts, first_open: 0 }) }
    }

    /// The next part and group for a thread. `previous` is the part that the thread worked on before. The thread stays
    /// with that part while it has groups left, then moves to the part with the fewest threads.
    pub(crate) fn claim(&self, previous: Option<usize>) -> Option<(usize, usize)> {
        let State { parts, first_open } = &mut *lock(&self.state);
        let part = match previous {
            Some(part) if parts[part].has_groups_left() => part,
            _ => {
                if let Some(part) = previous {
                    parts[part].threads -= 1;
                }

                let open = (*first_open..parts.len()).filter(|part| parts[*part].has_groups_left());
                *first_open = open.clone().next()?;

                // Look for an idle part first, so that a job with thousands of parts need not scan all of them.
                let idle = open.clone().find(|part| parts[*part].threads == 0);
                let part = match idle {
                    Some(part) => part,
                    None => open.min_by_key(|part| parts[*part].threads)?,
                };
                parts[part].threads += 1;
                part
            }
        };

        let group = parts[part].next;
        parts[part].next += 1;
        Some((part, group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_finish_their_part_before_they_help_with_others() {
        let pieces = Pieces::new(&[3, 0, 2]);
        assert_eq!(pieces.claim(None), Some((0, 0)));
        assert_eq!(pieces.claim(None), Some((2, 3)));
        assert_eq!(pieces.claim(Some(2)), Some((2, 4)));
        assert_eq!(pieces.claim(Some(2)), Some((0, 1)));
        assert_eq!(pieces.claim(Some(0)), Some((0, 2)));
        assert_eq!(pieces.claim(Some(0)), None);
    }
}
