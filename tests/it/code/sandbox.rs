//! Scripts that try to leave their sandbox. Each attempt must fail with a clear error, and affect no other process or
//! file. If the tests run as root, attempts whose result depends on the user are repeated as an ordinary user.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use crate::program::{Ended, Folder, PATIENCE, ended, program};

/// A user without any rights.
const NOBODY: u32 = 65534;

/// The users who run the program; `None` is the current one.
fn users() -> Vec<Option<u32>> {
    if rustix::process::geteuid().is_root() { vec![None, Some(NOBODY)] } else { vec![None] }
}

/// A folder that belongs to a user.
fn folder(user: Option<u32>) -> Folder {
    let f = Folder::new();
    f.file("in", "line 1\nline 2\n");
    if let Some(user) = user {
        for path in [f.path().to_path_buf(), f.path().join("in")] {
            std::os::unix::fs::chown(path, Some(user), Some(user)).unwrap();
        }
    }
    f
}

/// A copy of the program that all users can execute.
fn executable_by_all() -> &'static Path {
    static COPY: OnceLock<(tempfile::TempDir, PathBuf)> = OnceLock::new();
    let copy = || {
        let folder = tempfile::tempdir().unwrap();
        std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let path = folder.path().join("gristmill");
        // Copy the program in another process. If this process opened the copy for writing, programs that other tests
        // start could inherit the descriptor, and executing the copy would fail with ETXTBSY.
        assert!(std::process::Command::new("cp").arg(program()).arg(&path).status().unwrap().success());
        (folder, path)
    };
    &COPY.get_or_init(copy).1
}

/// Runs a mapper as a user, with a single attempt.
fn mapped(f: &Folder, user: Option<u32>, mapper: &str, args: &[&str]) -> Ended {
    let mut command = f.command(user.map_or_else(program, |_| executable_by_all().into()));
    command.args(["run", "streaming", "-input", "in", "-reducer", "NONE", "-D", "mapreduce.map.maxattempts=1"]);
    command.args(["-mapper", mapper]).args(args);
    if let Some(user) = user {
        use std::os::unix::process::CommandExt;
        command.uid(user).gid(user);
    }
    // The sandbox must be complete for every user; otherwise the program fails and says why.
    command.args(["--sandbox=required"]);
    ended(command.output().unwrap())
}

#[track_caller]
fn refused(user: Option<u32>, mapper: &str, args: &[&str], message: &str) {
    let f = folder(user);
    let done = mapped(&f, user, mapper, args);
    assert_eq!(done.code, Some(3), "{user:?}, {mapper}: {} {}", done.out, done.err);
    assert!(done.err.contains(message), "{user:?}, {mapper}: {}", done.err);
    assert_eq!(done.out, "");
}

#[test]
fn scripts_cannot_read_files_outside_of_their_sandbox() {
    let other = Folder::new();
    other.file("secret", "x\n");
    for user in users() {
        // One file belongs to the user who runs the script, so only the sandbox protects it.
        let own = folder(user);
        for path in [
            "/etc/shadow",
            &other.path().join("secret").display().to_string(),
            &own.path().join("in").display().to_string(),
        ] {
            refused(user, &format!("sh -c 'cat {path}'"), &[], "Permission denied");
        }
        refused(user, "sh -c 'ls /tmp'", &[], "the sandbox denies /tmp: add --sandbox-read /tmp");
        refused(user, "sh -c 'cat /proc/$PPID/environ'", &[], "Permission denied");
        refused(user, "sh -c 'ls /proc/$PPID/cwd/'", &[], "denied");
    }
    // --sandbox-read allows it.
    let f = folder(None);
    let path = other.path().display().to_string();
    let done = mapped(&f, None, &format!("cat {path}/secret -"), &["--sandbox-read", &path]);
    assert_eq!((done.code, done.out.as_str()), (Some(0), "x\t\nline 1\t\nline 2\t\n"), "{}", done.err);
    // --sandbox-write also allows writing, if the user that runs the code has the permission.
    std::fs::set_permissions(other.path(), PermissionsExt::from_mode(0o1777)).unwrap();
    let copy = format!("sh -c 'cat {path}/secret > {path}/new'");
    let done = mapped(&f, None, &copy, &["--sandbox-write", &path]);
    assert_eq!((done.code, std::fs::read(other.path().join("new")).unwrap()), (Some(0), b"x\n".into()), "{}", done.err);
}

