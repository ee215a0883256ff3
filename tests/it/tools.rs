//! Other programs that tests call. They are in `tools` below cargo's target folder.
//!
//! Tests install Python packages there themselves. A test that needs any other tool is marked `#[ignore]` with the
//! tool's name, and fails without it. `.ci/tools` installs these tools.

use std::path::{Path, PathBuf};
#[cfg(any(feature = "cluster", feature = "scripts"))]
use std::process::Command;

pub(crate) fn folder() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("tools")
}

/// An interpreter with the packages of this list in `tests/tools`.
#[cfg(any(feature = "cluster", feature = "scripts"))]
pub(crate) fn python(list: &str) -> PathBuf {
    let (script, environment) = (concat!(env!("CARGO_MANIFEST_DIR"), "/tests/tools/venv"), folder().join(list));
    let made = Command::new(script).arg(&environment).arg(list).output().unwrap();
    assert!(made.status.success(), "cannot install {list}.txt: {}", String::from_utf8_lossy(&made.stderr));
    environment.join("bin/python")
}
