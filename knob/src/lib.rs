//! Internal to Gristmill: this crate has no stable interface.
//!
//! Bounds and durations that the simulator shrinks in some runs, so that 200 KiB of input exercise the same code as 200
//! GB would. The idea comes from FoundationDB's knobs (Zhou et al., SIGMOD 2021, §4).
//!
//! Code reads such a value through [`knob!`], which always returns the usual value outside of [`with`]. Overrides are
//! thread-local, because the simulator runs a whole cluster on one thread.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A bound or a duration. Equal knobs have the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Knob {
    /// The source text of the expression for the usual value.
    pub name: &'static str,
    /// The small values that the simulator may use instead.
    pub small: Small,
}

/// The small values of a knob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Small {
    /// Any value between these two bounds, inclusive.
    Between(u64, u64),
    /// A value between the size of the job's input in bytes divided by this number, and the whole size.
    InputBy(u64),
}

/// Chooses the value of a knob; `None` for the usual one.
pub type Draw = Rc<dyn Fn(Knob) -> Option<u64>>;

thread_local!(static DRAW: RefCell<Option<Draw>> = const { RefCell::new(None) });

/// Runs `work` with `draw` choosing the knob values on this thread. With `None`, knobs have their usual values.
pub fn with<R>(draw: Option<Draw>, work: impl FnOnce() -> R) -> R {
    struct Restore(Option<Draw>);
    impl Drop for Restore {
        fn drop(&mut self) {
            DRAW.set(self.0.take());
        }
    }

    let previous = DRAW.replace(draw);
    let _restore = Restore(previous);
    work()
}

impl Knob {
    /// Returns the knob's value on this thread, or `None` if the usual value applies.
    pub fn drawn(self) -> Option<u64> {
        DRAW.with_borrow(|draw| {
            let draw = draw.as_ref()?;
            draw(self)
        })
    }
}

/// A type that a knob's value can have.
pub trait Value {
    /// Converts a small value to this type. Durations are given in milliseconds.
    fn of(small: u64) -> Self;
}

impl Value for Duration {
    fn of(small: u64) -> Self {
        Self::from_millis(small)
    }
}

macro_rules! numbers {
    ($($number:ty),+) => {
        $(impl Value for $number {
            fn of(small: u64) -> Self {
                small as Self
            }
        })+
    };
}
numbers!(u32, u64, usize);

/// Reads a [`Knob`]: `knob!(MAX_REQUESTS, 1, 2)` or `knob!(TASK_BYTES, input / 8)`. Do not use it in per-record loops.
#[macro_export]
macro_rules! knob {
    ($usual:expr, input / $by:literal) => {
        $crate::knob!(@ $usual, $crate::Small::InputBy($by))
    };
    ($usual:expr, $least:expr, $most:expr) => {
        $crate::knob!(@ $usual, $crate::Small::Between($least, $most))
    };
    (@ $usual:expr, $small:expr) => {
        $crate::Knob { name: stringify!($usual), small: $small }.drawn().map_or($usual, $crate::Value::of)
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_knob_is_small_only_on_its_thread_and_for_a_time() {
        let read = || knob!(100_usize, 1, 2);
        let seen = with(Some(Rc::new(|_| Some(2))), || {
            [read(), with(None, read), read(), std::thread::scope(|scope| scope.spawn(read).join().unwrap())]
        });
        assert_eq!((seen, read()), ([2, 100, 2, 100], 100));
    }
}
