//! Selects the mutations of this process. It is a crate only in the copies of the sources that `mutate.py` makes.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static CHOSEN: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let numbers = std::env::var("GRISTMILL_MUTATIONS").unwrap_or_default();
    numbers.split(' ').filter_map(|number| number.parse().ok()).collect()
});

/// Whether this mutation is on. If none is, prints each number once, to tell which mutated functions a run calls.
pub fn is(number: usize, was_called: &AtomicBool) -> bool {
    if CHOSEN.is_empty() && !was_called.swap(true, Relaxed) {
        println!("calls {number}");
    }
    CHOSEN.contains(&number)
}

/// [`is`], with a flag of its own.
#[macro_export]
macro_rules! is {
    ($number:literal) => {{
        static WAS_CALLED: ::std::sync::atomic::AtomicBool = ::std::sync::atomic::AtomicBool::new(false);
        $crate::is($number, &WAS_CALLED)
    }};
}