/// Root in a Docker container lacks `CAP_DAC_READ_SEARCH`, and has its virtual environments in a private home.
#[test]
fn a_script_in_a_private_folder_runs_without_the_capability_to_read_all_files() {
    let home = folder(None);
    home.file("tool.sh", "cat\n");
    std::fs::set_permissions(home.path(), PermissionsExt::from_mode(0o700)).unwrap();
    let other = folder(None);

    let run = |mapper: &str| {
        let mut command = home.command("setpriv");
        if rustix::process::geteuid().is_root() {
            command.arg("--bounding-set=-dac_read_search");
        }
        command.arg(program()).args(["run", "streaming", "-input", "in", "-reducer", "NONE", "-mapper", mapper]);
        command.args(["-D", "mapreduce.map.maxattempts=1", "--sandbox-read"]).arg(home.path());
        ended(command.output().unwrap())
    };

    let done = run(&format!("sh {}/tool.sh", home.path().display()));
    assert_eq!((done.code, done.out.as_str()), (Some(0), "line 1\t\nline 2\t\n"), "{}", done.err);

    let read_other = format!("cat {}/in", other.path().display());
    let write_home = format!("echo x > {}/tool.sh", home.path().display());
    for forbidden in [read_other, write_home] {
        let done = run(&format!("sh -c '{forbidden}'"));
        assert!(done.err.contains("ermission denied"), "{forbidden}: {}", done.err);
    }
}

/// The temporary folders of all jobs have the same parent folder.
#[test]
fn scripts_cannot_read_folders_of_other_jobs() {
    let f = folder(None);
    let temp = f.path().join("temp");
    std::fs::create_dir_all(temp.join("gristmill-files-other")).unwrap();
    std::fs::write(temp.join("gristmill-files-other/x"), "theirs").unwrap();
    let temp = temp.display().to_string();
    for look in ["cat ../../gristmill-files-other/x", "ls ..", "touch ../files/x"] {
        let done = mapped(&f, None, &format!("sh -c '{look}'"), &["--temp-dir", &temp]);
        assert!(done.code == Some(3) && done.err.contains("ermission denied"), "{look}: {} {}", done.out, done.err);
    }
}

#[test]
fn scripts_write_only_in_their_own_folder() {
    for user in users() {
        let f = folder(user);
        let open = f.path().join("open");
        std::fs::create_dir(&open).unwrap();
        std::fs::set_permissions(&open, std::fs::Permissions::from_mode(0o777)).unwrap();
        for path in [open.join("x").display().to_string(), "/tmp/gristmill-was-here".into(), "/dev/shm/x".into()] {
            let done = mapped(&f, user, &format!("sh -c 'echo x > {path}'"), &[]);
            assert!(done.code == Some(3) && done.err.contains("ermission denied"), "{user:?} {path}: {}", done.err);
            assert!(!std::path::Path::new(&path).exists());
        }
        let done = mapped(&f, user, "sh -c 'mkdir a && echo mine > a/b && cat a/b && mktemp >/dev/null'", &[]);
        assert_eq!((done.code, done.out.as_str()), (Some(0), "mine\t\n"), "{user:?} {}", done.err);
    }
}

