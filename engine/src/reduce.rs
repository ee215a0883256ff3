//! Processes the grouped values of a key: the app reduces them, or a map task in a cluster combines them and writes
//! them to its segments.

use crate::app::{App, Shuffle, Stored, Values};
use crate::output::Output;
use crate::value::Value;

/// What to do with the values of a key: reduce them, or only combine them. The implementation is chosen once, so the
/// loops over keys need no branch for it.
pub(crate) trait Reduce<A: App>: Copy {
    fn reduce<V: Values<A::Value>>(self, key: &[u8], values: &mut V, out: &mut Output<'_>);
}

/// Calls the app's `reduce` function.
pub(crate) struct Reducer<'a, A>(pub(crate) &'a A);

impl<A> Clone for Reducer<'_, A> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<A> Copy for Reducer<'_, A> {}

impl<A: App> Reduce<A> for Reducer<'_, A> {
    #[inline(always)]
    fn reduce<V: Values<A::Value>>(self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        self.0.reduce(key, values, out);
    }
}

/// Only combines the values, and writes the resulting pairs in the format of a map task's segments.
pub(crate) struct CombineOnly<'a, A>(pub(crate) &'a A);

impl<A> Clone for CombineOnly<'_, A> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<A> Copy for CombineOnly<'_, A> {}

impl<A: App> Reduce<A> for CombineOnly<'_, A> {
    /// Combines the values of a key from all hash tables and spilled runs, so that a task writes the same bytes no
    /// matter how its input was divided among threads and spills. The bytes may still vary if the result of the app's
    /// `combine` depends on how values were grouped earlier. If such a map task is rerun, all reduce tasks restart.
    fn reduce<V: Values<A::Value>>(self, key: &[u8], values: &mut V, out: &mut Output<'_>) {
        let mut accumulator = None;
        while let Some(value) = values.next() {
            let start = out.buf.len();
            A::Value::encode(value, &mut out.buf);
            let stored = match A::SHUFFLE {
                Shuffle::Sort => None,
                Shuffle::Fold | Shuffle::Group => A::Value::decode_stored(&out.buf[start..]),
            };
            out.buf.truncate(start);
            match (&mut accumulator, stored) {
                (_, None) => out.framed(key, |buf| A::Value::encode(value, buf)),
                (None, Some(stored)) => accumulator = Some(stored),
                (Some(acc), Some(stored)) => {
                    let is_combined = self.0.combine(acc, stored);
                    if !is_combined {
                        write::<A>(key, acc, out);
                        *acc = stored;
                    }
                }
            }
        }

        if let Some(acc) = accumulator {
            write::<A>(key, &acc, out);
        }
    }
}

fn write<A: App>(key: &[u8], stored: &Stored<A>, out: &mut Output<'_>) {
    // SAFETY: `decode_stored` succeeds only for self-contained types, so `stored` refers to no other memory.
    out.framed(key, |buf| A::Value::encode(unsafe { A::Value::load(stored) }, buf));
}
