//! A reader's terminal: one bash that runs the commands of a page, with a home folder of its own.
//!
//! Commands run as printed, except for addresses and paths: ports become free ports, the hosts 10.0.0.N become loopback
//! addresses, and `/mnt` becomes a temporary folder. Like a reader, the shell waits until the nodes that it has started
//! are ready, and retries a command that failed because of an election.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use regex::{Captures, Regex};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::cluster::nodes::{REGISTERED, free_port, is_transient};
use crate::program::{Ended, Folder, NO_BUCKETS, PATIENCE, program};

/// Where masters listen and commands connect, unless they name another address.
const DEFAULT: &str = "127.0.0.1:7070";
/// Pause between two checks of a condition.
const PAUSE: Duration = Duration::from_millis(10);
/// Pause before a command is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Lines of each node's log that are shown after a failure.
const SHOWN: usize = 20;

/// A command that starts a node in the background, with the node's role.
static NODE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(?s)^gristmill (serve|master|worker) .* &( |$)").unwrap());
static ADDRESS: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"(localhost|127\.0\.\d+\.\d+):(\d+)").unwrap());

/// A node that a command has started.
struct Node {
    pid: String,
    log: PathBuf,
    /// The text that the node logs once it is ready.
    awaited: &'static str,
}

pub(crate) struct Shell {
    bash: Child,
    folder: Folder,
    /// The ports that replace those of the page.
    ports: BTreeMap<String, u16>,
    nodes: Vec<Node>,
    /// Number of `nodes` that are known to be ready.
    ready: usize,
    /// How many commands have run.
    commands: usize,
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Like `program::until`, but returns its failure, so that the page and line are reported.
fn wait(what: &str, mut happened: impl FnMut() -> bool) -> Result<(), String> {
    let begun = Instant::now();
    while !happened() {
        if begun.elapsed() > PATIENCE {
            return Err(format!("timed out waiting for {what}"));
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

impl Shell {
    /// Starts a shell in a folder with a copy of `examples`. Its nodes have these timeouts.
    pub(crate) fn start(times: &'static str) -> Self {
        let folder = Folder::new();
        let [bin, clone, home, temporary] = ["bin", "clone", "home", "tmp"].map(|name| folder.path().join(name));
        for path in [&bin, &clone, &home, &temporary] {
            fs::create_dir(path).unwrap();
        }
        symlink(fs::canonicalize(program()).unwrap(), bin.join("gristmill")).unwrap();
        let copied = Command::new("cp").arg("-R").arg(super::root().join("examples")).arg(&clone).status();
        assert!(copied.unwrap().success());
        let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
        let mut bash = Command::new("bash");
        let is_kept = |name: &str| name == "LD_LIBRARY_PATH" || name.starts_with("PIP_");
        bash.env_clear()
            .envs(NO_BUCKETS)
            .envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_kept)));
        bash.env("PATH", path).env("HOME", home).env("TMPDIR", temporary).env("USER", "reader");
        bash.env("XDG_CACHE_HOME", crate::tools::folder().join("cache"));
        bash.env("GRISTMILL_TIMES", times).env("GRISTMILL_WAIT", "60").current_dir(clone).process_group(0);
        let bash = bash.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        let mut shell = Self { bash, folder, ports: BTreeMap::new(), nodes: Vec::new(), ready: 0, commands: 0 };
        // If the test is killed, the shell's input ends, and the trap kills the nodes.
        shell.send("set -o pipefail; trap 'kill -9 0' EXIT");
        // The default port is replaced too, so add a context that points commands to the new address.
        let default = shell.relocated(DEFAULT);
        shell.send(&format!("gristmill context add default {default}"));
        shell
    }

    fn send(&mut self, line: &str) {
        // Ignore write errors: a dead shell is detected later, when no exit code arrives.
        let _ = writeln!(self.bash.stdin.as_mut().unwrap(), "{line}");
    }

    /// The path of a file in the shell's current folder.
    fn here(&self, name: &str) -> PathBuf {
        fs::read_link(format!("/proc/{}/cwd", self.bash.id())).unwrap().join(name)
    }

    pub(super) fn save(&self, name: &str, text: &str) {
        fs::write(self.here(name), text).unwrap();
    }

    /// Rewrites a command to use this test's ports, hosts and shared folder.
    fn relocated(&mut self, command: &str) -> String {
        let mount = format!(" {}/", self.folder.path().join("mnt").display());
        let command = command.replace("10.0.0.", "127.0.1.").replace(" /mnt/", &mount);
        let moved = |address: &Captures<'_>| {
            format!("{}:{}", &address[1], self.ports.entry(address[2].to_string()).or_insert_with(free_port))
        };
        ADDRESS.replace_all(&command, moved).into_owned()
    }

