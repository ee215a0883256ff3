//! Patterns that name the inputs of a job: a glob, one object, or all objects below a folder. Each pattern has a
//! prefix, so that only a part of the store must be listed.

use globset::{GlobBuilder, GlobMatcher};
use gristmill_engine::input::Hidden;

use super::{Error, Kind, Name};

/// Characters that make a pattern a glob.
pub(super) const SPECIAL: [char; 4] = ['*', '?', '[', '{'];

/// A pattern of object names. If it contains one of the characters `*?[{`, it is a glob, in which `**` matches slashes
/// but `*` and `?` do not. Otherwise it is the name of an object or a folder, with or without a slash at its end. An
/// empty pattern and `/` match everything.
#[derive(Clone, Debug)]
pub struct Pattern {
    prefix: String,
    matcher: Option<GlobMatcher>,
    name: String,
}

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    /// [`Kind::Denied`] if the pattern is invalid.
    pub fn new(text: &str) -> Result<Self, Error> {
        if let Some(first_wildcard) = text.find(SPECIAL) {
            let glob = GlobBuilder::new(text).literal_separator(true).build();
            let glob = glob.map_err(|e| Error::new(Kind::Denied, format!("'{text}' is not a valid pattern: {e}")))?;
            let prefix = match text[..first_wildcard].rfind('/') {
                Some(slash) => text[..=slash].to_string(),
                None => String::new(),
            };
            return Ok(Self { prefix, matcher: Some(glob.compile_matcher()), name: String::new() });
        }
        Self::literal(text)
    }

    /// The name of an object or a folder, whatever characters it has.
    ///
    /// # Errors
    /// [`Kind::Denied`] if the name is invalid.
    pub fn literal(text: &str) -> Result<Self, Error> {
        let folder = Self::folder(text)?;
        // `a/` matches the objects below it, never an object `a`.
        Ok(if text.ends_with('/') { folder } else { Self { prefix: folder.name.clone(), ..folder } })
    }

    /// A pattern that matches all objects below a folder. Glob characters in the folder's name are taken literally.
    pub(crate) fn folder(text: &str) -> Result<Self, Error> {
        let name = text.trim_end_matches('/').to_string();
        let prefix = if name.is_empty() { String::new() } else { Name::new(name.as_str())?.below() };
        Ok(Self { prefix, matcher: None, name })
    }

    /// Whether [`Pattern::new`] takes this text for a glob.
    pub fn has_wildcards(text: &str) -> bool {
        text.contains(SPECIAL)
    }

    /// Prefix of all matching names.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(crate) fn is_glob(&self) -> bool {
        self.matcher.is_some()
    }

    /// Whether the pattern selects this object as input of a job. As with local files, a glob selects all objects below
    /// a folder that it matches, and names with a [hidden](Hidden) component below the prefix are skipped.
    pub(crate) fn names_input(&self, name: &Name) -> bool {
        self.selects(name, Hidden::Hadoop)
    }

    /// Like [`Pattern::names_input`], but `hidden` selects which file names are skipped.
    pub(crate) fn selects(&self, name: &Name, hidden: Hidden) -> bool {
        self.selects_key(name.as_str(), hidden)
    }

    /// Whether the pattern selects `key`, or might select something below it if it were a folder. `key` need not be a
    /// valid name.
    pub(crate) fn may_select_within(&self, key: &str, hidden: Hidden) -> bool {
        let Some(glob) = &self.matcher else { return self.selects_key(key, hidden) };
        if self.selects_key(key, hidden) {
            return true;
        }

        if self.hides(key, hidden) {
            return false;
        }

        let text = glob.glob().glob();
        let matches_folder =
            |(slash, _): (usize, &str)| Self::new(&text[..slash]).is_ok_and(|folder| folder.matches_key(key));
        text.match_indices('/').filter(|(slash, _)| *slash >= self.prefix.len()).any(matches_folder)
    }

    fn hides(&self, key: &str, hidden: Hidden) -> bool {
        let below = key.strip_prefix(&self.prefix).unwrap_or_default();
        // Invalid keys may have the components `.` and `..`, which hide nothing.
        below.split('/').any(|part| !matches!(part, "." | "..") && hidden.hides(part.as_bytes()))
    }

    fn selects_key(&self, text: &str, hidden: Hidden) -> bool {
        let matches_path = |glob: &GlobMatcher| {
            // As with local files, a slash at the end of a glob has no effect.
            let glob_text = glob.glob().glob();
            let slash = if glob_text.ends_with('/') { "/" } else { "" };
            let folders = text.match_indices('/').map(|(end, _)| &text[..end]);
            let mut paths = folders.chain([text]).filter(|path| path.len() > self.prefix.len());
            paths.any(|path| glob.is_match(format!("{path}{slash}")))
        };

        let is_match = match &self.matcher {
            Some(glob) => matches_path(glob),
            None => self.matches_key(text),
        };
        is_match && !self.hides(text, hidden)
    }

    /// Whether the pattern matches this name.
    pub fn matches(&self, name: &Name) -> bool {
        self.matches_key(name.as_str())
    }

    fn matches_key(&self, name: &str) -> bool {
        if let Some(matcher) = &self.matcher {
            return matcher.is_match(name);
        }
        if !name.starts_with(&self.prefix) {
            return false;
        }
        if self.name.is_empty() {
            return true;
        }
        let Some(rest) = name.strip_prefix(&self.name) else { return false };
        rest.is_empty() || rest.starts_with('/')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_objects_folders_and_globs() {
        for (pattern, prefix, yes, no) in [
            ("", "", vec!["a", "a/b"], vec![]),
            ("/", "", vec!["a", "a/b"], vec![]),
            ("a", "a", vec!["a", "a/b"], vec!["ab", "b"]),
            ("a/", "a/", vec!["a/b", "a/b/c"], vec!["a", "ab"]),
            ("a/*.txt", "a/", vec!["a/x.txt"], vec!["a/b/x.txt", "a/x.gz"]),
            ("a/**/x", "a/", vec!["a/b/x", "a/b/c/x"], vec!["b/x"]),
            ("lo?s-[0-9]", "", vec!["logs-1"], vec!["logs-a", "x/logs-1"]),
            ("{a,b}/c", "", vec!["a/c", "b/c"], vec!["c/c"]),
        ] {
            let found = Pattern::new(pattern).unwrap();
            assert_eq!(found.prefix(), prefix, "{pattern}");
            let matches = |name: &&str| found.matches(&Name::new(*name).unwrap());
            assert!(yes.iter().all(matches) && !no.iter().any(matches), "{pattern}");
        }
        for bad in ["a//b", "../a", "/a", "a[", "a\n"] {
            assert_eq!(Pattern::new(bad).unwrap_err().kind, Kind::Denied, "{bad}");
        }
    }
}
