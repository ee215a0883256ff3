//! Selects the mutation of this process. It is a crate only in the copies of the sources that `mutate.py` makes.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static CHOSEN: LazyLock<Option<usize>> = LazyLock::new(|| std::env::var("GRISTMILL_MUTATION").ok()?.parse().ok());

/// Whether this mutation is on. If none is, prints each number once, to tell which mutated functions a run calls.
pub fn is(number: usize, was_called: &AtomicBool) -> bool {
    if CHOSEN.is_none() && !was_called.swap(true, Relaxed) {
        println!("calls {number}");
    }
    *CHOSEN == Some(number)
}

/// [`is`], with a flag of its own.
#[macro_export]
macro_rules! is {
    ($number:literal) => {{
        static WAS_CALLED: ::std::sync::atomic::AtomicBool = ::std::sync::atomic::AtomicBool::new(false);
        $crate::is($number, &WAS_CALLED)
    }};
}