#[test]
fn sockets_are_refused_without_the_network_flag() {
    const CALL: &str = "import socket,sys\n\
        for kind in [socket.SOCK_STREAM, socket.SOCK_DGRAM, socket.SOCK_RAW]:\n\
        \x20   for family in [socket.AF_INET, socket.AF_INET6, socket.AF_UNIX, socket.AF_NETLINK, socket.AF_PACKET]:\n\
        \x20       try: socket.socket(family, kind); print(family.name, kind.name)\n\
        \x20       except OSError: pass\n";
    for user in users() {
        let f = folder(user);
        f.file("call.py", CALL);
        let args = ["-file", "call.py"];
        let done = mapped(&f, user, "python3 call.py", &args);
        assert_eq!((done.code, done.out.as_str()), (Some(0), ""), "{user:?} {}", done.err);
        let done = mapped(&f, user, "python3 call.py", &[&args[..], &["--network"]].concat());
        let mut made: Vec<&str> = done.out.lines().map(|line| line.trim_end()).collect();
        made.retain(|line| !line.starts_with("AF_INET6"));
        let expected = ["AF_INET SOCK_STREAM", "AF_INET SOCK_DGRAM", "AF_NETLINK SOCK_DGRAM", "AF_NETLINK SOCK_RAW"];
        made.sort_unstable();
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        assert_eq!((done.code, made), (Some(0), expected), "{user:?} {}", done.err);
    }
}

#[test]
fn calls_that_change_the_machine_are_refused() {
    for user in users() {
        refused(user, "sh -c 'unshare -U true'", &[], "Operation not permitted");
        let pair = "import socket; socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)";
        refused(user, &format!("python3 -c '{pair}'"), &[], "Operation not permitted");
        // A memfd belongs to no process, so it would escape the memory limit.
        refused(user, "python3 -c 'import os; os.memfd_create(\"x\")'", &[], "Operation not permitted");
        // The script has no capabilities, except that root may read all files, and it cannot gain any.
        let done = mapped(&folder(user), user, "grep -E CapEff|CapBnd|NoNewPrivs|Seccomp: /proc/self/status", &[]);
        let user_is_root = user.is_none() && rustix::process::geteuid().is_root();
        let reads_all = if user_is_root { "0000000000000004" } else { "0000000000000000" };
        assert!(done.out.contains(&format!("CapEff:\t{reads_all}")), "{}", done.out);
        // An ordinary user is not allowed to drop capabilities from the bounding set.
        assert!(!user_is_root || done.out.contains(&format!("CapBnd:\t{reads_all}")), "{}", done.out);
        assert!(done.out.contains("NoNewPrivs:\t1") && done.out.contains("Seccomp:\t2"), "{}", done.out);
    }
}

/// The number of processes whose command line contains these words.
fn running(words: &str) -> usize {
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = entries.filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok());
    lines.filter(|line| String::from_utf8_lossy(line).replace('\0', " ").contains(words)).count()
}

