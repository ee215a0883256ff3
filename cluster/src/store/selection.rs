//! Selects the objects of a job's input from a listing, for callers that reach the store only through `Data.List`.
//! As in `inputs`, a text is a glob only if no object or folder has that name.

use gristmill_engine::task::Object;

use super::pattern::SPECIAL;
use super::{Name, Pattern};

/// What one input of a job selects.
#[derive(Clone, Copy, Debug)]
pub struct Selection<'i>(pub &'i str);

impl<'i> Selection<'i> {
    /// The name to list. Listing a glob itself would omit the objects below the folders that it matches.
    pub fn listed_name(self) -> &'i str {
        let Self(input) = self;
        match input.find(SPECIAL) {
            Some(wildcard) => input[..wildcard].rfind('/').map_or("", |slash| &input[..=slash]),
            None => input,
        }
    }

    /// The selected objects among those of [`Selection::listed_name`].
    pub fn select(self, mut listed: Vec<Object>) -> Vec<Object> {
        let Self(input) = self;
        if let Some(index) = listed.iter().position(|object| object.name == input) {
            return vec![listed.swap_remove(index)];
        }

        let has_objects = |folder: &Pattern| listed.iter().any(|object| object.name.starts_with(folder.prefix()));
        let folder = Pattern::folder(input).ok().filter(has_objects);
        let Some(pattern) = folder.or_else(|| Pattern::new(input).ok()) else { return Vec::new() };

        listed.retain(|object| Name::new(object.name.as_str()).is_ok_and(|name| pattern.names_input(&name)));
        listed
    }
}
