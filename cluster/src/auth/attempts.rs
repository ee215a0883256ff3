//! Rate limit for password attempts. The caller passes the current time.
//!
//! Failures are counted by name and address, whether or not the user exists. After five failures, the next attempt
//! must wait 1 s. Each further failure doubles the wait, up to 30 s. Every minute, the count decreases by one. Higher
//! limits apply to each address across all names, and to each name across all addresses. The limit per name does not
//! apply to addresses from which the user has logged in before. The number of counters is bounded: the least recently
//! used are dropped.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_engine::knob;

/// Number of failures after which the next attempt must wait.
const FREE_FAILURES: u32 = 5;
/// Wait after `FREE_FAILURES` failures. Doubles with each further failure, up to `MAX_WAIT`.
const MIN_WAIT: Duration = Duration::from_secs(1);
/// Maximum wait before the next attempt.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Interval at which the failure count decreases by one.
const FORGET_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of counters.
const MAX_COUNTERS: usize = 10_000;
/// The limit for one address, across all names, is [`FREE_FAILURES`] times this factor. It is higher because many
/// people may share an address.
const ADDRESS_FACTOR: u32 = 4;
/// The limit for one name, across all addresses, is [`FREE_FAILURES`] times this factor.
const NAME_FACTOR: u32 = 10;

fn free_failures() -> u32 {
    knob!(FREE_FAILURES, 2, 4)
}

/// Recent failed attempts, by name and address.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    counters: BTreeMap<String, Failures>,
}

#[derive(Debug, Clone, Copy)]
struct Failures {
    count: u32,
    last: Duration,
    /// `count` and `last` before the latest attempt. They are restored if that attempt succeeds.
    before: Option<(u32, Duration)>,
}

impl Failures {
    /// Number of failures that have not expired.
    fn unexpired(self, now: Duration) -> u32 {
        let elapsed = now.saturating_sub(self.last);
        let forgotten = elapsed.as_secs() / knob!(FORGET_INTERVAL, 2000, 5000).as_secs();
        self.count.saturating_sub(u32::try_from(forgotten).unwrap_or(u32::MAX))
    }

    /// Time of the next allowed attempt.
    fn until(self, now: Duration, free: u32) -> Duration {
        let Some(excess) = self.unexpired(now).checked_sub(free) else { return Duration::ZERO };
        let max_doublings = 10;
        let doublings = excess.min(max_doublings);
        let wait = knob!(MIN_WAIT, 500, 900).saturating_mul(1 << doublings);
        self.last + wait.min(knob!(MAX_WAIT, 500, 2000))
    }
}

/// The keys of the counters that an attempt affects, each with its number of free failures. The first letter keeps the
/// kinds apart: `b` for both name and address, `a` for the address, `n` for the name.
fn keys(name: &str, from: &str) -> [(String, u32); 3] {
    [
        (format!("b{from} {name}"), free_failures()),
        (format!("a{from}"), free_failures() * knob!(ADDRESS_FACTOR, 2, 3)),
        (format!("n{name}"), free_failures() * knob!(NAME_FACTOR, 1, 2)),
    ]
}

/// The key that records a successful login of this name from this address.
fn success_key(name: &str, from: &str) -> String {
    format!("k{from} {name}")
}

impl Attempts {
    /// Checks the limit, and records the attempt as a failure in advance, so that concurrent attempts cannot exceed the
    /// limit. A success undoes this.
    ///
    /// # Errors
    /// Returns how long to wait before the next attempt.
    pub(crate) fn begin(&mut self, name: &str, from: &str, now: Duration) -> Result<(), Duration> {
        self.check(name, from, now)?;
        self.failed(name, from, now);
        Ok(())
    }

    /// Whether an attempt is allowed.
    ///
    /// # Errors
    /// Returns how long to wait before the next attempt.
    pub(crate) fn check(&self, name: &str, from: &str, now: Duration) -> Result<(), Duration> {
        let [both, address, anywhere] = keys(name, from);
        let allowed_at = |(key, free): (String, u32)| {
            self.counters.get(&key).map_or(Duration::ZERO, |failures| failures.until(now, free))
        };
        let mut until = allowed_at(both).max(allowed_at(address));
        if !self.counters.contains_key(&success_key(name, from)) {
            until = until.max(allowed_at(anywhere));
        }
        if until > now { Err(until - now) } else { Ok(()) }
    }

    /// Records a failed attempt.
    pub(crate) fn failed(&mut self, name: &str, from: &str, now: Duration) {
        for (key, _) in keys(name, from) {
            let known = self.counters.get(&key);
            let count = known.map_or(0, |failures| failures.unexpired(now)).saturating_add(1);
            let before = known.map(|failures| (failures.count, failures.last));
            self.counters.insert(key, Failures { count, last: now, before });
        }
        self.evict_oldest();
    }

    fn evict_oldest(&mut self) {
        // The simulator uses a much smaller limit, which must still fit the counters of all simulated users. Otherwise
        // their logins could evict the counter of a simulated attacker.
        while self.counters.len() > knob!(MAX_COUNTERS, 24, 32) {
            let oldest = self.counters.iter().min_by_key(|(_, failures)| failures.last);
            let Some((oldest, _)) = oldest else { break };
            let oldest = oldest.clone();
            self.counters.remove(&oldest);
        }
    }

