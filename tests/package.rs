//! Runs the tests of the Python package, which are in `python/tests`. pytest itself lists those that it skips, with their reasons.
#![cfg(all(feature = "cluster", feature = "parquet", feature = "scripts"))]

use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use gristmill_engine::sync::lock;

fn pytest(arguments: &[&str]) {
    // One run at a time: each uses all cores and prints directly to the terminal.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = lock(&TURN);
    let mut run = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/python/tests/run"));
    run.args(arguments);
    if std::env::var_os("GRISTMILL_THOROUGH").is_none() {
        run.arg("--quick");
    } else if std::env::var_os("GRISTMILL_ALL_CASES").is_none() {
        run.args(["--cases=0.15", "--slow=0.33"]);
    }

    run.env("CARGO_TARGET_DIR", Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap());
    run.env(
        "GRISTMILL_PROGRAM",
        std::env::var_os("GRISTMILL_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_gristmill").into()),
    );
    assert!(run.status().unwrap().success(), "pytest has failed; its report is above");
}

#[test]
fn with_the_usual_python() {
    pytest(&[]);
}

#[test]
#[ignore = "needs Python 3.8, which .ci/tools installs"]
fn with_the_oldest_python() {
    pytest(&["3.8", "--share=0.1"]);
}

#[test]
#[ignore = "needs Python 3.14, which .ci/tools installs"]
fn with_the_newest_python() {
    pytest(&["3.14", "--share=0.1"]);
}
