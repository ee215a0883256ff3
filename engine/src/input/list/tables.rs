//! Lists one committed version of each [table](crate::output::table), even while a job appends to it, or after a job
//! has crashed while appending.
//!
//! Manifests are read only if the listing contains an appended part, so other listings have no extra cost.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::{Error, Input, Listing};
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

        if !listing.inputs.iter().any(|input| input.path != spec && is_versioned(&file_name(input))) {
            return Ok(listing);
        }

        let (current, places) = Tables::of(&listing.inputs);
        // Choose manifests whose parts are all in the listing. The manifests read before this attempt qualify if none
        // of their parts has been replaced since, because a listing finds every part that exists from its start to its
        // end. The current manifests qualify if all their parts were found. Otherwise list again.
        let tables = match previous.take().filter(|previous| previous.are_within(&current)) {
            Some(previous) => previous,
            None if current.are_complete(&places) => current,
            None => {
                previous = Some(current);
                continue;
            }
        };

        let mut places = places.into_iter();
        listing.inputs.retain(|_| match places.next().flatten() {
            Some((table, name)) => !tables.0[&table].is_stray(&name),
            None => true,
        });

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
struct Tables(BTreeMap<PathBuf, Listed>);

impl Tables {
    /// Reads the nearest manifest above each input.
    fn of(inputs: &[Input]) -> (Self, Vec<Place>) {
        let mut tables = Self(BTreeMap::new());
        let mut folders = BTreeMap::<&Path, Place>::new();
        let mut places = Vec::new();
        for input in inputs {
            let folder = input.path.parent().unwrap_or(Path::new(""));
            let above = folders.entry(folder).or_insert_with(|| tables.place_of(folder)).clone();
            places.push(above.map(|(table, below)| (table, below + &file_name(input))));
        }
        (tables, places)
    }

    /// The `Place` of a folder. The relative path in it is empty, or ends with a slash.
    fn place_of(&mut self, folder: &Path) -> Place {
        let folder = Path::new(".").join(folder).canonicalize().ok()?;
        let table = folder.ancestors().find(|above| above.join(SUCCESS).is_file())?;
        if !self.0.contains_key(table) {
            self.0.insert(table.into(), Listed::new(Manifest::read(table).ok()?));
        }
        let below = folder.strip_prefix(table).ok()?.iter().map(|name| name.to_string_lossy() + "/");
        Some((table.into(), below.collect()))
    }

    /// Whether `places` contains every part that these manifests list.
    fn are_complete(&self, places: &[Place]) -> bool {
        let found = places.iter().flatten().filter(|(table, name)| self.0[table].parts().contains(name));
        let expected: usize = self.0.values().map(|listed| listed.parts().len()).sum();
        found.count() == expected
    }

    /// Whether `later` has the same tables, and still lists all of these parts.
    fn are_within(&self, later: &Self) -> bool {
        if !self.0.keys().eq(later.0.keys()) {
            return false;
        }

        let mut pairs = self.0.values().zip(later.0.values());
        pairs.all(|(earlier, later)| earlier.parts().is_subset(later.parts()))
    }
}
