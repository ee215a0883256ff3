//! The conditions that end a repeated step of a chain.

use std::marker::PhantomData;
use std::sync::Arc;

use crate::app::Value;
use crate::steps::{self, Until};

/// Whether two encoded values are close enough to count as converged.
pub(super) type IsStable = Arc<dyn Fn(&[u8], &[u8]) -> bool + Send + Sync>;

/// How often [`Chain::repeat`](super::Chain::repeat) runs a step whose result has values of type `V`.
///
/// If the step has still not converged after the maximum number of rounds, the job reports a note and continues.
pub struct Rounds<V> {
    limit: steps::Repeat,
    is_stable: Option<IsStable>,
    values: PhantomData<fn() -> V>,
}

impl<V: Value> Rounds<V> {
    /// Runs exactly this many rounds.
    pub fn exactly(rounds: u64) -> Self {
        Self::new(rounds, None, None)
    }

    /// Repeats until a round leaves this [counter](super::Pairs::count) at zero, for at most `max_rounds` rounds.
    pub fn until_zero(counter: &str, max_rounds: u64) -> Self {
        Self::new(max_rounds, Some(Until::Counter(counter.into())), None)
    }

    /// Repeats until the result converges, for at most `max_rounds` rounds. It has converged if a round neither adds
    /// nor removes a key, and `is_stable(before, after)` is true for every value. Unlike a counter, this check costs an
    /// extra shuffle per round.
    pub fn until(is_stable: impl Fn(V::Ref<'_>, V::Ref<'_>) -> bool + Send + Sync + 'static, max_rounds: u64) -> Self {
        let is_stable: IsStable = Arc::new(move |before, after| match (V::decode(before), V::decode(after)) {
            (Some(before), Some(after)) => is_stable(before, after),
            _ => false,
        });
        Self::new(max_rounds, Some(Until::Converged), Some(is_stable))
    }

    fn new(max_rounds: u64, until: Option<Until>, is_stable: Option<IsStable>) -> Self {
        Self { limit: steps::Repeat { most: max_rounds, until }, is_stable, values: PhantomData }
    }

    pub(super) fn starting_from(self, start: usize) -> Repeat {
        Repeat { start, limit: self.limit, is_stable: self.is_stable }
    }
}

/// [`Rounds`] with the value type erased.
pub(super) struct Repeat {
    /// The step whose result the first round reads.
    pub(super) start: usize,
    pub(super) limit: steps::Repeat,
    pub(super) is_stable: Option<IsStable>,
}
