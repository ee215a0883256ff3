//! Transfers a snapshot of several chunks to a new node, which stalls in the middle. The leader must not wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, future, stream};
use gristmill_raft::net::{BoxStream, Error, MAX_MESSAGE_BYTES, Service};
use gristmill_raft::runtime::BoxFuture;

use crate::support::{Cluster, Ledger, TestNode, run};

/// A node that reads a snapshot's head and first chunk, and then stalls until the test resumes it.
struct Stalling {
    node: TestNode,
    gate: Arc<Gate>,
}

#[derive(Default)]
struct Gate {
    has_stalled: AtomicBool,
    is_resumed: AtomicBool,
}

async fn until_set(flag: &AtomicBool) {
    while !flag.load(SeqCst) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

impl Service for Stalling {
    fn handle(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        Service::handle(&self.node, request)
    }

    fn receive(&self, mut chunks: BoxStream<'static, Bytes>) -> BoxFuture<'static, Result<Bytes, Error>> {
        let (node, gate) = (self.node.clone(), self.gate.clone());
        Box::pin(async move {
            let mut received: Vec<Bytes> = Vec::new();
            while let Some(chunk) = chunks.next().await {
                assert!(chunk.len() <= MAX_MESSAGE_BYTES, "a real network rejects a chunk of {} bytes", chunk.len());
                received.push(chunk);
                if received.len() == 2 {
                    gate.has_stalled.store(true, SeqCst);
                    until_set(&gate.is_resumed).await;
                }
            }
            let answer = Service::receive(&node, Box::pin(stream::iter(received)));
            answer.await
        })
    }
}

#[test]
fn writes_continue_while_the_transfer_of_a_large_snapshot_stalls() {
    run(async {
        // The log has no entries of the initial state, so a new node needs the snapshot.
        let large = |n: u64| [n.to_be_bytes().to_vec(), vec![1; MAX_MESSAGE_BYTES]].concat();
        let mut cluster = Cluster::begun(&Ledger { commands: (0..2).map(large).collect() }, 1 << 32, 1 << 40).await;
        cluster.put(2).await;
        let new = cluster.add().await;
        let (peer, gate) = (cluster.peer(new), Arc::new(Gate::default()));
        cluster.intercept(new, Stalling { node: cluster.node(new).clone(), gate: gate.clone() });
        let joins = cluster.led(async |node| node.add_member(&peer).await);
        let writes = async {
            until_set(&gate.has_stalled).await;
            let term = cluster.node(0).leadership().term;
            for n in 3..20_u64 {
                cluster.node(0).propose(n.to_be_bytes().to_vec()).await.unwrap();
            }
            assert_eq!(cluster.node(0).leadership().term, term, "the leader changed during the transfer");
            gate.is_resumed.store(true, SeqCst);
        };
        future::join(joins, writes).await;
        cluster.settle(20).await;
        cluster.shows(new, |metrics| metrics.snapshot.is_some()).await;
    });
}
