//! Measures a cluster in one process, with sled and real folders below DIR, and the bare disk for comparison.
//!
//! - `throughput DIR commits NODES WRITERS SECONDS`: commits per second. Each writer waits for its last write.
//! - `throughput DIR failover TIMES`: time from the loss of the leader of three nodes to the next acknowledged write.
//! - `throughput DIR raw FILES SECONDS`: the bare disk. Each of FILES threads writes 128 bytes in place and calls
//!   `fdatasync`.

#[path = "../tests/it/count.rs"]
mod count;
#[path = "../tests/it/real.rs"]
mod real;

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use gristmill_raft::net::{Peer, Switchboard};
use gristmill_raft::runtime::AsyncRuntime as _;
use gristmill_raft::{Node, Options, verify};
use openraft_rt_tokio::TokioRuntime;

use count::Count;
use real::World;

const CLUSTER_ID: u64 = 7;
const THREADS: usize = 2;

type BenchNode = Node<World, Count>;

struct Cluster {
    dir: PathBuf,
    net: Switchboard<TokioRuntime>,
    options: Options,
    nodes: Vec<BenchNode>,
}

impl Cluster {
    async fn new(dir: &Path, size: usize, options: Options) -> Self {
        let mut cluster = Self { dir: dir.to_owned(), net: Switchboard::default(), options, nodes: Vec::new() };
        for index in 0..size {
            let node = cluster.start(index).await;
            cluster.nodes.push(node);
        }
        let nodes = cluster.nodes.iter();
        let peers: Vec<_> = nodes.map(|n| Peer { id: n.identity().node, address: String::new() }).collect();
        cluster.nodes[0].initialize(&peers).await.expect("initialize");
        cluster
    }

    async fn start(&self, index: usize) -> BenchNode {
        let disks = verify::open(&self.dir.join(format!("node-{index}"))).expect("open");
        let connect = |me: gristmill_raft::Identity| self.net.line(me.node);
        let node = BenchNode::start(disks, connect, Count(0), &self.options).await.expect("start");
        self.net.connect(node.identity().node, node.clone());
        node
    }

    /// Waits until a node other than `lost` acknowledges a write. Returns its position.
    async fn wait_for_leader(&self, lost: Option<usize>) -> usize {
        loop {
            for (index, node) in self.nodes.iter().enumerate() {
                let is_leader = Some(index) != lost && node.watch().now().here;
                if !is_leader {
                    continue;
                }

                let proposed = node.propose("next").await;
                if proposed.is_ok() {
                    return index;
                }
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn stop(self) {
        for node in self.nodes {
            node.stop().await;
        }
    }
}

async fn commits(dir: &Path, size: usize, writers: usize, time: Duration) {
    let ms = Duration::from_millis;
    let options =
        Options { election_min: ms(500), election_max: ms(1000), heartbeat: ms(100), ..Options::new(CLUSTER_ID) };
    let cluster = Cluster::new(dir, size, options).await;
    let leader_index = cluster.wait_for_leader(None).await;
    let leader = cluster.nodes[leader_index].clone();
    let before = leader.metrics();
    let start = Instant::now();

    let mut tasks = Vec::new();
    for _ in 0..writers {
        let node = leader.clone();
        tasks.push(tokio::spawn(async move {
            let mut latencies = Vec::new();
            while start.elapsed() < time {
                let began = Instant::now();
                node.propose(vec![7; 128]).await.expect("propose");
                latencies.push(began.elapsed());
            }
            latencies
        }));
    }
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await.expect("no writer panics"));
    }

    let elapsed = start.elapsed();
    let after = leader.metrics();
    println!(
        "{size} nodes, {writers} writers: {} (batches: {}, database: {} KiB, {} rebuilds)",
        figures(&mut latencies, elapsed),
        after.writes - before.writes,
        after.log_bytes / 1024,
        after.log_rebuilds
    );
    cluster.stop().await;
}

/// Cuts the leader off in both directions, waits for the next one, then restarts the old leader and lets it catch up.
/// Repeats this `times` times.
async fn failover(dir: &Path, times: usize) {
    let options = Options::new(CLUSTER_ID);
    let min = options.election_min;
    let max = options.election_max;
    let mut cluster = Cluster::new(dir, 3, options).await;
    let mut latencies = Vec::new();
    let start = Instant::now();

    for _ in 0..times {
        let lost = cluster.wait_for_leader(None).await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        let id = cluster.nodes[lost].identity().node;
        let others = cluster.nodes.iter().map(|node| node.identity().node).filter(|other| *other != id);
        let began = Instant::now();
        cluster.net.disconnect(id);
        for other in others {
            cluster.net.cut(id, other);
        }

        let leader = cluster.wait_for_leader(Some(lost)).await;
        latencies.push(began.elapsed());
        cluster.nodes[lost].stop().await;
        cluster.net.heal();
        cluster.nodes[lost] = cluster.start(lost).await;
        let applied = cluster.nodes[leader].metrics().applied;
        while cluster.nodes[lost].metrics().applied < applied {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    println!("{times} failovers: {}", figures(&mut latencies, start.elapsed()));
    println!("lower bound: {:?} to {:?}, median {:?}", max + min, max * 2, max + (min + max) / 2);
    cluster.stop().await;
}

fn raw(dir: &Path, files: usize, time: Duration) {
    let collected = Arc::new(Mutex::new(Vec::new()));
    let start = Instant::now();
    std::thread::scope(|scope| {
        for index in 0..files {
            let collected = collected.clone();
            let path = dir.join(format!("raw-{index}"));
            scope.spawn(move || {
                let file = OpenOptions::new().write(true).create(true).truncate(false).open(path).expect("open");
                let mut latencies = Vec::new();
                let mut offset = 0;
                while start.elapsed() < time {
                    let began = Instant::now();
                    file.write_all_at(&[7; 128], offset).expect("write");
                    file.sync_data().expect("sync");
                    latencies.push(began.elapsed());
                    offset += 128;
                }
                collected.lock().expect("lock").extend(latencies);
            });
        }
    });

    let mut latencies = collected.lock().expect("lock").clone();
    println!("{files} raw writers: {}", figures(&mut latencies, start.elapsed()));
}

fn figures(latencies: &mut [Duration], elapsed: Duration) -> String {
    latencies.sort();
    // Nearest-rank method: with 100 samples, p99 is the second largest.
    let rank = |percent: usize| (latencies.len() * percent).div_ceil(100).saturating_sub(1);
    let percentile = |percent: usize| latencies.get(rank(percent)).copied().unwrap_or_default();
    format!(
        "{:.0} per second, p50 {:.2?}, p99 {:.2?}",
        latencies.len() as f64 / elapsed.as_secs_f64(),
        percentile(50),
        percentile(99)
    )
}

fn main() {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    let number = |word: &str| word.parse::<usize>().expect("counts and seconds are numbers");
    let seconds = |word| Duration::from_secs(number(word) as u64);
    let [dir, work @ ..] = &args[..] else { panic!("usage: throughput DIR commits|failover|raw ...") };
    let dir = Path::new(dir);
    fs::create_dir_all(dir).expect("DIR can be created");
    let runtime = || TokioRuntime::new(THREADS);
    match work {
        ["raw", files, time] => raw(dir, number(files), seconds(time)),
        ["commits", nodes, writers, time] => {
            runtime().block_on(commits(dir, number(nodes), number(writers), seconds(time)));
        }
        ["failover", times] => runtime().block_on(failover(dir, number(times))),
        _ => panic!("usage: throughput DIR commits NODES WRITERS SECONDS, or failover TIMES, or raw FILES SECONDS"),
    }
}
