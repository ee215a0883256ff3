//! Bounds and durations that the simulator makes small in some runs, so that 200 KiB of input reach the code that 200 GB
//! would. The idea is that of FoundationDB's knobs (Zhou et al., SIGMOD 2021, §4).
//!
//! Code reads such a value through [`knob!`]. Outside of [`with`] that is always the usual value. The
//! simulator runs a whole cluster on one thread, so its values are those of that thread.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// A bound or a duration. Equal knobs have the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Knob {
    /// The expression of its usual value.
    pub name: &'static str,
    /// Its other values.
    pub small: Small,
}

/// The small values of a knob.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Small {
    /// From the first to the second.
    Between(u64, u64),
    /// From this fraction of the bytes of a job's input to all of them.
    InputBy(u64),
}

/// Chooses the value of a knob; `None` for the usual one.
pub type Draw = Rc<dyn Fn(Knob) -> Option<u64>>;

thread_local!(static DRAW: RefCell<Option<Draw>> = const { RefCell::new(None) });

/// Runs `work` with the values of `draw` on this thread, or with the usual ones.
pub fn with<R>(draw: Option<Draw>, work: impl FnOnce() -> R) -> R {
    struct Restore(Option<Draw>);
    impl Drop for Restore {
        fn drop(&mut self) {
            DRAW.set(self.0.take());
        }
    }
    let _restore = Restore(DRAW.replace(draw));
    work()
}

impl Knob {
    /// Its value on this thread, unless that is the usual one.
    pub fn drawn(self) -> Option<u64> {
        DRAW.with_borrow(|draw| draw.as_ref()?(self))
    }
}

/// The type of a knob.
pub trait Value {
    /// Converts a small value. That of a duration is in milliseconds.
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

/// The value of a [`Knob`]: `knob!(MAX_REQUESTS, 1, 2)` or `knob!(TASK_BYTES, input / 8)`. Not for loops over records.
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
