//! The Python package. Its tests are in `python/tests`, and run with the pytest in the folder that `GRISTMILL_EMULATORS`
//! names. Without that variable they are skipped.

use std::path::{Path, PathBuf};

use crate::program::{Folder, ended, program, skip_without};

fn pytest(file: &str) {
    let Some(tools) = std::env::var_os("GRISTMILL_EMULATORS").map(PathBuf::from) else {
        return skip_without("pytest and cloudpickle (in GRISTMILL_EMULATORS)");
    };
    let (folder, package) = (Folder::new(), Path::new(env!("CARGO_MANIFEST_DIR")).join("python"));
    let mut pytest = folder.command(tools.join("tables/bin/python"));
    pytest.args(["-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider", "--basetemp=tmp"]);
    pytest.arg(package.join("tests").join(file)).env("GRISTMILL_PROGRAM", program());
    let done = ended(pytest.env("PYTHONPATH", package).env("PYTHONDONTWRITEBYTECODE", "1").output().unwrap());
    assert_eq!(done.code, Some(0), "{}{}", done.out, done.err);
}

macro_rules! files {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            pytest(concat!("test_", stringify!($name), ".py"));
        }
    )*};
}

files!(chains checkpoints datasets errors examples job_files sessions);
