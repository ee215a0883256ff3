//! Runs a phase on two threads. They claim work with one atomic addition, so neither waits for the other.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Not tunable: the merge splits hashes by one bit, and the index packs two slots into one value.
pub const THREADS: usize = 2;

/// Starts one thread for each input and returns the results in the order of the inputs.
pub fn parallel<I: Send, R: Send>(inputs: impl IntoIterator<Item = I>, work: impl Fn(I) -> R + Sync) -> Vec<R> {
    let work = &work;
    std::thread::scope(|scope| {
        let threads: Vec<_> = inputs.into_iter().map(|input| scope.spawn(move || work(input))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// The pieces of `0..total` that this thread claims, in ascending order. All threads share `next`.
pub fn claim(next: &AtomicUsize, piece: usize, total: usize) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let start = next.fetch_add(piece, Ordering::Relaxed);
        (start < total).then(|| start..(start + piece).min(total))
    })
}
