//! Lists one committed version of each [table](crate::output::table), even while a job appends to it, or after a job
//! has crashed while appending.
//!
//! Manifests are read only if the listing contains an appended part, so other listings have no extra cost.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::{Error, Input, Listing};
use crate::file_system::LOCK;
use crate::output::commit::{Manifest, SUCCESS};
use crate::output::table::{Listed, is_versioned};

/// Maximum number of attempts to list one spec.
const TRIES: usize = 10;

/// Lists a spec by calling `list`, and removes the parts that are not in the manifest of their table.
pub(super) fn committed(spec: &Path, list: impl Fn() -> Result<Listing, Error>) -> Result<Listing, Error> {
    let mut previous: Option<Tables> = None;
    for attempt in 1..=TRIES {
        let mut listing = match list() {
            // A concurrent commit may have replaced and deleted a part during the listing, so retry.
            Err(Error::Metadata { source, .. } | Error::Folder { source, .. })
                if source.kind() == io::ErrorKind::NotFound && attempt < TRIES =>
            {
                continue;
            }
            listing => listing?,
        };

        let is_appended_part = |input: &Input| input.path != spec && is_versioned(&file_name(input));
        if !listing.inputs.iter().any(is_appended_part) {
            return Ok(listing);
        }

        let (current, places) = Tables::of(&listing.inputs);
        // Choose manifests whose parts are all in the listing. The manifests read before this attempt qualify if none
        // of their parts has been replaced since, because a listing finds every part that exists from its start to its
        // end. The current manifests qualify if all their parts were found. Otherwise list again.
        let tables = match previous {
            Some(previous) if previous.are_within(&current) => previous,
            _ if current.are_complete(&places) => current,
            _ => {
                previous = Some(current);
                continue;
            }
        };

        let inputs = std::mem::take(&mut listing.inputs);
        for (input, place) in inputs.into_iter().zip(places) {
            if !tables.is_stray(&place) {
                listing.inputs.push(input);
            }
        }

        if listing.inputs.is_empty() {
            return Err(Error::EmptyFolder { path: spec.into() });
        }
        return Ok(listing);
    }
    Err(Error::Folder { path: spec.into(), source: io::Error::other("other jobs keep replacing its parts") })
}

fn file_name(input: &Input) -> std::borrow::Cow<'_, str> {
    input.path.file_name().unwrap_or_default().to_string_lossy()
}

/// The output folder that contains a file, and the file's path relative to that folder.
type Place = Option<(PathBuf, String)>;

/// The parts that each output's manifest lists, keyed by the output's folder.
struct Tables {
    by_folder: BTreeMap<PathBuf, Listed>,
}

impl Tables {
    /// Reads the nearest manifest above each input.
    fn of(inputs: &[Input]) -> (Self, Vec<Place>) {
        let mut tables = Self { by_folder: BTreeMap::new() };
        let mut folders = BTreeMap::<&Path, Place>::new();
        let mut places = Vec::new();
        for input in inputs {
            let folder = input.path.parent().unwrap_or(Path::new(""));
            let folder_place = folders.entry(folder).or_insert_with(|| tables.place_of(folder));
            let file_place = folder_place.clone().map(|(table, below)| (table, below + &file_name(input)));
            places.push(file_place);
        }
        (tables, places)
    }

    /// The `Place` of a folder. The relative path in it is empty, or ends with a slash.
    fn place_of(&mut self, folder: &Path) -> Place {
        let folder = Path::new(".").join(folder).canonicalize().ok()?;
        let is_table = |above: &&Path| above.join(SUCCESS).is_file() || above.join(LOCK).is_file();
        let table = folder.ancestors().find(is_table)?;
        if !self.by_folder.contains_key(table) {
            let manifest = Manifest::read(table).ok()?;
            self.by_folder.insert(table.into(), Listed::new(manifest));
        }

        let relative = folder.strip_prefix(table).ok()?;
        let below = relative.iter().map(|name| name.to_string_lossy() + "/").collect();
        Some((table.into(), below))
    }

    /// Whether the file at `place` is a part that the manifest of its table does not list.
    fn is_stray(&self, place: &Place) -> bool {
        let Some((table, name)) = place else { return false };
        self.by_folder[table].is_stray(name)
    }

    /// Whether `places` contains every part that these manifests list.
    fn are_complete(&self, places: &[Place]) -> bool {
        let is_listed = |table: &PathBuf, name: &String| self.by_folder[table].parts().contains(name);
        let found = places.iter().flatten().filter(|(table, name)| is_listed(table, name));
        let expected: usize = self.by_folder.values().map(|listed| listed.parts().len()).sum();
        found.count() == expected
    }

    /// Whether `later` has the same tables, and still lists all of these parts.
    fn are_within(&self, later: &Self) -> bool {
        if !self.by_folder.keys().eq(later.by_folder.keys()) {
            return false;
        }

        let mut pairs = self.by_folder.values().zip(later.by_folder.values());
        pairs.all(|(earlier, later)| earlier.parts().is_subset(later.parts()))
    }
}
