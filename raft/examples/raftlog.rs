//! Runs a single node in a process of its own, for tests that kill it or check its folder.
//!
//! `raftlog write DIR` proposes numbers and prints those that are acknowledged. `raftlog fill DIR COUNT` proposes a
//! fixed number and stops. `raftlog verify DIR` and `raftlog inspect DIR` work as in the production binary.

#[path = "../tests/it/real.rs"]
mod real;

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use gristmill_raft::net::{Peer, Switchboard};
use gristmill_raft::runtime::AsyncRuntime as _;
use gristmill_raft::{Node, Options, StateMachine, verify};
use openraft_rt_tokio::TokioRuntime;

use real::World;

const CLUSTER_ID: u64 = 7;
const THREADS: usize = 2;

/// All numbers proposed so far.
#[derive(Default)]
struct Numbers(BTreeSet<u64>);

impl StateMachine for Numbers {
    type View = std::vec::IntoIter<Vec<u8>>;

    fn apply(&mut self, _: u64, command: &[u8]) -> std::io::Result<Vec<u8>> {
        if let Some(bytes) = command.first_chunk() {
            self.0.insert(u64::from_be_bytes(*bytes));
        }
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Self::View {
        let chunks: Vec<_> = self.0.iter().map(|n| n.to_be_bytes().to_vec()).collect();
        chunks.into_iter()
    }

    fn restore(&mut self, snapshot: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        let (numbers, _) = bytes.as_chunks();
        self.0 = numbers.iter().map(|bytes| u64::from_be_bytes(*bytes)).collect();
        Ok(())
    }
}

fn say(line: &str) {
    let mut out = io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).expect("the parent process reads the output");
}

/// The command that adds `n`. Some entries are large enough to need several chunks.
fn command(n: u64) -> Vec<u8> {
    let mut command = n.to_be_bytes().to_vec();
    if n.is_multiple_of(64) {
        command.resize(30_000, 0);
    }
    command
}

/// Starts the node in a folder and waits until it leads.
async fn start(folder: &Path) -> Node<World, Numbers> {
    let disks = verify::open(folder).expect("open");
    let options =
        Options { snapshot_bytes: 100_000, kept_entries: 50, rebuild_above_bytes: 1 << 20, ..Options::new(CLUSTER_ID) };
    let net = Switchboard::default();
    let started = Node::<World, _>::start(disks, |me| net.line(me.node), Numbers::default(), &options).await;
    let node = match started {
        Ok(node) => node,
        Err(error) => {
            let cause = std::error::Error::source(&error).map(ToString::to_string);
            panic!("{error}: {cause:?}")
        }
    };

    let me = Peer { id: node.identity().node, address: "here".to_string() };
    // Fails if the folder is not new.
    let _ = node.initialize(&[me]).await;
    let mut watch = node.watch();
    loop {
        let leadership = watch.changed().await.expect("the node runs");
        if leadership.here {
            break;
        }
    }

    say(&format!("term {}", watch.now().term));
    node
}

/// Proposes numbers from several tasks until the process is killed.
async fn write(folder: &Path) {
    let node = start(folder).await;
    let stored = node.read(|numbers| numbers.0.clone()).await.expect("read");
    let words: Vec<_> = stored.iter().map(ToString::to_string).collect();
    say(&format!("have {}", words.join(" ")));
    let first = stored.last().map_or(0, |last| last + 1);

    let mut tasks = Vec::new();
    for task in 0..8_u64 {
        let node = node.clone();
        tasks.push(tokio::spawn(async move {
            for n in (first + task..).step_by(8) {
                node.propose(command(n)).await.expect("propose");
                say(&format!("ack {n}"));
            }
        }));
    }
    for task in tasks {
        task.await.expect("no writer panics");
    }
}

/// Proposes `count` numbers, takes a snapshot, proposes 100 more and stops the node.
async fn fill(folder: &Path, count: u64) {
    let node = start(folder).await;
    for n in 0..count {
        node.propose(command(n)).await.expect("propose");
    }

    node.snapshot(Duration::from_secs(20)).await.expect("snapshot");
    for n in count..count + 100 {
        node.propose(n.to_be_bytes().to_vec()).await.expect("propose");
    }
    node.stop().await;
}

fn main() -> ExitCode {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["verify", folder] => return verify::child(Path::new(folder)),
        ["inspect", folder] => match verify::inspect(Path::new(folder), &std::env::temp_dir()) {
            Ok(report) => println!("{report}"),
            Err(error) => {
                eprintln!("{error}: {:?}", std::error::Error::source(&error).map(ToString::to_string));
                return ExitCode::FAILURE;
            }
        },
        ["write", folder] => TokioRuntime::new(THREADS).block_on(write(Path::new(folder))),
        ["fill", folder, count] => {
            let count = count.parse().expect("COUNT is a number");
            TokioRuntime::new(THREADS).block_on(fill(Path::new(folder), count));
        }
        _ => {
            eprintln!("usage: raftlog write|verify|inspect DIR, or raftlog fill DIR COUNT");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