    /// Records a successful attempt. Clears the failures of this name from this address. In the per-address and
    /// per-name counters, only this attempt is undone, because their other failures may come from other names and
    /// addresses.
    pub(crate) fn succeeded(&mut self, name: &str, from: &str, now: Duration) {
        let [(both, _), address, anywhere] = keys(name, from);
        self.counters.remove(&both);
        for (key, _) in [address, anywhere] {
            if let Some(failures) = self.counters.get_mut(&key) {
                // Restore the time of the last failure too. Otherwise each successful login would restart the wait, and
                // earlier failures would never expire.
                match failures.before.take() {
                    Some((count, last)) => {
                        failures.count = count;
                        failures.last = last;
                    }
                    None => failures.count = failures.count.saturating_sub(1),
                }
            }
        }

        self.counters.insert(success_key(name, from), Failures { count: 0, last: now, before: None });
        self.evict_oldest();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn waits_double_up_to_the_limit_and_expire() {
        let mut attempts = Attempts::default();
        let mut now = S;
        for _ in 0..FREE_FAILURES {
            assert_eq!(attempts.check("ann", "a", now), Ok(()));
            attempts.failed("ann", "a", now);
        }
        for wait in [1, 2, 4, 8, 16, 30, 30] {
            assert_eq!(attempts.check("ann", "a", now), Err(wait * S));
            assert_eq!(attempts.check("bob", "a", now), Ok(()), "other names do not wait");
            assert_eq!(attempts.check("ann", "b", now), Ok(()), "other addresses do not wait");
            now += wait * S;
            assert_eq!(attempts.check("ann", "a", now), Ok(()));
            attempts.failed("ann", "a", now);
        }
        assert!(attempts.check("ann", "a", now + 8 * FORGET_INTERVAL).is_ok());
        attempts.succeeded("ann", "a", now);
        assert_eq!(attempts.check("ann", "a", now), Ok(()));
    }

    #[test]
    fn failures_elsewhere_do_not_lock_out_a_known_address() {
        let mut attempts = Attempts::default();
        attempts.succeeded("ann", "home", S);
        for n in 0..FREE_FAILURES * NAME_FACTOR {
            attempts.failed("ann", &format!("a{n}"), S);
        }
        assert_eq!(attempts.check("ann", "another", S), Err(S));
        assert_eq!(attempts.check("ann", "home", S), Ok(()));
        for _ in 0..FREE_FAILURES {
            attempts.failed("ann", "home", S);
        }
        assert_eq!(attempts.check("ann", "home", S), Err(S), "the limit also applies to a known address");
    }

    #[test]
    fn attempts_from_one_address_are_limited_across_all_names() {
        let mut attempts = Attempts::default();
        for n in 0..FREE_FAILURES * ADDRESS_FACTOR {
            assert_eq!(attempts.check(&format!("user{n}"), "a", S), Ok(()));
            attempts.failed(&format!("user{n}"), "a", S);
        }
        assert_eq!(attempts.check("another", "a", S), Err(S));
        assert_eq!(attempts.check("another", "b", S), Ok(()));
    }

    #[test]
    fn frequent_successful_logins_do_not_wait() {
        let mut attempts = Attempts::default();
        for _ in 0..10 * FREE_FAILURES * ADDRESS_FACTOR {
            assert_eq!(attempts.begin("ann", "a", S), Ok(()));
            attempts.succeeded("ann", "a", S);
        }
        // An attempt without a reported result is counted as failed.
        for _ in 0..FREE_FAILURES {
            assert_eq!(attempts.begin("bob", "a", S), Ok(()));
        }
        assert_eq!(attempts.begin("bob", "a", S), Err(S));
    }

    #[test]
    fn successful_logins_neither_renew_a_wait_nor_keep_failures_from_expiring() {
        let mut attempts = Attempts::default();
        (0..FREE_FAILURES * ADDRESS_FACTOR).for_each(|n| attempts.failed(&format!("user{n}"), "office", S));
        let mut now = S + MIN_WAIT;
        while now < S + 2 * FORGET_INTERVAL {
            assert_eq!(attempts.begin("ann", "office", now), Ok(()), "at {now:?}");
            attempts.succeeded("ann", "office", now);
            now += MIN_WAIT / 2;
        }
        attempts.failed("bob", "office", now);
        assert_eq!(attempts.check("eve", "office", now), Ok(()), "two failures have expired");
    }

    #[test]
    fn the_number_of_counters_is_bounded() {
        let mut attempts = Attempts::default();
        for n in 0..MAX_COUNTERS as u64 {
            attempts.failed(&format!("user{n}"), "a", S + Duration::from_millis(n));
        }
        assert_eq!(attempts.counters.len(), MAX_COUNTERS);
        assert!(!attempts.counters.contains_key("nuser0") && attempts.counters.contains_key("aa"));
    }
}
