//! Chooses the files that a job reads before it begins, to compare them with recorded inputs. A file whose stamp is
//! recorded is not read, so a night without new files reads nothing.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::Selection;
use super::content::{Content, unpacked_name};
use super::examiner::{Examined, Examiner};
#[cfg(test)]
use crate::mem::digest::Digest;

/// The stored bytes of new files that a job decompresses although no recorded input needs that. It lets the table
/// recognise them in another codec later, and takes a fraction of a second.
const MAX_UNPACKED_BYTES: u64 = 16 << 20;
/// Number of the latest inputs that are still recognised if they were renamed after they had grown, as logs do.
const MAX_GROWING: usize = 256;

/// The recorded inputs that are not offered unchanged, so that a new file may be one of them.
#[derive(Default)]
struct Sought {
    lengths: BTreeSet<u64>,
    has_plain_file: bool,
    /// The names of the compressed ones, without the codec's extension.
    unpacked_names: BTreeSet<String>,
    latest: Arc<BTreeSet<Content>>,
}

impl Selection<'_> {
    /// An examiner for each file whose content is needed: those that were touched or may be renamed inputs, and new
    /// ones of up to `max_new_bytes` together.
    pub fn examiners(&self, max_new_bytes: u64) -> impl Iterator<Item = Examiner> + Send + use<> {
        let mut unknown = Vec::new();
        for (name, known, file) in self.side_by_side() {
            let Some(file) = file else { continue };
            if known.is_none_or(|known| known.stamp != file.stamp) && !self.is_upstream_part(name) {
                unknown.push((name, known, file));
            }
        }

        let seeks_renames = !unknown.is_empty() && self.choices.mirror.is_none();
        let sought = if seeks_renames { self.sought() } else { Sought::default() };
        let mut bytes_left = max_new_bytes;
        let mut packed_bytes_left = MAX_UNPACKED_BYTES;
        let mut chosen = Vec::new();
        for (name, known, file) in unknown {
            let unpacked = unpacked_name(name);
            let is_beside_original = unpacked.is_some_and(|original| self.ledger.inputs.contains_key(original));
            let may_be_same = known.is_some_and(|known| known.digest.is_some() && known.len() == Some(file.len));
            let is_needed = may_be_same || is_beside_original || sought.lengths.contains(&file.len);
            if !is_needed && !spend(&mut bytes_left, file.len) {
                continue;
            }

            let unpacks = unpacked.is_some_and(|unpacked| {
                let may_be_repacked = sought.has_plain_file || sought.unpacked_names.contains(unpacked);
                may_be_repacked || is_beside_original || spend(&mut packed_bytes_left, file.len)
            });
            chosen.push((name.to_string(), file.len, unpacks));
        }

        let latest = sought.latest;
        let of_inputs =
            chosen.into_iter().map(move |(name, len, unpacks)| Examiner::new(name, len, unpacks, latest.clone()));
        self.examiners_of_lookups().into_iter().chain(of_inputs)
    }

    fn sought(&self) -> Sought {
        let mut sought = Sought::default();
        let mut contents = Vec::new();
        for (name, known, file) in self.side_by_side() {
            let Some(known) = known else { continue };
            let Some(Content(len @ 1.., _)) = known.stored() else { continue };
            if file.is_some_and(|file| file.has_time_of(known)) {
                continue;
            }

            sought.lengths.insert(len);
            match unpacked_name(name) {
                None => sought.has_plain_file = true,
                Some(unpacked) if known.content.is_some() => {
                    sought.unpacked_names.insert(unpacked.into());
                }
                Some(_) => {}
            }
            contents.extend(known.data(name).map(|content| (Reverse(known.batch), content)));
        }

        contents.sort_unstable();
        sought.latest = Arc::new(contents.into_iter().take(MAX_GROWING).map(|(_, content)| content).collect());
        sought
    }

    /// Takes the findings of one of [`Selection::examiners`].
    pub fn add_examined(&mut self, examined: Examined) {
        if let Some(digest) = self.lookup_digests.get_mut(&examined.name) {
            *digest = Some(examined.digest);
        }
        if let Some(file) = self.files.get_mut(&examined.name) {
            file.digest = Some(examined.digest);
            file.content = examined.content;
            file.beginnings = examined.beginnings;
        }
    }

    /// Like [`Selection::add_examined`], for a caller that knows only the digest of a file's stored bytes.
    #[cfg(test)]
    pub(crate) fn set_digest(&mut self, name: &str, digest: Digest) {
        self.add_examined(Examined { name: name.into(), digest, content: None, beginnings: Vec::new() });
    }
}

/// Takes `bytes` from a budget, if it has that many left.
fn spend(budget: &mut u64, bytes: u64) -> bool {
    let Some(left) = budget.checked_sub(bytes) else { return false };
    *budget = left;
    true
}
