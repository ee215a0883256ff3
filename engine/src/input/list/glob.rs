//! Globs: finds the folder where the search for a pattern starts, skips folders that cannot match, and adds the matches
//! to the listing. `globset` matches the names.

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsStr;
use std::fs::DirEntry;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use globset::{GlobBuilder, GlobMatcher};

use super::walk::{self, Walk};
use super::{Error, Hidden, Listing, is_absent};
use crate::output::commit::SUCCESS;

/// A pattern, split after its longest prefix of literal folders.
pub(super) struct Glob {
    spec: PathBuf,
    /// Folder in which the walk starts; empty for the current folder.
    root: PathBuf,
    matcher: GlobMatcher,
    /// For each level below the root, the pattern of the folder names to enter. Below the last level, all folders are
    /// entered if `deep`, otherwise none.
    levels: Vec<GlobMatcher>,
    deep: bool,
    /// Whether a component of the pattern begins with a literal `.` (or `_`, for `underscores`). If so, the pattern can
    /// match hidden names that begin with that character.
    dots: bool,
    underscores: bool,
}

impl Glob {
    /// Parses a spec as a glob. Returns `None` if it has no glob characters.
    pub(super) fn new(spec: &OsStr) -> Result<Option<Self>, Error> {
        let has_wildcard = spec.as_bytes().iter().any(|byte| b"*?[{".contains(byte));
        if !has_wildcard {
            return Ok(None);
        }

        let (root, pattern) = cut(spec);
        let Some(pattern) = pattern.to_str() else {
            return Err(Error::PatternNotUtf8 { glob: spec.into() });
        };
        let pattern = &single_slashes(pattern);
        let compile = |text: &str| compile(text).map_err(|source| Error::Pattern { glob: spec.into(), source });
        let (folders, deep) = folder_patterns(pattern);
        Ok(Some(Self {
            spec: spec.into(),
            root: root.into(),
            matcher: compile(pattern)?,
            levels: folders.into_iter().map(compile).collect::<Result<_, _>>()?,
            deep,
            dots: spells_out(pattern, b'.'),
            underscores: spells_out(pattern, b'_'),
        }))
    }

    /// Appends all files that match the pattern. Fails if there are none.
    pub(super) fn list(&self, hidden: Hidden, listing: &mut Listing) -> Result<(), Error> {
        let mut walk = Walk::new(hidden, listing);
        walk.wants_underscores = self.underscores;
        let mut folders = vec![(self.root.clone(), 0)];
        let mut links = BTreeSet::new();

        // Symbolic links can make a folder reachable by many paths. Search each folder only once per level of the
        // pattern, and prefer a path without links.
        let mut searched = HashSet::new();
        while let Some((folder, level)) = folders.pop().or_else(|| links.pop_first()) {
            if let Ok(metadata) = walk::lookup(&folder) {
                let pattern_level = level.min(self.levels.len());
                let is_new = searched.insert((walk::id(&metadata), pattern_level));
                if !is_new {
                    continue;
                }
            }

            for entry in self.entries(&folder)? {
                let Some(subfolder) = self.visit(&folder, &entry, level, &mut walk)? else { continue };
                if entry.file_type().is_ok_and(|kind| kind.is_symlink()) {
                    links.insert((subfolder, level + 1));
                } else {
                    folders.push((subfolder, level + 1));
                }
            }
        }

        let file_count = walk.end(&self.root)?;
        if file_count == 0 {
            let glob = self.spec.clone();
            return Err(Error::NoMatch { glob });
        }
        Ok(())
    }

    /// The entries of a folder; empty if the root is missing or is not a folder.
    fn entries(&self, folder: &Path) -> Result<Vec<DirEntry>, Error> {
        match walk::read_folder(folder) {
            Err(Error::Folder { source, .. }) if folder == self.root && is_absent(&source) => Ok(Vec::new()),
            entries => entries,
        }
    }

