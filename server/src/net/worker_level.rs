//! The feature level that a worker announces when it registers, and the refusal of workers that are too old.
//!
//! It travels in a header, because the registration itself is stored in the replicated state, where masters of the
//! previous release would drop a new field.

use gristmill_cluster::control::limits::{LEVEL, PREVIOUS_LEVEL};
use tonic::metadata::MetadataMap;

use crate::store::identity;

/// Header with the level in decimal.
const HEADER: &str = "gristmill-level";
/// Level of the only release whose workers send the id of their store, but not their level.
const UNANNOUNCED_LEVEL: u32 = 10;

/// Adds the level of this build to the headers of a registration.
pub(crate) fn add_header(headers: &mut MetadataMap) {
    headers.insert(HEADER, LEVEL.into());
}

/// The reason to refuse a registering worker, if its release is older than the previous one.
pub(crate) fn refusal(headers: &MetadataMap) -> Option<&'static str> {
    if level_in(headers).is_some_and(|level| level >= PREVIOUS_LEVEL) {
        return None;
    }
    Some("its release is too old for the masters; stop it, upgrade it, and start it again")
}

fn level_in(headers: &MetadataMap) -> Option<u32> {
    match headers.get(HEADER) {
        Some(level) => level.to_str().ok()?.parse().ok(),
        None if headers.contains_key(identity::HEADER) => Some(UNANNOUNCED_LEVEL),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(name: &'static str, value: &str) -> bool {
        let mut headers = MetadataMap::new();
        headers.insert(name, value.parse().unwrap());
        refusal(&headers).is_some()
    }

    #[test]
    fn only_workers_from_before_the_previous_release_are_refused() {
        for level in [PREVIOUS_LEVEL, LEVEL, LEVEL + 1] {
            assert!(!is_refused(HEADER, &level.to_string()), "{level}");
        }
        assert!(!is_refused(identity::HEADER, ""));

        assert!(is_refused(HEADER, &(PREVIOUS_LEVEL - 1).to_string()));
        assert!(is_refused(HEADER, "new"));
        assert!(is_refused("user-agent", "tonic"));
    }
}
