//! A job reads only its own files, wherever a node keeps its own, and whatever Landlock the kernel has.
//! `tls.rs` tests that a worker cannot pass for a master.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use crate::cluster::nodes::REGISTERED;
use crate::process::Process;
use crate::program::{Folder, ended, program};

const SERVE: &str = "serve --no-login --listen 127.0.0.1:0 --processes isolated --slots 1";
const OLD_KERNEL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/private/old_kernel.py");

/// Runs each line of its input as a command, and prints the commands that succeed.
const TRY_EACH: &str = r#"while read -r command; do
  if sh -c "$command" > /dev/null 2>&1 < /dev/null; then echo "$command"; fi
done
"#;

/// The program with these arguments, started by the command `wrapper`.
fn wrapped(folder: &Folder, wrapper: &[&str], arguments: &str) -> Command {
    let mut command = folder.command("env");
    command.args(wrapper).arg(program()).args(arguments.split_whitespace());
    command
}

/// A wrapper under which code runs as the same user as its worker, so that no file's mode restricts it.
fn same_user() -> &'static [&'static str] {
    if rustix::process::geteuid().is_root() { &["setpriv", "--bounding-set=-setuid"] } else { &[] }
}

/// A cluster of one process.
struct Server<'f> {
    _process: Process,
    at: String,
    folder: &'f Folder,
}

impl<'f> Server<'f> {
    /// Starts the server, and stores a file of the user bo.
    fn start(folder: &'f Folder, command: Command) -> Self {
        let mut process = Process::of(command, folder.path().join("serve.log"));
        let at = process.ready();
        process.says(REGISTERED);
        folder.file("notes.txt", "private to bo\n");
        folder.out(&format!("data put notes.txt bo/notes.txt --at {at}"));
        Self { _process: process, at, folder }
    }

    /// Runs all commands in one job. Checks that those of `allowed` succeed, and those of `denied` fail.
    #[track_caller]
    fn check(&self, allowed: &[String], denied: &[String]) {
        let Self { at, folder, .. } = self;
        folder.file("try.sh", format!("#!/bin/sh\n{TRY_EACH}"));
        folder.file("commands", [allowed, denied].concat().join("\n") + "\n");
        folder.out(&format!("data put commands ann/commands --at {at}"));
        let job = "streaming -input ann/commands -output ann/out -mapper try.sh -file try.sh -reducer NONE";
        folder.out(&format!("submit {job} --at {at}"));

        let output = folder.out(&format!("data get ann/out/part-00000 - --at {at}"));
        assert_eq!(output.lines().map(str::trim_end).collect::<Vec<_>>(), allowed);
    }
}

/// Replaces `@` in each command by the path `root`.
fn below(root: &str, commands: &[&str]) -> Vec<String> {
    commands.iter().map(|command| command.replace('@', root)).collect()
}

#[test]
fn a_job_reads_an_environment_but_not_the_nodes_files_in_it() {
    let folder = Folder::new();
    for name in ["bin/tool", "lib/module", "share/manual", "etc/settings", "etc/key", "etc/cloud.json"] {
        folder.file(&format!("env/{name}"), "text\n");
    }
    let environment = folder.path().join("env");
    let root = environment.display().to_string();

    // The flags name the store through a link, and the node's scratch is a link too.
    for name in ["share/store", "lib/node", "lib/disk"] {
        fs::create_dir(environment.join(name)).unwrap();
    }
    symlink(environment.join("share/store"), folder.path().join("store")).unwrap();
    symlink(environment.join("share/store/bo"), environment.join("share/shortcut")).unwrap();
    symlink(environment.join("lib/disk"), environment.join("lib/node/scratch")).unwrap();

    let flags = format!("{SERVE} --data env/lib/node --store store --secret KEY,file=env/etc/key");
    let mut command = wrapped(&folder, same_user(), &flags);
    command.env("PATH", format!("{root}/bin:/usr/bin:/bin"));
    command.env("LAKE_GOOGLE_APPLICATION_CREDENTIALS", environment.join("etc/cloud.json"));
    let server = Server::start(&folder, command);
    folder.file("env/lib/disk/other-task", "text\n");

    let allowed = ["cat @/bin/tool @/lib/module @/share/manual @/etc/settings", "ls @/etc", "echo x > own; cat own"];
    let denied = [
        "cat @/share/store/bo/notes.txt",
        "cat @/share/shortcut/notes.txt",
        "ls @/share/store",
        "ls @/lib/node",
        "cat @/lib/disk/other-task",
        "ls ..",
        "cat @/etc/key",
        "cat @/etc/cloud.json",
    ];
    server.check(&below(&root, &allowed), &below(&root, &denied));
}

