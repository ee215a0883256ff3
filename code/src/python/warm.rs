//! What a worker keeps for a user's next job: unpacked environments, and interpreters that have imported their packages.
//! The key of each begins with that user's name, so nothing serves another user.

use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

use gristmill_engine::sync::lock;

use super::environment::Unpacked;
use super::file::Interpreters;

/// How long interpreters and environments stay unused. Interpreters use their environment.
const INTERPRETERS_STAY: Duration = Duration::from_secs(10 * 60);
const ENVIRONMENTS_STAY: Duration = Duration::from_secs(30 * 60);
/// Most unused sets of interpreters, and most unused environments.
const MAX_UNUSED: usize = 4;
const INTERVAL: Duration = Duration::from_secs(1);

pub(super) static INTERPRETERS: Cache<Interpreters> = Cache(Mutex::new(Vec::new()));
pub(super) static ENVIRONMENTS: Cache<Unpacked> = Cache(Mutex::new(Vec::new()));

/// Values with their keys and their last use, from the most recent on.
pub(super) struct Cache<T>(Mutex<Vec<(String, Arc<T>, Instant)>>);

impl<T> Cache<T> {
    /// The value for a user and all else that it depends on.
    pub(super) fn get(&self, user: &str, depends_on: &dyn std::fmt::Debug, new: impl FnOnce() -> T) -> Arc<T> {
        static TIDIES: Once = Once::new();
        // Without the thread, values stay until the worker ends.
        TIDIES.call_once(|| drop(std::thread::Builder::new().name("warm".into()).spawn(tidy)));
        let (key, mut all) = (format!("{user:?} {depends_on:?}"), lock(&self.0));
        let found = all.iter().position(|(other, ..)| *other == key).map(|at| all.remove(at).1);
        let value = found.unwrap_or_else(|| Arc::new(new()));
        all.insert(0, (key, value.clone(), Instant::now()));
        value
    }

    /// Drops unused values that are old, too many, or do not `fit` beside the more recent ones.
    fn evict(&self, stay: Duration, mut fits: impl FnMut(&T) -> bool) {
        let mut unused = 0;
        let is_evicted = |(_, value, used): &mut (String, Arc<T>, Instant)| {
            if Arc::strong_count(value) > 1 {
                *used = Instant::now();
                return false;
            }
            unused += 1;
            used.elapsed() > stay || unused > MAX_UNUSED || !fits(value)
        };
        let evicted = Vec::from_iter(lock(&self.0).extract_if(.., is_evicted));
        // Outside of the lock, because it ends processes and removes files.
        drop(evicted);
    }
}

fn tidy() {
    loop {
        std::thread::sleep(INTERVAL);
        // Together, unused interpreters may have the memory of one task.
        let mut memory = 0;
        INTERPRETERS.evict(INTERPRETERS_STAY, |set| {
            set.loaded.get().is_some_and(|loaded| set.pool.shrink(&mut memory, loaded.place.limits.memory))
        });
        ENVIRONMENTS.evict(ENVIRONMENTS_STAY, |_| true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_serves_only_its_user_and_stays_while_it_is_used() {
        let cache = Cache(Mutex::default());
        let used = cache.get("ann", &1, || 'a');
        let [same, of_bob, other] = [("ann", 1), ("bob", 1), ("ann", 2)].map(|(user, n)| *cache.get(user, &n, || 'b'));
        assert_eq!([same, of_bob, other], ['a', 'b', 'b']);
        cache.evict(Duration::MAX, |_| false);
        assert_eq!([*cache.get("ann", &1, || 'c'), *cache.get("bob", &1, || 'c')], [*used, 'c']);
    }
}
