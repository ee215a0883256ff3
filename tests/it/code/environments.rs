//! Python environments and archives that are shipped with a job on one machine, and the environments for such tests.

use std::os::unix::fs::PermissionsExt as _;

use crate::program::{Ended, Folder};

/// A job that imports the package of [`Folder::environment`].
pub(crate) const LOUD: &str = "import loud\ndef map(key, line):\n    yield loud.say(line), None\n";

impl Folder {
    /// Creates a virtual environment with the package `loud`, which appends `end`. Returns the folder of its packages.
    pub(crate) fn environment(&self, name: &str, end: &str) -> String {
        assert!(self.command("python3").args(["-m", "venv", "--without-pip", name]).status().unwrap().success());
        let packages = format!("{name}/lib/{}/site-packages", self.names(&format!("{name}/lib"))[0]);
        self.file(&format!("{packages}/loud/__init__.py"), format!("def say(text): return text.upper() + '{end}'\n"));
        packages
    }

    /// Packs the content of a folder into `NAME.tar.gz`, and removes the folder.
    pub(crate) fn pack(&self, name: &str) {
        let archive = format!("{name}.tar.gz");
        assert!(self.command("tar").args(["czf", &archive, "-C", name, "."]).status().unwrap().success());
        std::fs::remove_dir_all(self.path().join(name)).unwrap();
    }
}

fn run(f: &Folder, flags: &str) -> Ended {
    f.file("in", "a\n");
    f.run(&format!("run python job.py in {flags}"))
}

#[test]
fn a_packed_virtual_environment_runs_the_functions() {
    let f = Folder::new();
    f.file("job.py", LOUD);
    f.environment("packed", "!");
    f.pack("packed");
    // The archive takes precedence over a folder of the same name.
    f.environment("env", "?");
    let done = run(&f, "--archives packed.tar.gz#env --python ./env/bin/python");
    assert_eq!((done.code, done.out.as_str()), (Some(0), "A!\n"), "{}", done.err);
    assert_eq!(run(&f, "--python env/bin/python").out, "A?\n");
}

#[test]
fn archives_bring_modules_and_interpreters() {
    let f = Folder::new();
    f.file(
        "job.py",
        "import os\nfrom tools import mark\ndef map(key, line):\n    yield mark.MARK, os.environ['OWN']\n",
    );
    f.file("tools/mark.py", "MARK = 'm'\n");
    let python = f.file("tools/bin/python", "#!/bin/sh\nOWN=yes exec python3 \"$@\"\n");
    std::fs::set_permissions(python, std::fs::Permissions::from_mode(0o755)).unwrap();
    f.pack("tools");
    let done = run(&f, "--archives tools.tar.gz#tools --python tools/bin/python");
    assert_eq!((done.code, done.out.as_str()), (Some(0), "m\tyes\n"), "{}", done.err);
    let done = run(&f, "--archives tools.tar.gz#tools --python tools/bin/other");
    assert!(done.code == Some(2) && done.err.contains("the archive has no such program"), "{}", done.err);
}

#[test]
fn environments_that_cannot_run_are_refused_with_the_reason() {
    for (configuration, message) in [
        (
            Some("home = /nowhere\nversion_info = 3.99.1.final.0\n"),
            "it needs Python 3.99, and this machine has only 3.",
        ),
        (Some("home = /nowhere\n"), "its pyvenv.cfg names no version of Python"),
        (None, "it has no pyvenv.cfg of its own"),
    ] {
        let f = Folder::new();
        f.file("job.py", LOUD);
        f.file("env/lib/empty", "");
        match configuration {
            Some(text) => drop(f.file("env/pyvenv.cfg", text)),
            None => std::os::unix::fs::symlink("/bin/sh", f.path().join("env/pyvenv.cfg")).unwrap(),
        }
        f.pack("env");
        let done = run(&f, "--archives env.tar.gz#env --python env/bin/python");
        assert!(done.code == Some(2) && done.err.contains(message), "{}", done.err);
    }
}
