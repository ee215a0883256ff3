//! Glob patterns in HDFS paths: `*`, `?`, `[a-z]` and `{a,b}` in the names of files and folders. Unlike in a job's
//! inputs, names that begin with `_` or `.` match too.

use std::fs;
use std::path::Path;

use globset::{GlobBuilder, GlobMatcher};

/// The sorted paths below `root` that match `names`, which has a name or pattern for each path component. `None` if no
/// component is a pattern.
pub(super) fn matches(root: &Path, names: &[String]) -> Result<Option<Vec<Vec<String>>>, String> {
    let is_pattern = |name: &String| name.contains(['*', '?', '[', '{', '\\']);
    if !names.iter().any(is_pattern) {
        return Ok(None);
    }

    let mut found = vec![Vec::new()];
    for name in names {
        let matcher = if is_pattern(name) { Some(compile(name)?) } else { None };
        found = found.iter().flat_map(|folder| matching_entries(root, folder, name, matcher.as_ref())).collect();
    }
    Ok(Some(found))
}

fn compile(name: &str) -> Result<GlobMatcher, String> {
    let glob = GlobBuilder::new(name).literal_separator(true).backslash_escape(true).build();
    glob.map(|glob| glob.compile_matcher()).map_err(|e| format!("Illegal file pattern: {e}"))
}

/// The entries of `folder` that match one path component, as full paths.
fn matching_entries(root: &Path, folder: &[String], name: &str, matcher: Option<&GlobMatcher>) -> Vec<Vec<String>> {
    let mut path = root.to_path_buf();
    path.extend(folder);
    let mut names = match matcher {
        None if path.join(name).symlink_metadata().is_ok() => vec![name.to_string()],
        None => Vec::new(),
        // Skip names that are not UTF-8, because they could not be passed in a job's flags.
        Some(matcher) => {
            let Ok(entries) = fs::read_dir(path) else { return Vec::new() };
            let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
            names.filter(|name| matcher.is_match(name)).collect()
        }
    };

    names.sort();
    names.into_iter().map(|name| [folder, &[name]].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_single_names_in_order() {
        let root = tempfile::tempdir().unwrap();
        for file in ["b/1", "b/2", "a/1", "a/_x", "a/.y", "c", "a*"] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let found = |pattern: &str| {
            let names: Vec<String> = pattern.split('/').map(String::from).collect();
            matches(root.path(), &names).unwrap().map(|all| all.iter().map(|names| names.join("/")).collect::<Vec<_>>())
        };
        assert_eq!(found("a/1"), None);
        assert_eq!(found("*/1").unwrap(), ["a/1", "b/1"]);
        assert_eq!(found("a/*").unwrap(), ["a/.y", "a/1", "a/_x"]);
        assert_eq!(found("{b,c}").unwrap(), ["b", "c"]);
        assert_eq!(found("[a-b]/?").unwrap(), ["a/1", "b/1", "b/2"]);
        assert_eq!(found("a\\*").unwrap(), ["a*"]);
        assert_eq!(found("x*").unwrap(), [""; 0]);
        assert!(matches(root.path(), &["{a".into()]).is_err());
    }
}