/// Fills an `/opt` and a `/usr/local` that only the server sees. Its store is also mounted at a second place.
const INSTALL: &str = r#"set -e
mount -t tmpfs none /opt
mount -t tmpfs none /usr/local
umask 022
mkdir -p /opt/tool /opt/mill/files "/opt/second place" /usr/local/var/master /usr/local/etc/mill/certs
mount --bind /opt/mill/files "/opt/second place"
for file in /opt/tool/library /opt/mill/readme /usr/local/var/master/keys /usr/local/etc/mill/certs/ca.pem; do
  echo text > $file
done
chmod 700 /usr/local/var/master
(umask 077; echo text > /usr/local/etc/mill/certs/ca-key.pem)
exec "$@"
"#;

#[test]
#[ignore = "needs root"]
fn a_job_reads_the_systems_folders_but_no_nodes_files_in_them() {
    let folder = Folder::new();
    let flags = format!("{SERVE} --data /opt/mill/node --store /opt/mill/files");
    let mut command = wrapped(&folder, &["unshare", "--mount", "sh", "-c", INSTALL, "sh"], &flags);
    command.env("PATH", "/usr/local/bin:/usr/bin:/bin");

    let allowed = ["cat /opt/tool/library /opt/mill/readme /usr/local/etc/mill/certs/ca.pem", "ls /opt/tool /usr/bin"];
    let denied = [
        "cat /opt/mill/files/bo/notes.txt",
        "cat '/opt/second place/bo/notes.txt'",
        "ls /opt/mill/files",
        "ls /opt/mill/node",
        "ls /opt/mill/node/scratch",
        "cat /usr/local/var/master/keys",
        "cat /usr/local/etc/mill/certs/ca-key.pem",
    ];
    Server::start(&folder, command).check(&allowed.map(String::from), &denied.map(String::from));
}

#[test]
fn with_the_first_landlock_a_job_neither_reads_nor_truncates_nor_watches_the_store() {
    let folder = Folder::new();
    let wrapper = [same_user(), &["python3", OLD_KERNEL, "1"]].concat();
    let server = Server::start(&folder, wrapped(&folder, &wrapper, &format!("{SERVE} --data node --store store")));

    let allowed = ["python3 -c \"open('own', 'w').truncate(1)\""];
    let denied = [
        "cat @/bo/notes.txt",
        "ln @/bo/notes.txt link",
        "python3 -c \"import os; os.truncate('@/bo/notes.txt', 0)\"",
        "python3 -c \"import os; os.open('@/bo/notes.txt', os.O_ACCMODE | os.O_TRUNC)\"",
        "python3 -c \"import ctypes; c = ctypes.CDLL(None); assert c.inotify_add_watch(c.inotify_init(), b'@', 256) > 0\"",
    ];
    let store = folder.path().join("store").display().to_string();
    server.check(&below(&store, &allowed), &below(&store, &denied));
    assert_eq!(folder.read("store/bo/notes.txt"), "private to bo\n");
}

#[test]
fn a_worker_that_cannot_hide_its_files_does_not_start() {
    let folder = Folder::new();
    folder.file("keys/key", "text\n");
    folder.file("project/module.py", "");
    let without_landlock: &[&str] = &["python3", OLD_KERNEL, "0"];
    let project = format!("PYTHONPATH={}", folder.path().join("project").display());

    for (wrapper, flags, message) in [
        (without_landlock, "", "this kernel has no Landlock, so the sandbox cannot keep a job from the files of other"),
        (without_landlock, "--sandbox optional --secret KEY,file=keys/key", "leave out --secret"),
        (
            &[],
            "--store project/store --sandbox-read project",
            "project/store: the sandbox lets all jobs read its folder",
        ),
        (&[&project], "--store project/store", "project/store: the sandbox lets all jobs read its folder"),
    ] {
        // A server that accepts its flags ends too, because it cannot listen there.
        let serve = SERVE.replace("127.0.0.1:0", "127.0.0.1:99999");
        let done = ended(wrapped(&folder, wrapper, &format!("{serve} --data node {flags}")).output().unwrap());
        assert!(done.code == Some(2) && done.err.contains(message), "{flags}: {done:?}");
    }

    let trusting = wrapped(&folder, without_landlock, &format!("{SERVE} --data node --sandbox optional"));
    Server::start(&folder, trusting).check(&["true".into()], &["false".into()]);
}

#[test]
#[ignore = "needs root"]
fn other_accounts_cannot_read_the_files_that_root_ships_with_a_job() {
    let folder = Folder::new();
    folder.file("in", "line\n");
    folder.file("show.sh", "#!/bin/sh\nstat --format=%a ..\n");
    let mode = folder.out("run streaming -input in -mapper show.sh -file show.sh -reducer NONE");
    assert_eq!(mode.trim(), "710");
}
