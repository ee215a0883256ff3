//! Runs the program in a folder of its own, and returns its exit code and output. Most tests use this module; `process`
//! is for programs that run in the background.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::tools;

/// A small text as input.
pub(crate) const TEXT: &str = "the cat and the dog\nthe end\n";
/// The output of `wordcount` for [`TEXT`].
pub(crate) const COUNTS: &str = "and\t1\ncat\t1\ndog\t1\nend\t1\nthe\t3\n";

/// A file in the test's folder that holds the clock offset of its processes, in milliseconds (positive is ahead).
pub(crate) const CLOCK: &str = "clock";

/// Timeouts of nodes in most tests, in milliseconds (`server/src/failpoint.rs`). The lease is long, so that no worker
/// is lost when the machine stalls.
pub(crate) const PATIENT: &str = "election=300,lease=60000";
/// Timeouts of nodes in tests that lose workers.
pub(crate) const BRIEF: &str = "election=300,lease=3000";

/// Longest wait for anything that must happen. On a loaded machine, processes may stall for seconds.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// The program that is tested: the one built with the tests, or for measurements the one in `GRISTMILL_PROGRAM`.
pub(crate) fn program() -> PathBuf {
    std::env::var_os("GRISTMILL_PROGRAM").map_or_else(|| env!("CARGO_BIN_EXE_gristmill").into(), PathBuf::from)
}

/// Whether measuring tests run at full length (`GRISTMILL_LONG=1`).
#[cfg(feature = "cluster")]
pub(crate) fn long() -> bool {
    std::env::var_os("GRISTMILL_LONG").is_some_and(|wanted| wanted == "1")
}

/// Dummy credentials and a closed local port, for programs whose test has no bucket. Without credentials a store would
/// ask the cloud's metadata address.
pub(crate) const NO_BUCKETS: [(&str, &str); 7] = [
    ("AWS_ENDPOINT_URL", "http://127.0.0.1:9"),
    ("AWS_ALLOW_HTTP", "true"),
    ("AWS_ACCESS_KEY_ID", "nobody"),
    ("AWS_SECRET_ACCESS_KEY", "nothing"),
    ("AZURE_STORAGE_CONNECTION_STRING", "AccountName=nobody;AccountKey=bm8=;BlobEndpoint=http://127.0.0.1:9/nobody"),
    ("AZURE_ALLOW_HTTP", "true"),
    ("STORAGE_EMULATOR_HOST", "127.0.0.1:9"),
];

/// A folder in which programs run. It is deleted after the test.
pub(crate) struct Folder {
    place: tempfile::TempDir,
    /// Timeouts of nodes that run there, as in [`PATIENT`].
    pub(crate) times: &'static str,
}

/// The exit code and the output of a program.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Folder {
    pub(crate) fn new() -> Self {
        Self::timed(PATIENT)
    }

    /// A folder whose nodes have these timeouts.
    pub(crate) fn timed(times: &'static str) -> Self {
        Self { place: tempfile::tempdir().unwrap(), times }
    }

    pub(crate) fn path(&self) -> &Path {
        self.place.path()
    }

    /// Writes a file, and creates the folders above it.
    pub(crate) fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        path
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path().join(name)).unwrap()
    }

    /// The sorted names of all files and folders in a folder, including hidden ones.
    pub(crate) fn names(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path().join(folder)).unwrap();
        let mut all: Vec<_> = entries.map(|e| e.unwrap().file_name().to_string_lossy().into_owned()).collect();
        all.sort();
        all
    }

    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.path()).stdin(Stdio::null()).env("NO_COLOR", "1").env_remove("RUST_BACKTRACE");
        command.env_remove("RUST_LOG");
        command.envs(NO_BUCKETS).env("XDG_CACHE_HOME", tools::folder().join("cache"));
        // The user who runs the tests may be logged in to a cluster.
        command.env("GRISTMILL_CREDENTIALS", self.path().join("credentials.json")).env_remove("GRISTMILL_TOKEN");
        command.env("GRISTMILL_CLOCK", self.path().join(CLOCK)).env("GRISTMILL_TIMES", self.times);
        command
    }

    /// Runs `gristmill` with arguments that are separated by spaces.
    pub(crate) fn run(&self, args: &str) -> Ended {
        ended(self.gristmill(args).output().unwrap())
    }

    pub(crate) fn gristmill(&self, args: &str) -> Command {
        let mut command = self.command(program());
        // Do not wait for a cluster: tests wait for their nodes themselves, and some call dead nodes on purpose.
        command.env("GRISTMILL_WAIT", "0");
        command.args(args.split_whitespace());
        command
    }

    /// The program whose app fails on purpose.
    pub(crate) fn faulty(&self, args: &str) -> Command {
        let beside = Path::new(env!("CARGO_BIN_EXE_gristmill")).with_file_name("examples/faulty");
        assert!(beside.exists(), "examples/faulty is missing; build it with: cargo build --example faulty");
        let mut command = self.command(beside);
        command.args(args.split_whitespace());
        command
    }

    /// Runs `gristmill`, which must succeed, and returns what it printed.
    pub(crate) fn out(&self, args: &str) -> String {
        let ended = self.run(args);
        assert_eq!(ended.code, Some(0), "{args}: {ended:?}");
        ended.out
    }

    /// Runs `gristmill` with standard input.
    pub(crate) fn fed(&self, args: &str, input: impl AsRef<[u8]>) -> Ended {
        let mut running = Running::start(self.gristmill(args));
        running.feed(input);
        running.wait()
    }

    /// Starts `gristmill` with a standard input that stays open.
    pub(crate) fn start(&self, args: &str) -> Running {
        Running::start(self.gristmill(args))
    }

    /// The names of the hidden folders in which the output `out` is being written.
    pub(crate) fn hidden(&self) -> Vec<String> {
        let is_hidden_folder = |name: &String| name.starts_with(".out.gristmill-") && self.path().join(name).is_dir();
        self.names(".").into_iter().filter(is_hidden_folder).collect()
    }
}

