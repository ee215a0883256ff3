//! The time zone of a value. The engine only carries its name from a column to rows and back, and knows no offsets.

use std::sync::Arc;

/// The names under which writers store UTC. `_codec/moments.py` has the same list.
const UTC_NAMES: [&str; 5] = ["UTC", "utc", "Etc/UTC", "Z", "+00:00"];

/// A time zone other than UTC, as Arrow names it: `Europe/Paris` or `+05:30`.
// A thin pointer keeps a `Value` at 32 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone(Arc<String>);

impl Zone {
    /// The zone with this name; `None` for UTC.
    pub fn named(name: &str) -> Option<Self> {
        if name.is_empty() || UTC_NAMES.contains(&name) {
            return None;
        }
        Some(Self(Arc::new(name.into())))
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.0
    }
}
