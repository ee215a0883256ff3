//! The feature level that a worker announces when it registers, and the refusal of workers that are too old.
//!
//! It travels in a header, because the registration itself is stored in the replicated state, where masters of the
//! previous release would drop a new field.

use gristmill_cluster::control::limits::{LEVEL, PREVIOUS_LEVEL};
use gristmill_engine::registry::CARE_APP;
use gristmill_proto::internal::v1 as wire;
use tonic::metadata::MetadataMap;

/// Header with the level in decimal.
const HEADER: &str = "gristmill-level";
/// Feature level of release 0.2.0. Its workers send no level, but unlike older workers they offer [`CARE_APP`].
const UNANNOUNCED_LEVEL: u32 = 10;

/// Adds the level of this build to the headers of a registration.
pub(crate) fn add_header(headers: &mut MetadataMap) {
    headers.insert(HEADER, LEVEL.into());
}

/// The reason to refuse a registering worker, if its release is older than the previous one.
pub(crate) fn refusal(headers: &MetadataMap, register: &wire::Register) -> Option<&'static str> {
    if level_of(headers, register).is_some_and(|level| level >= PREVIOUS_LEVEL) {
        return None;
    }
    Some("its release is too old for the masters; stop it, upgrade it, and start it again")
}

fn level_of(headers: &MetadataMap, register: &wire::Register) -> Option<u32> {
    match headers.get(HEADER) {
        Some(level) => level.to_str().ok()?.parse().ok(),
        None if register.apps.iter().any(|app| app.name == CARE_APP) => Some(UNANNOUNCED_LEVEL),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(level: Option<&str>, app: &str) -> bool {
        let mut headers = MetadataMap::new();
        if let Some(level) = level {
            headers.insert(HEADER, level.parse().unwrap());
        }
        let offer = wire::AppOffer { name: app.into(), ..Default::default() };
        refusal(&headers, &wire::Register { apps: vec![offer], ..Default::default() }).is_some()
    }

    #[test]
    fn only_workers_from_before_the_previous_release_are_refused() {
        for level in [PREVIOUS_LEVEL, LEVEL, LEVEL + 1] {
            assert!(!is_refused(Some(&level.to_string()), "wordcount"), "{level}");
        }
        assert!(!is_refused(None, CARE_APP));

        assert!(is_refused(Some(&(PREVIOUS_LEVEL - 1).to_string()), CARE_APP));
        assert!(is_refused(Some("new"), CARE_APP));
        assert!(is_refused(None, "wordcount"));
    }
}
