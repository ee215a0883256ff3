//! What `submit` ships from the user's machine: Python environments, and the settings of `-conf`.

use std::env::consts::ARCH;
use std::fs;
use std::os::unix::fs::symlink;

use crate::cluster::nodes::Cluster;
use crate::code::environments::LOUD;
use crate::program::{Folder, ended};

fn cluster() -> Cluster {
    let cluster = Cluster::with(Folder::new(), 1, 1, "--processes isolated");
    cluster.folder.file("store/in", "a\n");
    cluster.folder.file("job.py", LOUD);
    cluster
}

/// On a worker each task runs in its own folder, so a relative path cannot reach the user's environment.
#[test]
#[ignore = "slow"]
fn virtual_environments_travel_to_workers() {
    let mut cluster = cluster();
    let f = &cluster.folder;
    let packages = f.environment("env", "!");
    // The package is a link to a folder elsewhere.
    fs::rename(f.path().join(format!("{packages}/loud")), f.path().join("elsewhere")).unwrap();
    symlink(f.path().join("elsewhere"), f.path().join(format!("{packages}/loud"))).unwrap();
    f.file(&format!("{packages}/mine.pth"), "/nowhere/mine\n");
    f.environment("packed", "?");
    f.pack("packed");
    let absolute = format!("--python {}/env/bin/python", f.path().display());
    for (n, (flags, want)) in [
        ("--python env/bin/python", "A!\n"),
        (&absolute, "A!\n"),
        ("--archives packed.tar.gz#env --python env/bin/python", "A?\n"),
    ]
    .into_iter()
    .enumerate()
    {
        let job = cluster.submit(&format!("python job.py in {flags} -o out/{n}"));
        cluster.complete(&job);
        assert_eq!(cluster.folder.read(&format!("store/out/{n}/part-00000")), want, "{flags}");
    }
    let stored = crate::cluster::nodes::files(&cluster.folder.path().join("store"));
    let stored = stored.iter().filter(|path| path.to_string_lossy().contains("apps/files/"));
    assert_eq!(stored.count(), 3, "the script, the archive, and the environment once");

    cluster.folder.file("env/pyvenv.cfg", "home = /nowhere\nversion = 3.99.0\n");
    let failed = cluster.ask("submit python job.py in --python env/bin/python --max-attempts 1 -o out/newer");
    assert!(failed.code != Some(0) && failed.err.contains("it needs Python 3.99"), "{}", failed.err);
    assert!(failed.err.contains("mine.pth names code outside of the environment"), "{}", failed.err);
    let refused = cluster.ask("submit python job.py in --python other/bin/python -o out/other");
    assert!(refused.code == Some(2) && refused.err.contains("not in a virtual environment"), "{}", refused.err);
}

#[test]
fn an_environment_for_another_processor_is_refused_before_it_is_sent() {
    let mut cluster = cluster();
    let packages = cluster.folder.environment("env", "!");
    let other = if ARCH == "x86_64" { "aarch64" } else { "x86_64" };
    let wheel = format!("{packages}/fast-1.0.dist-info/WHEEL");
    cluster.folder.file(&wheel, format!("Tag: cp39-abi3-manylinux_2_28_{ARCH}\n"));
    let job = cluster.submit(&format!("python job.py in --python env/bin/python --require {ARCH} -o out/same"));
    cluster.complete(&job);
    assert_eq!(cluster.folder.read("store/out/same/part-00000"), "A!\n");

    let stored = |cluster: &Cluster| crate::cluster::nodes::files(&cluster.folder.path().join("store"));
    let apps =
        |cluster: &Cluster| stored(cluster).iter().filter(|path| path.to_string_lossy().contains("apps/")).count();
    let before = apps(&cluster);
    cluster.folder.file(&wheel, format!("Tag: cp39-abi3-manylinux_2_28_{other}\n"));
    let refused = cluster.ask("submit python job.py in --python env/bin/python -o out/other");
    let cause = format!("has fast-1.0, which is compiled for {other}, but workers have {ARCH}");
    assert!(refused.code == Some(2) && refused.err.contains(&cause), "{}", refused.err);
    assert_eq!(apps(&cluster), before);
}

#[test]
#[ignore = "slow"]
fn the_active_environment_and_pythonpath_work_as_with_run() {
    let cluster = cluster();
    let f = &cluster.folder;
    f.environment("env", "!");
    f.file("in", "a\n");
    f.file("src/first.py", "WORD = 'first'");
    f.file("src/data/large.csv", "");
    f.file("more/first.py", "WORD = 'hidden'");
    f.file("more/space/kit/__init__.py", "import pkgutil\nWORD = pkgutil.get_data(__name__, 'word').decode()");
    f.file("more/space/kit/word", "kit");
    let words = "loud.say(line + first.WORD + kit.WORD), None";
    f.file("job.py", format!("import loud, first\nfrom space import kit\ndef map(key, line):\n    yield {words}\n"));
    let activated = |arguments: &str| {
        let path = format!("{}/env/bin:{}", f.path().display(), std::env::var("PATH").unwrap());
        ended(f.gristmill(arguments).env("PATH", path).env("PYTHONPATH", "src:more").output().unwrap())
    };
    let submit = |out: &str| {
        let done = activated(&format!("submit python job.py in -o {out} --at {}", cluster.masters[0].address));
        assert_eq!(done.code, Some(0), "{}", done.err);
        (f.read(&format!("store/{out}/part-00000")), done.err)
    };
    assert_eq!(activated("run python job.py in").out, "AFIRSTKIT!\n");
    assert_eq!(submit("out").0, "AFIRSTKIT!\n");
    // A job that does not need the environment also runs on workers that lack its version of Python.
    f.file("env/pyvenv.cfg", "home = /nowhere\nversion = 3.99.0\n");
    let has_data = "os.path.exists(os.path.dirname(first.__file__) + '/data')";
    f.file("job.py", format!("import first, os\ndef map(key, line):\n    yield line, str({has_data})\n"));
    let (result, notes) = submit("other");
    assert!(result == "a\tFalse\n" && notes.contains("it needs Python 3.99"), "{result} {notes}");
}

#[test]
fn settings_of_a_configuration_file_reach_masters_and_workers() {
    let mut cluster = cluster();
    let settings = [("mapred.reduce.tasks", "2"), ("my.a", "file"), ("my.b", "file"), ("fs.secret", "hidden")];
    let settings = settings.map(|(name, value)| format!("<property name='{name}' value='{value}'/>")).concat();
    cluster.folder.file("job.xml", format!("<configuration>{settings}</configuration>"));
    cluster.folder.file("map.sh", "#!/bin/sh\necho $my_a $my_b $fs_secret\n");
    let job = cluster.submit("streaming -D my.b=flag -conf job.xml -input in -output out -mapper map.sh -file map.sh");
    cluster.complete(&job);
    assert_eq!(cluster.folder.names("store/out"), ["_SUCCESS", "part-00000", "part-00001"]);
    let parts = ["store/out/part-00000", "store/out/part-00001"].map(|part| cluster.folder.read(part));
    assert_eq!(parts.concat(), "file flag\t\n");
    let push = format!("app push --at {} mine map.sh job.xml", cluster.masters[0].address);
    let pushed = cluster.folder.run(&format!("{push} -- streaming -conf job.xml -mapper map.sh"));
    assert!(pushed.code == Some(2) && pushed.err.contains("give its settings with -D"), "{}", pushed.err);
}
