//! Invariant 13: Replicas that applied the same index hold the same state, even after a restart.

use std::collections::BTreeMap;

use super::{Violation, violation};
use crate::cluster::Cluster;
use crate::runtime::{NodeId, boots};

#[derive(Default)]
pub(super) struct Watch {
    /// State digests by log index.
    digests: BTreeMap<u64, [u8; 16]>,
    /// The number of process starts and the applied index of each master when it was last checked. A master is checked
    /// again only if either has changed.
    checked: BTreeMap<NodeId, (u64, u64)>,
}

impl Watch {
    pub(super) fn inspect(&mut self, cluster: &Cluster) -> Vec<Violation> {
        let mut found = Vec::new();
        for machine in cluster.masters() {
            let Some(master) = cluster.handle(machine.node) else { continue };
            let version = (boots(machine.node), master.applied());
            if self.checked.get(&machine.node) != Some(&version) {
                let (index, digest) = master.fingerprint();
                found.extend(self.check_digest(&machine.address, index, digest));
                self.checked.insert(machine.node, version);
            }
        }
        found
    }

    fn check_digest(&mut self, who: &str, index: u64, digest: [u8; 16]) -> Option<Violation> {
        let first = *self.digests.entry(index).or_insert(digest);
        if first == digest {
            return None;
        }

        let what = format!("the state of {who} at index {index} differs from that of another master");
        Some(violation(13, what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_at_the_same_index_have_the_same_state() {
        let mut watch = Watch::default();
        assert_eq!(watch.check_digest("m1", 1, [1; 16]), None);
        assert_eq!(watch.check_digest("m2", 2, [2; 16]), None, "the first state at index 2");
        assert_eq!(watch.check_digest("m2", 1, [1; 16]), None, "a restarted master may go back to an earlier index");
        assert_eq!(watch.check_digest("m3", 1, [3; 16]).map(|found| found.invariant), Some(13));
    }
}