/// A program that runs, with its standard input open.
pub(crate) struct Running {
    pub(crate) child: Child,
    stdin: Option<ChildStdin>,
}

impl Running {
    pub(crate) fn start(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let stdin = child.stdin.take();
        Self { child, stdin }
    }

    /// Takes over a program that was started in another way.
    pub(crate) fn adopt(child: Child) -> Self {
        Self { child, stdin: None }
    }

    pub(crate) fn feed(&mut self, input: impl AsRef<[u8]>) {
        // The program may have failed and closed its standard input.
        let _ = self.stdin.as_mut().unwrap().write_all(input.as_ref());
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Closes the program's standard input, and waits until it ends.
    pub(crate) fn wait(mut self) -> Ended {
        self.stdin = None;
        self.wait_unfed()
    }

    /// Waits until the program ends, while its standard input stays open.
    pub(crate) fn wait_unfed(self) -> Ended {
        self.wait_within(PATIENCE).expect("timed out waiting for the program to end")
    }

    /// Waits until the program ends. After this time, kills it and returns `None`.
    pub(crate) fn wait_within(mut self, within: Duration) -> Option<Ended> {
        let (out, err) = (self.child.stdout.take(), self.child.stderr.take());
        let (out, err) = (std::thread::spawn(|| read(out)), std::thread::spawn(|| read(err)));
        let begun = Instant::now();
        let status = loop {
            match self.child.try_wait().unwrap() {
                Some(status) => break status,
                None if begun.elapsed() >= within => return None,
                None => std::thread::sleep(Duration::from_millis(2)),
            }
        };
        let code = status.code().or_else(|| status.signal().map(|n| -n));
        Some(Ended { code, out: out.join().unwrap(), err: err.join().unwrap() })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn read(pipe: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        // Once the other side of a terminal is closed, reading fails. That is the end of the output.
        let _ = pipe.read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Waits until a condition is true, for at most [`PATIENCE`]. `what` completes "timed out waiting for".
pub(crate) fn until(what: &str, happened: impl FnMut() -> bool) {
    until_every(Duration::from_millis(2), what, happened);
}

/// Like [`until`], with at least `pause` between checks. After a slow check, such as one that starts a program, it
/// sleeps twice as long as the check took (up to 200 ms), so that a waiting test does not keep a core busy.
pub(crate) fn until_every(pause: Duration, what: &str, mut happened: impl FnMut() -> bool) {
    let begun = Instant::now();
    let mut checked = begun;
    while !happened() {
        assert!(begun.elapsed() < PATIENCE, "timed out waiting for {what}");
        std::thread::sleep((2 * checked.elapsed()).min(Duration::from_millis(200)).max(pause));
        checked = Instant::now();
    }
}

/// Passwords that tests use, and the beginnings of tokens, keys and password hashes.
const SECRETS: [&str; 8] = [
    "the first password",
    "the second password",
    "the third password",
    "$argon2",
    "gmr_",
    "gmt_",
    "eyJ0eXAiOiJKV1Qi",
    "PRIVATE KEY",
];

/// Checks that logs of nodes and the standard error of commands contain no secret. Every test does this.
pub(crate) fn tells_no_secret(said: &str) {
    for secret in SECRETS {
        assert!(!said.contains(secret), "the output contains the secret '{secret}': {said}");
    }
}

pub(crate) fn ended(output: Output) -> Ended {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    tells_no_secret(&text(&output.stderr));
    Ended { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
}

/// The two sides of a terminal: the user's and the program's.
pub(crate) fn terminal() -> (File, File) {
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    let person = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&person).unwrap();
    unlockpt(&person).unwrap();
    let name = ptsname(&person, Vec::new()).unwrap();
    let program = File::options().read(true).write(true).open(name.to_str().unwrap()).unwrap();
    (File::from(person), program)
}

/// All output on the terminal until the program ends.
pub(crate) fn seen(person: File) -> String {
    read(Some(person))
}

/// A folder with [`TEXT`] in `in.txt`.
pub(crate) fn folder() -> Folder {
    let folder = Folder::new();
    folder.file("in.txt", TEXT);
    folder
}

/// Many different words, so that no part and no run is empty.
pub(crate) fn many_words() -> String {
    (0..60_000).map(|n| format!("word{} x{}\n", n % 30_011, n % 7)).collect()
}

pub(crate) fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}