    /// If the entry matches, adds it and all files below it. Otherwise returns its path if it is a folder that may
    /// contain matches.
    fn visit(
        &self,
        folder: &Path,
        entry: &DirEntry,
        level: usize,
        walk: &mut Walk<'_>,
    ) -> Result<Option<PathBuf>, Error> {
        let name = entry.file_name();
        if name == SUCCESS {
            walk.markers.push(folder.join(&name));
        }
        if walk.hidden.hides(name.as_bytes()) && !self.spells_out(&name) {
            return Ok(None);
        }

        let path = folder.join(&name);
        // The root is a prefix of every path that was found by walking from it.
        let below = path.strip_prefix(&self.root).unwrap_or(&path);
        if self.matcher.is_match(below) {
            walk.add(path, entry)?;
            return Ok(None);
        }

        if self.enters(&name, level) && walk::is_folder(&path, entry) {
            return Ok(Some(path));
        }
        Ok(None)
    }

    /// Whether a component of the pattern begins with the same literal `.` or `_` as this hidden name.
    fn spells_out(&self, name: &OsStr) -> bool {
        if name.as_bytes().starts_with(b".") { self.dots } else { self.underscores }
    }

    fn enters(&self, name: &OsStr, level: usize) -> bool {
        match self.levels.get(level) {
            Some(matcher) => matcher.is_match(name),
            None => self.deep,
        }
    }
}

fn compile(pattern: &str) -> Result<GlobMatcher, globset::Error> {
    let glob = GlobBuilder::new(pattern).literal_separator(true).build()?;
    Ok(glob.compile_matcher())
}

/// Splits a spec before the first component with a special character. Returns the folder to start from, without a
/// trailing slash unless it is `/`, and the pattern.
fn cut(spec: &OsStr) -> (&OsStr, &OsStr) {
    let bytes = spec.as_bytes();
    let special = bytes.iter().position(|b| b"*?[{\\".contains(b));
    let literal = &bytes[..special.unwrap_or(bytes.len())];
    let Some(slash) = literal.iter().rposition(|&b| b == b'/') else {
        return (OsStr::new(""), spec);
    };

    let root_len = match literal[..slash].iter().rposition(|&b| b != b'/') {
        Some(last) => last + 1,
        None => "/".len(),
    };
    let root = &bytes[..root_len];
    let pattern = &bytes[slash + 1..];
    (OsStr::from_bytes(root), OsStr::from_bytes(pattern))
}

/// Removes empty components from the pattern, such as the one in `a//b`, because they would never match.
fn single_slashes(pattern: &str) -> String {
    let components: Vec<&str> = pattern.split('/').filter(|c| !c.is_empty()).collect();
    components.join("/")
}

/// Returns the pattern's folder components, one per level, and whether matches may lie at any depth below them. Any
/// depth is possible after a `**`, and where braces or brackets enclose a slash.
fn folder_patterns(pattern: &str) -> (Vec<&str>, bool) {
    let mut levels = Vec::new();
    let mut components = pattern.split('/').peekable();
    while let Some(component) = components.next() {
        if component.contains("**") || !is_balanced(component) {
            return (levels, true);
        }
        if components.peek().is_some() {
            levels.push(component);
        }
    }
    (levels, false)
}

/// Whether all braces and brackets that the component opens are closed within it. A component with escapes is treated
/// as unbalanced. That is safe: the walk just prunes fewer folders.
fn is_balanced(component: &str) -> bool {
    let count = |c: char| component.matches(c).count();
    let all_are_closed = count('{') == count('}') && count('[') == count(']');
    all_are_closed && !component.contains('\\')
}

/// Whether a component of the pattern, or an alternative within braces, begins with the byte `first`.
fn spells_out(pattern: &str, first: u8) -> bool {
    let mut at_start = true;
    for byte in pattern.bytes() {
        if at_start && byte == first {
            return true;
        }
        at_start = b"/{,".contains(&byte);
    }
    false
}
