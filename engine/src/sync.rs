//! Locking that ignores poison, for this crate and its dependents.

use std::sync::Mutex;

/// Locks a mutex and ignores poison: if a holder panicked, the job has failed and the data does not matter.
pub fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