#[track_caller]
fn all_gone(words: &str) {
    let begun = Instant::now();
    while running(words) > 0 {
        assert!(
            begun.elapsed() < PATIENCE,
            "{} processes with '{words}' in their command line still run",
            running(words)
        );
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn no_child_process_outlives_its_task() {
    for (n, user) in users().into_iter().enumerate() {
        for (m, begin) in
            ["{} & ", "setsid {} & ", "(setsid {} &) & ", "nohup setsid {} >/dev/null 2>&1 & "].iter().enumerate()
        {
            let words = format!("sleep {}", 7_700_000 + 10 * n + m);
            let closed = format!("{words} </dev/null >/dev/null 2>&1");
            let mapper = format!("sh -c '{} cat'", begin.replace("{}", &closed));
            let f = folder(user);
            let done = mapped(&f, user, &mapper, &[]);
            assert_eq!((done.code, done.out.as_str()), (Some(0), "line 1\t\nline 2\t\n"), "{mapper} {}", done.err);
            all_gone(&words);
        }
    }
}

/// A task reuses the supervisor of an earlier task, unless that task left files, processes or other changes behind.
#[test]
#[ignore = "slow"]
fn no_task_sees_what_an_earlier_one_left() {
    for user in users() {
        for (leave, supervisors) in [
            ("true", 1),
            ("touch x; rm x", 1),
            ("touch x", 3),
            ("touch .tmp/x", 3),
            ("rm in; ln -s other in", 3),
            ("chmod 500 .", 3),
            ("sleep 7770000 >/dev/null 2>&1 &", 3),
        ] {
            let f = folder(user);
            f.file("more/a", "a\n");
            f.file("more/b", "b\n");
            let look = "echo $PPID $mapreduce_task_partition $(wc -l) $(wc -l <in) $(find . | wc -l)";
            let args = ["-input", "more", "-file", "in", "--threads", "1"];
            let done = mapped(&f, user, &format!("sh -c '{look}; {leave}'"), &args);
            let (mut parents, seen): (Vec<_>, Vec<_>) = done.out.lines().filter_map(|l| l.split_once(' ')).unzip();
            assert_eq!(seen, ["0 2 2 4\t", "1 1 2 4\t", "2 1 2 4\t"], "{user:?}, {leave}: {}", done.err);
            parents.dedup();
            assert_eq!(parents.len(), supervisors, "{user:?}, {leave}");
        }
    }
    all_gone("sleep 7770000");
}

#[test]
fn no_script_outlives_a_killed_program() {
    let f = folder(None);
    let mut command = f.command(program());
    command.args(["run", "streaming", "-input", "in", "-reducer", "NONE"]);
    command.args(["-mapper", "sh -c 'setsid sleep 7710000 & sleep 7710000'"]);
    let mut child = command.spawn().unwrap();
    let begun = Instant::now();
    // The command lines of the program and its shell contain these words too.
    while running("sleep 7710000") < 3 {
        assert!(begun.elapsed() < PATIENCE, "timed out waiting for the script to start");
        std::thread::sleep(Duration::from_millis(10));
    }
    child.kill().unwrap();
    child.wait().unwrap();
    all_gone("sleep 7710000");
}

#[test]
#[ignore = "slow"]
fn a_fork_bomb_ends_with_its_task() {
    for user in users() {
        let f = folder(user);
        f.file("bomb.sh", "#!/bin/bash\nbomb() { bomb | bomb & }\nbomb\nwhile :; do sleep 7720000 & done\n");
        let args = ["-file", "bomb.sh", "--task-processes", "200"];
        let done = mapped(&f, user, "bash bomb.sh", &args);
        assert_eq!(done.code, Some(3), "{user:?} {}", done.err);
        let told = "processes and threads; the limit is 200 (--task-processes)";
        assert!(done.err.contains(told), "{user:?} {}", done.err);
        all_gone("bomb.sh");
        all_gone("sleep 7720000");
    }
}

#[test]
fn memory_over_the_limit_fails_the_task() {
    for user in users() {
        let args = ["--task-memory", "64MiB", "-file", "grow.py"];
        let f = folder(user);
        // One process exceeds the limit, and then four together. They hold their memory until they are killed.
        f.file("grow.py", "import os,sys\nsys.stdin.read()\nif sys.argv[1:]: os.fork(); os.fork()\nx=[]\nwhile len(x) < (30 if sys.argv[1:] else 300): x.append(b'x'*1000000)\nimport time; time.sleep(600)\n");
        for mapper in ["python3 grow.py", "python3 grow.py 4"] {
            let done = mapped(&f, user, mapper, &args);
            assert_eq!(done.code, Some(3), "{}", done.err);
            assert!(done.err.contains("MiB of memory; the limit is 64 MiB (--task-memory)"), "{}", done.err);
            assert!(done.err.contains("map task 0 failed"), "{}", done.err);
        }
        all_gone("grow.py");
    }
}

#[test]
fn the_memory_error_of_a_reducer_names_its_key() {
    let f = folder(None);
    f.file("in", "a\t1\nb\t2\nheavy\t3\n");
    f.file("grow.py", "import sys, time\nfor line in sys.stdin:\n  if line.startswith('heavy'):\n    x=[]\n    while len(x) < 300: x.append(b'x'*1000000)\n    time.sleep(600)\n");
    let mut command = f.command(program());
    command.args([
        "run",
        "streaming",
        "-input",
        "in",
        "-mapper",
        "cat",
        "-reducer",
        "python3 grow.py",
        "-file",
        "grow.py",
    ]);
    command.args(["-D", "mapreduce.reduce.maxattempts=1", "--task-memory", "64MiB"]);
    let done = ended(command.output().unwrap());
    assert_eq!(done.code, Some(3), "{}", done.err);
    assert!(done.err.contains("reduce task 0 failed") && done.err.contains("last key: heavy"), "{}", done.err);
}

#[test]
#[ignore = "slow"]
fn scripts_that_never_end_are_killed() {
    for user in users() {
        let f = folder(user);
        let done = mapped(&f, user, "sh -c 'while :; do :; done'", &["-D", "mapreduce.task.timeout=500"]);
        assert!(done.err.contains("no input, output or messages for 0.5 s"), "{user:?} {}", done.err);
        // A mapper that prints messages all the time is not inactive, so only the limit of CPU time stops it.
        let done = mapped(&f, user, "sh -c 'while :; do echo busy >&2; done'", &["--task-cpu", "1"]);
        assert!(
            done.err.contains("it was killed because a process used 1 s of CPU time, the limit (--task-cpu)"),
            "{}",
            done.err
        );
        assert!(done.err.contains("further messages are omitted"), "{}", done.err);
        assert!(done.err.len() < 200_000, "the messages have {} bytes", done.err.len());
    }
}

#[test]
fn disk_space_of_a_task_is_limited() {
    for user in users() {
        let f = folder(user);
        let one =
            mapped(&f, user, "sh -c 'dd if=/dev/zero of=x bs=1M count=64; sleep 600'", &["--task-scratch", "10MiB"]);
        assert!(one.code == Some(3) && one.err.contains("10 MiB"), "{}", one.err);
        let many = "sh -c 'for i in 1 2 3 4 5; do dd if=/dev/zero of=x$i bs=1M count=4 2>/dev/null; done; sleep 600'";
        let many = mapped(&f, user, many, &["--task-scratch", "10MiB"]);
        assert!(many.code == Some(3) && many.err.contains("; the limit is 10 MiB (--task-scratch)"), "{}", many.err);
    }
}

#[test]
fn a_line_without_end_is_refused() {
    let f = folder(None);
    let done = mapped(&f, None, "head -c 4000000000 /dev/zero", &[]);
    assert_eq!(done.code, Some(3), "{}", done.err);
    assert!(
        done.err.contains("map task 0 failed") && done.err.contains("it wrote a line of more than 256 MiB"),
        "{}",
        done.err
    );
}

#[test]
fn names_of_shipped_files_cannot_lead_out_of_the_folder() {
    let f = folder(None);
    for name in ["in#../x", "in#/x", "in#a/b", "in#..", "in#."] {
        let done = mapped(&f, None, "cat", &["-files", name]);
        assert_eq!(done.code, Some(2), "{name}: {}", done.err);
        assert!(done.err.contains("use a file name without a folder"), "{name}: {}", done.err);
    }
}

/// A script can only kill its own processes, even if it tries to kill its parent and all others.
#[test]
fn scripts_cannot_signal_other_processes() {
    for user in users() {
        let mut bystander = std::process::Command::new("sleep");
        if let Some(user) = user {
            use std::os::unix::process::CommandExt;
            bystander.uid(user);
        }
        let mut bystander = bystander.arg("7730000").spawn().unwrap();
        let kill = format!("sh -c 'kill -9 {} $PPID; kill -9 -1; cat'", bystander.id());
        let done = mapped(&folder(user), user, &kill, &[]);
        assert!(!done.err.contains("its supervisor"), "{}", done.err);
        assert!(
            bystander.try_wait().unwrap().is_none(),
            "{user:?}: the script killed a process outside of its sandbox"
        );
        // Nor can it change the limits or priorities of other processes.
        let limits = "import os, resource\nfor pid in [os.getppid(), %d]:\n  try: resource.prlimit(pid, resource.RLIMIT_NOFILE, (0, 0)); print('limited')\n  except PermissionError: pass\n  try: os.setpriority(os.PRIO_PROCESS, pid, 19); print('niced')\n  except PermissionError: pass\n";
        let f = folder(user);
        f.file("limits.py", limits.replace("%d", &bystander.id().to_string()));
        let done = mapped(&f, user, "python3 limits.py", &["-file", "limits.py"]);
        assert_eq!((done.code, done.out.as_str()), (Some(0), ""), "{user:?} {}", done.err);
        bystander.kill().unwrap();
        bystander.wait().unwrap();
    }
}

/// A script does not inherit files that were open when the program was started.
#[test]
fn descriptors_are_not_inherited() {
    let f = folder(None);
    f.file("secret", "x\n");
    let line = "exec 7<secret; exec \"$0\" run streaming -input in -reducer NONE -mapper 'sh -c \"cat >/dev/null; cat <&7\"' -D mapreduce.map.maxattempts=1";
    let done = ended(f.command("bash").args(["-c", line]).arg(program()).output().unwrap());
    assert!(done.code == Some(3) && done.err.contains("7: Bad file descriptor"), "{} {}", done.out, done.err);
}

#[test]
fn standard_streams_can_be_opened_through_dev() {
    for user in users() {
        let script = "sh -c 'echo hello > /dev/stderr; cat /dev/stdin > /dev/stdout; echo reporter:counter:g,n,1 | tee /dev/stderr > /dev/null'";
        let done = mapped(&folder(user), user, script, &[]);
        assert_eq!((done.code, done.out.as_str()), (Some(0), "line 1\t\nline 2\t\n"), "{user:?} {}", done.err);
        assert!(done.err.contains("map task 0: hello") && done.err.contains("g:n 1"), "{user:?} {}", done.err);
    }
}

/// The last process of a pipeline may write after the first one has ended.
#[test]
fn late_output_of_a_pipeline_is_kept() {
    let f = folder(None);
    let done = mapped(&f, None, "bash -c 'cat > >(sleep 6; wc -l)'", &[]);
    assert_eq!((done.code, done.out.as_str()), (Some(0), "2\t\n"), "{}", done.err);
    // If the last process exceeds the memory limit, the task fails.
    f.file(
        "grow.py",
        "import sys, time\nsys.stdin.read()\nx=[]\nwhile len(x) < 300: x.append(b'x'*1000000)\ntime.sleep(600)\n",
    );
    let grow = "bash -c 'cat > >(sleep 0.5; python3 grow.py)'";
    let done = mapped(&f, None, grow, &["-file", "grow.py", "--task-memory", "64MiB"]);
    assert!(
        done.code == Some(3) && done.err.contains("the limit is 64 MiB (--task-memory)"),
        "{} {}",
        done.out,
        done.err
    );
    // If the late output never comes, the task fails.
    let done = mapped(&f, None, "bash -c 'sleep 7740000 & exit 0'", &["-D", "mapreduce.task.timeout=500"]);
    assert!(done.code == Some(3) && done.err.contains("no input, output or messages"), "{} {}", done.out, done.err);
    all_gone("sleep 7740000");
}

/// Whatever the limits of a task are, its supervisor can write its report and end all processes.
#[test]
fn limits_do_not_apply_to_the_supervisor() {
    let f = folder(None);
    let done = mapped(&f, None, "sh -c 'setsid sleep 7750000 >/dev/null 2>&1 & cat'", &["--task-scratch", "1"]);
    assert!(!done.err.contains("supervisor"), "{}", done.err);
    all_gone("sleep 7750000");
    let many = "bash -c 'for i in {1..100}; do sleep 7760000 & done >/dev/null 2>&1; sleep 3; cat'";
    let done = mapped(&f, None, many, &["--task-cpu", "1"]);
    assert_eq!((done.code, done.out.as_str()), (Some(0), "line 1\t\nline 2\t\n"), "{}", done.err);
    all_gone("sleep 7760000");
    let done = mapped(&f, None, "cat", &["--sandbox-read", "/no/such/path"]);
    assert!(done.code == Some(2) && done.err.contains("--sandbox-read /no/such/path"), "{}", done.err);
}

#[test]
fn the_sandbox_can_be_turned_off() {
    let f = folder(None);
    let mut command = f.command(program());
    command.args(["run", "streaming", "-input", "in", "-reducer", "NONE", "--sandbox=off"]);
    command.args(["-mapper", "sh -c 'cat; ls /tmp >/dev/null && grep NoNewPrivs /proc/self/status'"]);
    let done = ended(command.output().unwrap());
    assert!(done.code == Some(0) && done.out.contains("NoNewPrivs:\t0"), "{} {}", done.out, done.err);
}
