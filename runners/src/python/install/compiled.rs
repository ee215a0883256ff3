//! Detects whether a virtual environment works on only one CPU architecture.
//!
//! Each installed package keeps the tags of its wheel in `NAME-VERSION.dist-info/WHEEL`, as in
//! `Tag: cp312-cp312-manylinux_2_28_aarch64`: interpreter, ABI and platform (PEP 425 and 427).

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::ArgMatches;

/// The CPU architectures that Gristmill runs on. Wheels and Rust use the same names for them.
pub const PROCESSORS: [&str; 2] = ["x86_64", "aarch64"];
/// Maximum bytes that are read from a `WHEEL` file.
const WHEEL_BYTES: u64 = 64 << 10;

/// A package with extension modules.
#[derive(Debug, PartialEq, Eq)]
pub struct Compiled {
    /// Its name and version, as in `numpy-2.3.0`.
    pub package: String,
    /// One of [`PROCESSORS`].
    pub processor: &'static str,
}

/// Finds the first package with extension modules in the virtual environment that the flags of `python` or `mrjob`
/// select.
pub fn first(matches: &ArgMatches) -> Option<Compiled> {
    first_in(&super::pack::root(matches)?)
}

fn first_in(root: &Path) -> Option<Compiled> {
    let mut installed =
        entries(&root.join("lib")).into_iter().flat_map(|python| entries(&python.join("site-packages")));
    installed.find_map(|folder| {
        let package = folder.file_name()?.to_str()?.strip_suffix(".dist-info")?;
        let mut wheel = String::new();
        let file = File::open(folder.join("WHEEL")).ok()?;
        file.take(WHEEL_BYTES).read_to_string(&mut wheel).ok()?;

        let processor = wheel.lines().find_map(processor_of)?;
        Some(Compiled { package: package.into(), processor })
    })
}

/// The CPU architecture in a `Tag:` line. Ignores wheels that have a platform but no ABI. Such a wheel (Gristmill's
/// own, for example) usually holds only executables, which are not shipped.
fn processor_of(line: &str) -> Option<&'static str> {
    let tag = line.strip_prefix("Tag:")?.trim();
    PROCESSORS.into_iter().find(|processor| tag.ends_with(processor) && !tag.contains("-none-"))
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_extension_modules_tie_an_environment_to_a_processor() {
        for (tag, processor) in [
            ("py3-none-any", None),
            ("py3-none-manylinux_2_28_x86_64", None),
            ("cp312-cp312-manylinux_2_28_aarch64", Some("aarch64")),
            ("cp39-abi3-linux_x86_64\r", Some("x86_64")),
        ] {
            let root = tempfile::tempdir().unwrap();
            let folder = root.path().join("lib/python3.12/site-packages/fast-1.0.dist-info");
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("WHEEL"), format!("Wheel-Version: 1.0\nTag: {tag}\n")).unwrap();
            let compiled = processor.map(|processor| Compiled { package: "fast-1.0".into(), processor });
            assert_eq!(first_in(root.path()), compiled, "{tag}");
        }
    }
}
