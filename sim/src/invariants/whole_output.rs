//! Invariant 9: No output is visible before its job commits. A folder that is renamed into place is complete from the
//! first moment. Where objects are copied, `_SUCCESS` appears only after all parts.

use gristmill_cluster::control::commit::ROOT;
use gristmill_cluster::store::{Memory, Publish, Store as _};

use super::{Manifest, SUCCESS, Violation, objects, violation};
use crate::formats::unpacked;
use crate::store::Change;

#[derive(Default)]
pub(super) struct Watch;

/// The output folder that an object belongs to.
pub(super) fn output_of(name: &str) -> Option<&str> {
    if name.starts_with(ROOT) {
        return None;
    }

    let (_, rest) = name.split_once("out/")?;
    let start = name.len() - rest.len();
    let len = rest.find('/').unwrap_or(rest.len());
    Some(&name[..start + len])
}

impl Watch {
    pub(super) fn changed(&mut self, change: &Change, store: &Memory) -> Option<Violation> {
        let output = output_of(change.name().as_str())?;
        let contents = objects(store, &format!("{output}/"));
        let Some(success) = contents.get(&format!("{output}/{SUCCESS}")) else {
            let is_hidden = contents.is_empty() || store.publish_at(output) == Publish::Copy;
            if is_hidden {
                return None;
            }
            return Some(violation(9, format!("output {output} is visible without {SUCCESS} after {change:?}")));
        };
        let manifest: Manifest = match serde_json::from_slice(success) {
            Ok(manifest) => manifest,
            Err(e) => return Some(violation(9, format!("{output}/{SUCCESS} cannot be parsed: {e}"))),
        };

        let partial = manifest.parts.iter().find(|part| {
            let content =
                contents.get(&format!("{output}/{}", part.name)).and_then(|bytes| unpacked(&part.name, bytes).ok());
            content.is_none_or(|bytes| bytes.len() as u64 != part.bytes)
        });
        partial.map(|part| {
            violation(
                9,
                format!("output {output} has {SUCCESS}, but {} is missing or incomplete after {change:?}", part.name),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt as _;
    use gristmill_cluster::store::Name;

    use super::*;

    fn see(store: &Memory, name: &str, bytes: &str) -> Option<u8> {
        let name = Name::new(name).unwrap();
        store.put(&name, Arc::new(bytes.as_bytes().to_vec())).now_or_never().unwrap().unwrap();
        Watch.changed(&Change::Put(name), store).map(|found| found.invariant)
    }

    #[test]
    fn visible_output_is_complete() {
        let manifest = r#"{"job":"j","parts":[{"name":"part-00000","bytes":1}]}"#;
        let store = Memory::new(Publish::Copy);
        assert_eq!(see(&store, "out/a/part-00000", "1"), None, "without _SUCCESS the output is not visible");
        assert_eq!(see(&store, "out/a/_SUCCESS", manifest), None);
        assert_eq!(see(&store, "out/b/_SUCCESS", manifest), Some(9), "the part is missing");
        assert_eq!(see(&store, "out/c/part-00000", "12"), None);
        assert_eq!(see(&store, "out/c/_SUCCESS", manifest), Some(9), "the part is longer than _SUCCESS says");
        assert_eq!(
            see(&Memory::new(Publish::Rename), "out/a/part-00000", "1"),
            Some(9),
            "renaming must publish all objects at once"
        );
    }
}
