//! Turns planted bugs on and off. Compiled into `gristmill-raft`, on which all crates with planted bugs depend, but
//! only in the copies of the sources that `plant` makes.

use std::sync::{PoisonError, RwLock};

struct Planted {
    bugs: Vec<&'static str>,
    /// The clock that [`clock_ms`] reads.
    clock_ms: fn() -> u64,
}

static PLANTED: RwLock<Planted> = RwLock::new(Planted { bugs: Vec::new(), clock_ms: || 0 });

/// Plants these bugs in all threads, and removes all others.
pub fn plant(bugs: Vec<&'static str>, clock_ms: fn() -> u64) {
    *PLANTED.write().unwrap_or_else(PoisonError::into_inner) = Planted { bugs, clock_ms };
}

/// Whether this bug is planted.
pub fn planted(bug: &str) -> bool {
    PLANTED.read().unwrap_or_else(PoisonError::into_inner).bugs.contains(&bug)
}

/// A clock that a state machine must not read, for ApplyByClock.
pub fn clock_ms() -> u64 {
    let clock_ms = PLANTED.read().unwrap_or_else(PoisonError::into_inner).clock_ms;
    clock_ms()
}
