//! Reads `EXCEPTIONS.md`, which lists the features and constants that the simulator does not cover, and that ordinary
//! tests cover instead.

/// The rows of its table.
fn rows() -> impl Iterator<Item = &'static str> {
    include_str!("../../EXCEPTIONS.md").lines().filter(|line| line.starts_with("| `"))
}

/// The names in the first cell of each row.
fn names() -> impl Iterator<Item = &'static str> {
    let first_cells = rows().filter_map(|row| row.split('|').nth(1));
    // Every second piece is between backticks.
    first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2))
}

pub(super) fn contain(item: &str) -> bool {
    names().any(|name| name == item)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use regex::Regex;

    use super::*;
    use crate::marks::tests::sources;
    use crate::marks::uses::ITEMS;

    /// The numeric and duration constants of `cluster` and `raft` that are never read through `knob!`, with names such
    /// as `limits::JOBS`.
    fn constants_without_a_knob() -> BTreeSet<String> {
        let for_tests = Regex::new("/src/.*(tests|model|suite|conformance|fuzz)").unwrap();
        let constant = Regex::new(
            r"(?m)(#\[cfg\(test\)\]\n)?^ *(pub\S* )?const (\w+): (\(|\S*Range\w*<)?(Duration|[uif]\d+|usize)",
        )
        .unwrap();
        let mut files = [sources("../cluster/src"), sources("../raft/src")].concat();
        files.retain(|(path, _)| {
            !for_tests.is_match(path.strip_prefix(env!("CARGO_MANIFEST_DIR")).unwrap().to_str().unwrap())
        });
        let all = [files.clone(), sources("src")].concat();
        let reads = |code: &str, name: &str| {
            let mut arguments = code.split("knob!(").skip(1).filter_map(|rest| rest.split(',').next());
            arguments.any(|usual| usual.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == name))
        };
        let mut found = BTreeSet::new();
        for (path, code) in &files {
            let module = if path.ends_with("mod.rs") { path.parent().unwrap() } else { path }.file_stem().unwrap();
            for one in constant.captures_iter(code).filter(|one| one.get(1).is_none()) {
                let (name, is_shared) = (&one[3], one.get(2).is_some() || path.ends_with("mod.rs"));
                let imports = |other: &str| is_shared && !other.contains(&format!("const {name}:"));
                if !reads(code, name) && !all.iter().any(|(_, other)| reads(other, name) && imports(other)) {
                    found.insert(format!("{}::{name}", module.display()));
                }
            }
        }
        found
    }

    #[test]
    fn each_duration_and_bound_is_a_knob_or_an_exception() {
        let (constants, mut module) = (constants_without_a_knob(), "");
        // A constant listed without a module belongs to the module of the previous constant.
        let listed = BTreeSet::from_iter(names().filter(|name| !ITEMS.contains(*name)).map(|name| {
            let constant;
            (module, constant) = name.split_once("::").unwrap_or((module, name));
            format!("{module}::{constant}")
        }));
        let [new, stale] = [&constants - &listed, &listed - &constants];
        assert!(new.is_empty(), "read these through knob!, or give the reason in sim/EXCEPTIONS.md: {new:?}");
        assert!(stale.is_empty(), "remove these from sim/EXCEPTIONS.md: {stale:?}");
        assert!(rows().count() <= 25, "sim/EXCEPTIONS.md is too long; simulate something of it");
    }
}
