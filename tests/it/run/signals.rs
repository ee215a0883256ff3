//! Signals while a job runs. SIGINT, SIGTERM and SIGHUP leave no files, and SIGKILL leaves a hidden folder.

use std::time::Duration;

use rustix::process::Signal;

use crate::program::{Folder, Running, until};

/// A job that waits for its standard input, and has created its hidden folder.
fn waiting(f: &Folder) -> Running {
    let running = f.start("run wordcount - -o out --threads 2");
    until("the hidden folder", || !f.hidden().is_empty());
    running
}

#[test]
fn the_first_signal_stops_the_job_and_cleans_up() {
    for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143), (Signal::HUP, 129)] {
        // Under nohup the program ignores this signal, as it should.
        if signal == Signal::HUP && hang_up_is_ignored() {
            continue;
        }
        let f = Folder::new();
        let mut running = waiting(&f);
        running.feed("some words\n");
        running.signal(signal);
        // Standard input stays open: the end of the job must not depend on its writer.
        let ended = running.wait_unfed();
        assert_eq!((ended.code, ended.err.as_str()), (Some(code), "gristmill: interrupted; nothing was written\n"));
        assert_eq!(f.names("."), [""; 0]);
    }
}

#[test]
fn a_signal_ends_a_job_that_waits_for_a_named_pipe() {
    let f = Folder::new();
    let path = f.path().join("pipe");
    rustix::fs::mknodat(rustix::fs::CWD, &path, rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
    let running = f.start("run wordcount pipe -o out");
    until("the hidden folder", || !f.hidden().is_empty());
    running.signal(Signal::TERM);
    assert_eq!(running.wait_unfed().code, Some(143));
    assert_eq!(f.names("."), ["pipe"]);
}

#[test]
fn a_second_signal_ends_the_job_at_once() {
    let f = Folder::new();
    f.file("in.txt", "line\n");
    // With only one signal, the job would run for ten more minutes.
    let running = Running::start(f.faulty("run faulty --slow 600000 in.txt -o out"));
    until("the hidden folder", || !f.hidden().is_empty());
    running.signal(Signal::INT);
    // Two pending signals of the same kind are merged into one.
    until("the first signal to be handled", || is_handled(&running, Signal::INT));
    running.signal(Signal::INT);
    assert_eq!(running.wait_unfed().code, Some(130));
    assert!(!f.path().join("out").exists());
}

#[test]
fn the_next_job_removes_the_hidden_folder_of_a_killed_job() {
    let f = Folder::new();
    f.file("in.txt", "the end\n");
    let mut running = waiting(&f);
    running.feed("some words\n".repeat(100_000));
    running.signal(Signal::KILL);
    assert_eq!(running.wait_unfed().code, Some(-9));
    assert!(!f.path().join("out").exists());
    assert_eq!(f.hidden().len(), 1);
    let ended = f.run("cat out");
    assert_eq!(ended.code, Some(1), "{ended:?}");
    f.out("run wordcount in.txt -o out");
    assert_eq!(f.names("."), ["in.txt", "out"]);
    assert_eq!(f.out("cat out"), "end\t1\nthe\t1\n");
}

#[test]
fn a_job_keeps_the_hidden_folder_of_another_running_job() {
    let f = Folder::new();
    f.file("in.txt", "the end\n");
    let running = waiting(&f);
    f.out("run wordcount in.txt -o out");
    assert_eq!(f.hidden().len(), 1);
    let late = running.wait();
    assert_eq!(late.code, Some(5), "{late:?}");
    assert_eq!(f.names("."), ["in.txt", "out"]);
}

#[test]
fn hangups_are_ignored_under_nohup() {
    let f = Folder::new();
    let mut command = f.command("sh");
    command.args(["-c", "trap '' HUP; exec \"$0\" run wordcount - -o out", env!("CARGO_BIN_EXE_gristmill")]);
    let mut running = Running::start(command);
    until("the hidden folder", || !f.hidden().is_empty());
    running.signal(Signal::HUP);
    std::thread::sleep(Duration::from_millis(200));
    running.feed("fed");
    assert_eq!(running.wait().code, Some(0));
    assert_eq!(f.out("cat out"), "fed\t1\n");
}

#[test]
fn a_signal_ends_a_job_that_waits_for_a_compressed_pipe() {
    for name in ["pipe.gz", "pipe.zst", "pipe.bz2", "pipe.lz4"] {
        let f = Folder::new();
        let path = f.path().join(name);
        rustix::fs::mknodat(rustix::fs::CWD, &path, rustix::fs::FileType::Fifo, 0o600.into(), 0).unwrap();
        let running = f.start(&format!("run wordcount {name} -o out"));
        until("the hidden folder", || !f.hidden().is_empty());
        running.signal(Signal::TERM);
        let ended = running.wait_unfed();
        assert_eq!((ended.code, ended.err.as_str()), (Some(143), "gristmill: interrupted; nothing was written\n"));
    }
}

#[test]
fn a_signal_ends_a_job_whose_output_nobody_reads() {
    let f = Folder::new();
    f.file("in.txt", (0..400_000).map(|n| format!("word{n}\n")).collect::<String>());
    for app in ["sort", "wordcount"] {
        let running = f.start(&format!("run {app} in.txt"));
        let pipe = running.child.stdout.as_ref().unwrap();
        // The pipe is nearly full, so the program waits to write more.
        until("the pipe to be full", || rustix::io::ioctl_fionread(pipe).unwrap() > 60_000);
        running.signal(Signal::INT);
        let mut running = running;
        let kept = running.child.stdout.take();
        let ended = running.wait_unfed();
        drop(kept);
        assert_eq!(ended.code, Some(130), "{ended:?}");
        assert_eq!(ended.err, "gristmill: interrupted; the result on standard output is incomplete\n");
    }
}

/// Whether the tests, and so the programs that they start, ignore SIGHUP.
fn hang_up_is_ignored() -> bool {
    has(&std::fs::read_to_string("/proc/self/status").unwrap_or_default(), "SigIgn:", Signal::HUP)
}

/// Whether a signal was handled: no thread has it pending, and none blocks it, as a running handler does.
fn is_handled(running: &Running, signal: Signal) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{}/task", running.child.id())).unwrap().flatten();
    let mut texts = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok());
    texts.all(|text| !["SigPnd:", "ShdPnd:", "SigBlk:"].iter().any(|mask| has(&text, mask, signal)))
}

/// Whether a signal is in this mask of a thread's status.
fn has(status: &str, mask: &str, signal: Signal) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix(mask)).unwrap_or("0");
    u64::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
}

#[cfg(feature = "scripts")]
#[test]
fn the_next_run_removes_the_temporary_folders_of_a_killed_one() {
    let f = Folder::new();
    f.file("tmp/other", "");
    f.file("in", "a\n");
    let job = "run python job.py in --temp-dir tmp";
    f.file("job.py", "import time\ndef map(key, value):\n    time.sleep(600)\n    yield key, value\nsteps = [step(map=map), step(map=map)]\n");
    let running = f.start(job);
    until("a temporary folder", || f.names("tmp").len() > 1);
    f.out("run wordcount in --temp-dir tmp");
    assert!(f.names("tmp").len() > 1, "the folders of a running job stay");
    running.signal(Signal::KILL);
    running.wait();
    until("the folders to be removed", || {
        f.out("run wordcount in --temp-dir tmp");
        f.names("tmp") == ["other"]
    });
}
