//! Caches on a worker that speed up a user's next job: unpacked environments, and interpreters that have already
//! imported their packages. Each key begins with the user's name, so users never share a value.

use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

use gristmill_engine::sync::lock;

/// Maximum number of unused values in a cache.
const MAX_UNUSED: usize = 4;
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Cache<T> {
    /// Key, value and time of last use, most recently used first.
    values: Mutex<Vec<(String, Arc<T>, Instant)>>,
    /// How long an unused value is kept.
    idle_timeout: Duration,
    /// Enforces the memory limit. Called for each unused value, most recently used first. It adds the value's memory to
    /// the running total, and returns whether the value may stay.
    fits: fn(&T, &mut u64) -> bool,
    evictor: Once,
}

impl<T: Send + Sync> Cache<T> {
    pub(crate) const fn new(idle_timeout: Duration, fits: fn(&T, &mut u64) -> bool) -> Self {
        Self { values: Mutex::new(Vec::new()), idle_timeout, fits, evictor: Once::new() }
    }

    /// Returns the cached value for the key (`user`, `depends_on`). Calls `new` on a miss.
    pub(crate) fn get(&'static self, user: &str, depends_on: &dyn std::fmt::Debug, new: impl FnOnce() -> T) -> Arc<T> {
        let evict_forever = || {
            loop {
                std::thread::sleep(INTERVAL);
                self.evict();
            }
        };

        // If the thread cannot be started, values stay until the worker exits.
        self.evictor.call_once(|| {
            let _ = std::thread::Builder::new().name("warm".into()).spawn(evict_forever);
        });

        let key = format!("{user:?} {depends_on:?}");
        let mut values = lock(&self.values);
        let value = match values.iter().position(|(other, ..)| *other == key) {
            Some(index) => {
                let (_, value, _) = values.remove(index);
                value
            }
            None => Arc::new(new()),
        };
        values.insert(0, (key, value.clone(), Instant::now()));
        value
    }

    /// Evicts unused values that have expired, or that exceed `MAX_UNUSED` or the memory limit. More recently used
    /// values have priority.
    fn evict(&self) {
        let mut unused = 0;
        let mut memory = 0;
        let is_evicted = |(_, value, last_used): &mut (String, Arc<T>, Instant)| {
            if Arc::strong_count(value) > 1 {
                *last_used = Instant::now();
                return false;
            }
            unused += 1;
            if last_used.elapsed() > self.idle_timeout || unused > MAX_UNUSED {
                return true;
            }
            let fits = (self.fits)(value, &mut memory);
            !fits
        };

        let evicted: Vec<_> = lock(&self.values).extract_if(.., is_evicted).collect();
        // Drop the values outside the lock, because dropping them kills processes and removes files.
        drop(evicted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_serves_only_its_user_and_stays_while_it_is_used() {
        static CACHE: Cache<char> = Cache::new(Duration::MAX, |_, _| false);
        let cache = &CACHE;
        let used = cache.get("ann", &1, || 'a');
        let [same, of_bob, other] = [("ann", 1), ("bob", 1), ("ann", 2)].map(|(user, n)| *cache.get(user, &n, || 'b'));
        assert_eq!([same, of_bob, other], ['a', 'b', 'b']);
        cache.evict();
        assert_eq!([*cache.get("ann", &1, || 'c'), *cache.get("bob", &1, || 'c')], [*used, 'c']);
    }
}
