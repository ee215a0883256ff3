//! Rules for the crate's sources: which APIs a file may use, how long it may be, and which types stay private.

use std::fs;
use std::path::{Path, PathBuf};

fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                found.push((path, text));
            }
        }
    }
    assert!(found.len() > 1 || folder == "examples", "{folder} has no sources");
    found
}

#[test]
fn files_open_with_a_module_comment_and_have_at_most_500_lines() {
    for (path, text) in ["src", "tests", "examples"].into_iter().flat_map(sources) {
        assert!(text.starts_with("//!"), "{} does not start with a //! comment", path.display());
        let lines = text.lines().count();
        assert!(lines <= 500, "{} has {lines} lines; split it", path.display());
    }
}

/// Code that the simulator runs may use clocks, threads, files and randomness only through the crate's traits.
#[test]
fn outside_apis_are_used_only_through_traits() {
    let outside = ["disk/folder.rs", "disk/generation.rs", "disk/worker.rs", "disk/sled_kv.rs", "verify.rs"];
    for (path, text) in sources("src") {
        for banned in ["Instant::now", "SystemTime", "rand::rng", "tokio::", "HashMap<", "HashSet<"] {
            let excused = banned == "HashMap<" && path.ends_with("disk/folder.rs");
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            assert!(
                !code.contains(banned) || path.ends_with("log/tests/mod.rs") || excused,
                "{}: {banned}",
                path.display()
            );
        }
        for banned in ["std::fs", "std::thread", "std::process", "sled::"] {
            let allowed = outside.iter().any(|file| path.ends_with(file));
            assert!(!text.contains(banned) || allowed, "{}: {banned}", path.display());
        }
    }
}

/// No public interface names openraft, except for the runtime trait.
#[test]
fn openraft_types_stay_private() {
    for (path, text) in sources("src") {
        for line in text.lines().map(str::trim_start).filter(|line| line.starts_with("pub ")) {
            let inside = line.contains("openraft::") || line.contains("Types<");
            assert!(!inside, "{}: {line}", path.display());
        }
    }
}
