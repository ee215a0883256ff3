//! Tracks the keys with the most values, which make one part slower than the others.
//!
//! Values are counted while they are merged or gathered for the reducer, so no extra pass is needed. Each key costs one
//! comparison, and is copied only if it has more values than the lightest key kept so far. Keys arrive in ascending
//! order, so on a tie the smallest keys are kept, no matter how a part is divided among threads.

/// Number of keys kept per part.
pub const KEYS_PER_PART: usize = 3;
/// Number of keys kept per job.
pub const KEYS_PER_JOB: usize = 10;
/// Maximum number of bytes kept of each key.
pub const KEY_BYTES: usize = 64;

/// A key with more than one value.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct HeavyKey {
    /// The key in its user-visible form, truncated to [`KEY_BYTES`] bytes.
    pub key: Vec<u8>,
    /// Number of values that the reducer got, after combining.
    pub values: u64,
    /// Number of the part that holds the key.
    pub part: u32,
}

/// The keys with the most values so far.
pub struct Heaviest {
    /// At most [`KEYS_PER_PART`] keys, each with its number of values, heaviest first.
    kept: Vec<(u64, Vec<u8>)>,
    /// Only keys with more values than this are kept.
    threshold: u64,
    /// Whether the app reports heavy keys itself, because it emits keys in an encoding that users would not recognise.
    is_reported_by_app: bool,
}

impl Default for Heaviest {
    fn default() -> Self {
        // Keys with a single value are not reported.
        Self { kept: Vec::new(), threshold: 1, is_reported_by_app: false }
    }
}

impl Heaviest {
    /// Records the number of values of a key that the engine has reduced.
    #[inline(always)]
    pub(crate) fn record(&mut self, key: &[u8], values: u64) {
        if self.would_keep(values) {
            self.keep(key, values);
        }
    }

    /// Whether [`Heaviest::record`] would keep a key with this many values.
    #[inline(always)]
    pub(crate) fn would_keep(&self, values: u64) -> bool {
        values > self.threshold && !self.is_reported_by_app
    }

    /// Records the number of values of a key that the app reports itself. `key` is called only if the key is kept.
    /// After the first call, `record` has no effect.
    #[inline]
    pub(crate) fn record_from_app<K: AsRef<[u8]>>(&mut self, key: impl FnOnce() -> K, values: u64) {
        self.is_reported_by_app = true;
        if values > self.threshold {
            self.keep(key().as_ref(), values);
        }
    }

    #[cold]
    #[inline(never)]
    fn keep(&mut self, key: &[u8], values: u64) {
        let index = self.kept.partition_point(|(kept, _)| *kept >= values);
        self.kept.truncate(KEYS_PER_PART - 1);
        let prefix = &key[..key.len().min(KEY_BYTES)];
        self.kept.insert(index, (values, prefix.to_vec()));
        if let Some((least, _)) = self.kept.get(KEYS_PER_PART - 1) {
            self.threshold = *least;
        }
    }

    /// Merges these keys into the heaviest keys of the job, and drops the lightest beyond the limits. The result does
    /// not depend on the order of the calls.
    pub(crate) fn add_to(self, part: u32, job: &mut Vec<HeavyKey>) {
        job.extend(self.kept.into_iter().map(|(values, key)| HeavyKey { key, values, part }));
        job.sort_by(|a, b| {
            let heaviest_first = b.values.cmp(&a.values);
            heaviest_first.then_with(|| (a.part, &a.key).cmp(&(b.part, &b.key)))
        });
        let mut keys_in_part = 0;
        job.retain(|heavy| {
            if heavy.part != part {
                return true;
            }
            keys_in_part += 1;
            keys_in_part <= KEYS_PER_PART
        });
        job.truncate(KEYS_PER_JOB);
    }

    /// Whether no key had more than one value.
    pub(crate) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(keys: &[(&str, u64)]) -> Heaviest {
        let mut heaviest = Heaviest::default();
        keys.iter().for_each(|(key, values)| heaviest.record(key.as_bytes(), *values));
        heaviest
    }

    fn told(job: &[HeavyKey]) -> Vec<String> {
        job.iter().map(|h| format!("{}:{}/{}", String::from_utf8_lossy(&h.key), h.values, h.part)).collect()
    }

    #[test]
    fn keeps_the_heaviest_keys_and_on_ties_the_first() {
        let long = "x".repeat(KEY_BYTES + 1);
        type Case<'c> = (&'c [(&'c str, u64)], &'c [&'c str]);
        let cases: &[Case<'_>] = &[
            (&[], &[]),
            (&[("a", 1), ("b", 1)], &[]),
            (&[("a", 1), ("b", 2)], &["b:2/7"]),
            (&[("a", 2), ("b", 3), ("c", 4), ("d", 5)], &["d:5/7", "c:4/7", "b:3/7"]),
            (&[("a", 5), ("b", 4), ("c", 3), ("d", 2)], &["a:5/7", "b:4/7", "c:3/7"]),
            (&[("a", 2), ("b", 2), ("c", 2), ("d", 2), ("e", 3)], &["e:3/7", "a:2/7", "b:2/7"]),
            (&[(&long, 2)], &[&format!("{}:2/7", &long[1..])]),
        ];
        for (keys, expected) in cases {
            let mut job = Vec::new();
            seen(keys).add_to(7, &mut job);
            assert_eq!(told(&job), *expected, "{keys:?}");
        }
    }

    #[test]
    fn heavy_keys_of_a_job_do_not_depend_on_the_order_of_pieces() {
        // Three parts of two pieces each, with more keys than are kept.
        let pieces: Vec<(u32, Vec<(String, u64)>)> = (0..6)
            .map(|n| (n / 2, (0..4).map(|k| (format!("{n}{k}"), u64::from(n * 7 + k * 3) % 11)).collect()))
            .collect();
        let of = |order: &[usize]| {
            let mut job = Vec::new();
            for (part, keys) in order.iter().map(|n| &pieces[*n]) {
                let keys: Vec<(&str, u64)> = keys.iter().map(|(key, values)| (key.as_str(), *values)).collect();
                seen(&keys).add_to(*part, &mut job);
            }
            told(&job)
        };
        let all = of(&[0, 1, 2, 3, 4, 5]);
        assert!(all.len() > 2 * KEYS_PER_PART && all.len() <= KEYS_PER_JOB, "{all:?}");
        for order in [[5, 4, 3, 2, 1, 0], [1, 3, 5, 0, 2, 4], [2, 5, 0, 4, 1, 3]] {
            assert_eq!(of(&order), all, "{order:?}");
        }
    }

    #[test]
    fn heavy_keys_reported_by_the_app_replace_the_counted_keys() {
        let (mut heaviest, mut job) = (Heaviest::default(), Vec::new());
        for (key, called, seen, values) in [("\u{1}a", "a", 9, 3), ("\u{1}b", "b", 9, 1), ("\u{1}c", "c", 1, 2)] {
            heaviest.record_from_app(|| called, values);
            heaviest.record(key.as_bytes(), seen);
        }
        heaviest.add_to(0, &mut job);
        assert_eq!(told(&job), ["a:3/0", "c:2/0"]);
    }
}