    /// Runs a command of the page.
    pub(crate) fn run(&mut self, command: &str) -> Result<Ended, String> {
        if let Some(node) = NODE.captures(command) {
            return self.start_node(command, &node[1]);
        }
        self.wait_for_nodes()?;
        let begun = Instant::now();
        loop {
            let (ended, _) = self.execute(command)?;
            if ended.code != Some(1) || !is_transient(&ended.err) || begun.elapsed() > PATIENCE {
                return Ok(ended);
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// The file with the last command's text (`sh`), output (`out`, `err`) or exit code (`code`).
    fn file(&self, ending: &str) -> PathBuf {
        self.folder.path().join(format!("{}.{ending}", self.commands))
    }

    /// Runs a command once. Also returns the id of the last process that was started in the background.
    fn execute(&mut self, command: &str) -> Result<(Ended, String), String> {
        self.commands += 1;
        let [script, out, err, code] = ["sh", "out", "err", "code"].map(|ending| self.file(ending));
        fs::write(&script, self.relocated(command)).unwrap();
        self.send(&format!(". {script:?} </dev/null >{out:?} 2>{err:?}; echo $? $! >{code:?}"));
        wait("the command to end", || read(&code).ends_with('\n')).map_err(|why| format!("{why}\n{}", read(&err)))?;
        let answer = read(&code);
        let (code, pid) = answer.trim().split_once(' ').unwrap_or((answer.trim(), ""));
        Ok((Ended { code: code.parse().ok(), out: read(&out), err: read(&err) }, pid.into()))
    }

    /// Starts a node, but does not wait for it: it may wait for nodes that the next commands start.
    fn start_node(&mut self, command: &str, role: &str) -> Result<Ended, String> {
        let log = command.split_whitespace().skip_while(|word| *word != "2>").nth(1).map(|name| self.here(name));
        // Remove the log of an earlier start, which already says "ready".
        let _ = log.as_ref().map(fs::remove_file);
        let (ended, pid) = match role != "worker" && !command.contains("--listen") {
            true => self.execute(&command.replacen(role, &format!("{role} --listen {DEFAULT}"), 1))?,
            false => self.execute(command)?,
        };
        let log = log.unwrap_or_else(|| self.file("err"));
        let awaited = if role == "master" { " is ready\n" } else { REGISTERED };
        self.nodes.push(Node { pid, log, awaited });
        Ok(ended)
    }

    fn wait_for_nodes(&mut self) -> Result<(), String> {
        let first = std::mem::replace(&mut self.ready, self.nodes.len());
        let nodes = &self.nodes[first..];
        let has_ended = || nodes.iter().any(|node| !Path::new("/proc").join(&node.pid).exists());
        let is_ready = |node: &Node| read(&node.log).contains(node.awaited);
        wait("the nodes to be ready", || has_ended() || nodes.iter().all(is_ready))?;
        if has_ended() { Err("a node has ended before this command".into()) } else { Ok(()) }
    }

    /// The last lines of all nodes' logs.
    pub(super) fn logs(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            let log = read(&node.log);
            let last: Vec<&str> = log.lines().skip(log.lines().count().saturating_sub(SHOWN)).collect();
            text += &format!("--- {}:\n{}\n", node.log.display(), last.join("\n"));
        }
        text
    }
}

impl Drop for Shell {
    /// Kills the shell and all that it started: without job control, they stay in its process group.
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.bash), Signal::KILL);
        let _ = self.bash.wait();
    }
}
