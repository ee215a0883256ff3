//! Abstracts how CPU work is run. Production code uses a rayon thread pool, and the simulator uses one thread and a
//! seeded order. The caller of a job chooses by passing an [`Exec`].

#![expect(clippy::disallowed_types, reason = "the only adapter of rayon")]

use rayon::iter::{IndexedParallelIterator, IntoParallelIterator, ParallelIterator};

/// The stack of each thread. In a build without optimisation, Parquet needs almost 3 MiB for the deepest rows.
const STACK_BYTES: usize = 4 << 20;

/// Runs CPU work that is split into independent pieces, called slices. The engine starts no threads of its own for such
/// work.
pub trait Exec: Sync {
    /// Maximum number of slices that run at once.
    fn threads(&self) -> usize;

    /// Runs `slice(0)` to `slice(n - 1)`, each once, and returns when all are done. A panic in a slice propagates to
    /// the caller.
    fn run(&self, n: usize, slice: &(dyn Fn(usize) + Sync));
}

/// Runs slices on its own pool of threads.
pub struct Threads(rayon::ThreadPool);

impl Threads {
    /// A pool of `n` threads.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned.
    pub fn new(n: usize) -> std::io::Result<Self> {
        rayon::ThreadPoolBuilder::new()
            .num_threads(n.max(1))
            .stack_size(STACK_BYTES)
            .thread_name(|i| format!("gristmill-{i}"))
            .build()
            .map(Self)
            .map_err(std::io::Error::other)
    }

    /// Runs `work` on a thread of the pool. If `work` starts slices, this saves the cost of handing them over to the
    /// pool from an outside thread.
    pub fn install<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.0.install(work)
    }
}

impl Exec for Threads {
    fn threads(&self) -> usize {
        self.0.current_num_threads()
    }

    fn run(&self, n: usize, slice: &(dyn Fn(usize) + Sync)) {
        if self.threads() == 1 || n == 1 {
            return self.0.install(|| (0..n).for_each(slice));
        }
        self.0.install(|| (0..n).into_par_iter().with_max_len(1).for_each(slice));
    }
}

/// Runs slices one after the other on the calling thread.
pub(crate) struct Inline;

impl Exec for Inline {
    fn threads(&self) -> usize {
        1
    }

    fn run(&self, n: usize, slice: &(dyn Fn(usize) + Sync)) {
        for i in 0..n {
            slice(i);
        }
    }
}

/// Runs `f(0)` to `f(n - 1)` on all threads. The calls start in ascending order, so that results which must be written
/// in order do not pile up.
pub(crate) fn in_order(exec: &dyn Exec, n: usize, f: &(dyn Fn(usize) + Sync)) {
    let next = std::sync::atomic::AtomicUsize::new(0);
    exec.run(exec.threads().min(n), &|_| {
        loop {
            let i = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            if i >= n {
                return;
            }
            f(i);
        }
    });
}
