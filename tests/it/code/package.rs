//! The Python package. Its tests are in `python/tests`, and `conftest.py` divides them among three environments of the
//! folder that `GRISTMILL_EMULATORS` names: the machine's Python, and the oldest and the newest that the package supports.
//! Without them they are skipped.

use std::path::{Path, PathBuf};

use crate::program::{Folder, ended, program, skip_without};

/// The exit code of pytest if it has run no test.
const NO_TESTS: i32 = 5;

fn pytest(environment: &str, file: &str) {
    let bin = std::env::var_os("GRISTMILL_EMULATORS").map(|tools| PathBuf::from(tools).join(environment).join("bin"));
    let Some(bin) = bin.filter(|bin| bin.is_dir()) else {
        return skip_without(&format!("the environment `{environment}` with pytest (in GRISTMILL_EMULATORS)"));
    };
    let (folder, package) = (Folder::new(), Path::new(env!("CARGO_MANIFEST_DIR")).join("python"));
    let mut pytest = folder.command(bin.join("python"));
    pytest.args([
        "-m",
        "pytest",
        "-q",
        "--tb=short",
        "-p",
        "no:cacheprovider",
        "--basetemp=tmp",
        &format!("--share={environment}"),
    ]);
    pytest.arg(package.join("tests").join(file)).env("GRISTMILL_PROGRAM", program());
    if environment != "tables" {
        // Job files and the workers of clusters find their interpreter in PATH.
        let usual = std::env::var_os("PATH").unwrap_or_default();
        pytest.env("PATH", std::env::join_paths([bin].into_iter().chain(std::env::split_paths(&usual))).unwrap());
    }
    let done = ended(pytest.env("PYTHONPATH", package).env("PYTHONDONTWRITEBYTECODE", "1").output().unwrap());
    let has_no_share = environment == "tables" && done.code == Some(NO_TESTS);
    assert!(done.code == Some(0) || has_no_share, "{}{}", done.out, done.err);
}

macro_rules! files {
    ($($name:ident)*) => {$(
        mod $name {
            const FILE: &str = concat!("test_", stringify!($name), ".py");

            #[test]
            fn usual_python() {
                super::pytest("tables", FILE);
            }

            #[test]
            fn python_3_8() {
                super::pytest("python3.8", FILE);
            }

            #[test]
            fn python_3_14() {
                super::pytest("python3.14", FILE);
            }
        }
    )*};
}

files!(batches calls chains check checkpoints datasets edits errors examples files job_files manual meaning parts profiles reading sessions sharing table tables tags teams);
