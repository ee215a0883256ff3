//! Clusters in one process, connected by a switchboard: leaders are lost, nodes restart, wiped nodes rejoin under new
//! ids, and snapshots are installed.

use std::time::Duration;

use crate::support::{Cluster, Ledger, UNKNOWN, options, run};
use gristmill_raft::Error;
use gristmill_raft::model::Faults;
use gristmill_raft::net::Peer;
use gristmill_raft::node::{Metrics, Options, Role};

/// Timeout of one attempt, for requests that are retried.
const BRIEF: Duration = Duration::from_secs(5);
/// Timeout of requests that are not retried.
const SOON: Duration = Duration::from_secs(60);

#[test]
fn three_nodes_agree_and_survive_the_loss_of_their_leader() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        for n in 0..50 {
            cluster.put(n).await;
        }
        let old = cluster.leader().await;
        cluster.crash(old).await;
        for n in 50..80 {
            cluster.put(n).await;
        }
        assert_ne!(cluster.leader().await, old);
        cluster.restart(old).await;
        cluster.put(80).await;
        cluster.settle(81).await;
    });
}

#[test]
fn an_unknown_command_ends_the_node_and_is_not_skipped() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        cluster.put(0).await;
        let outcome = cluster.node(0).propose(UNKNOWN).await;
        assert!(matches!(outcome, Err(Error::Unknown(_) | Error::Ended(_))), "{outcome:?}");
        let why = cluster.ended(0).await;
        assert!(why.contains("does not know the command; start a newer one"), "{why}");
        assert_eq!(cluster.node(0).read_stale(|state| state.commands.len()), 1);
        // The command is in the log, so the same build cannot continue after a restart, whatever follows it.
        cluster.crash(0).await;
        cluster.restart(0).await;
        let outcome = tokio::time::timeout(SOON, cluster.node(0).propose(b"a later one".to_vec())).await;
        assert!(matches!(outcome, Ok(Err(_))), "{outcome:?}");
    });
}

#[test]
fn nothing_is_lost_when_all_nodes_crash_at_once() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        for n in 0..30 {
            cluster.put(n).await;
        }
        for at in 0..3 {
            cluster.crash(at).await;
        }
        for at in 0..3 {
            cluster.restart(at).await;
        }
        cluster.settle(30).await;
        let known = cluster.led(async |node| {
            node.recovered(SOON).await?;
            node.read(|state| state.commands.len()).await
        });
        assert_eq!(known.await, 30);
    });
}

#[test]
fn a_restarted_leader_knows_no_leader_until_the_next_election() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.put(0).await;
        let (leader, term) = loop {
            let leader = cluster.leader().await;
            for at in (0..3).filter(|at| *at != leader) {
                cluster.crash(at).await;
            }
            let now = cluster.node(leader).leadership();
            if now.here {
                break (leader, now.term);
            }
            for at in (0..3).filter(|at| *at != leader) {
                cluster.restart(at).await;
            }
        };
        cluster.crash(leader).await;
        cluster.restart(leader).await;
        let mut watch = cluster.node(leader).watch();
        assert_eq!(watch.changed().await.unwrap().leader, None, "the restarted node does not lead");
        for at in (0..3).filter(|at| *at != leader) {
            cluster.restart(at).await;
        }
        let now = loop {
            let now = watch.changed().await.unwrap();
            if now.leader.is_some() {
                break now;
            }
        };
        assert!(now.term > term, "{now:?} after term {term}");
    });
}

#[test]
fn a_wiped_node_rejoins_under_a_new_id() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        for n in 0..20 {
            cluster.put(n).await;
        }
        let leader = cluster.leader().await;
        let lost = (leader + 1) % 3;
        let old = cluster.node(lost).identity().node;
        cluster.crash(lost).await;
        cluster.wipe(lost);
        cluster.restart(lost).await;
        let new = cluster.peer(lost);
        assert_ne!(new.id, old);
        cluster.led(async |node| node.add_member(&new).await).await;
        cluster.led(async |node| node.remove_member(old).await).await;
        cluster.put(20).await;
        cluster.settle(21).await;
        let is = |id| move |peer: &Peer| peer.id == id;
        let changed = |metrics: &Metrics| metrics.voters.iter().any(is(new.id)) && !metrics.voters.iter().any(is(old));
        cluster.shows(leader, |metrics| metrics.voters.len() == 3 && changed(metrics)).await;
    });
}

#[test]
fn a_fourth_node_gets_a_snapshot_and_the_entries_after_it() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        for n in 0..100 {
            cluster.put(n).await;
        }
        cluster.settle(100).await;
        // Wait until all three nodes have purged entries, because any of them may lead later.
        for at in 0..3 {
            cluster.node(at).snapshot(SOON).await.unwrap();
            cluster.purged(at).await;
        }
        for n in 100..110 {
            cluster.put(n).await;
        }
        let fourth = cluster.add().await;
        let peer = cluster.peer(fourth);
        cluster.led(async |node| node.add_member(&peer).await).await;
        cluster.put(110).await;
        cluster.settle(111).await;
        // The fourth node joined by installing a snapshot.
        cluster.shows(fourth, |metrics| metrics.snapshot.is_some()).await;
        // A restart continues from the snapshot.
        cluster.crash(fourth).await;
        cluster.restart(fourth).await;
        cluster.settle(111).await;
    });
}

#[test]
fn leadership_is_handed_over_and_watched() {
    run(async {
        let cluster = Cluster::of(3).await;
        let (next, mut watch) = 'handed: loop {
            let leader = cluster.leader().await;
            let next = (leader + 1) % 3;
            let to = cluster.node(next).identity().node;
            let mut watch = cluster.node(next).watch();
            // On a busy machine, another election may interrupt the transfer. In this case, retry it.
            if cluster.node(leader).transfer_leadership(to, BRIEF).await.is_err() {
                continue;
            }
            while let Ok(seen) = tokio::time::timeout(BRIEF, watch.changed()).await {
                let seen = seen.unwrap();
                if seen.here {
                    assert_eq!(seen.leader.unwrap().id, to);
                    break 'handed (next, watch);
                }
            }
        };
        let alone = Cluster::of(1).await;
        assert!(matches!(alone.node(0).transfer_leadership(99, SOON).await, Err(Error::Refused(_))));
        cluster.node(next).stop().await;
        // The watch ends with its node.
        while let Some(seen) = watch.changed().await {
            assert!(!seen.here);
        }
        assert!(cluster.node(next).propose("x").await.is_err());
        cluster.shows(next, |metrics| metrics.role == Role::Ended).await;
    });
}

#[test]
fn leadership_is_not_offered_to_a_dead_node() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.put(0).await;
        let gone = (cluster.leader().await + 1) % 3;
        let id = cluster.peer(gone).id;
        cluster.crash(gone).await;
        loop {
            let leader = cluster.leader().await;
            match cluster.node(leader).best_successor() {
                Some(heir) if heir.id != id => break assert_eq!(heir, cluster.peer(3 - leader - gone)),
                _ => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    });
}

#[test]
fn a_leader_without_a_quorum_serves_no_reads_and_commits_nothing() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.put(0).await;
        let leader = loop {
            let leader = cluster.leader().await;
            (0..3).filter(|at| *at != leader).for_each(|at| cluster.cut(leader, at));
            // The old leader does not know yet that it is cut off, unless another node was elected just before.
            if cluster.node(leader).watch().now().here {
                break leader;
            }
            cluster.heal();
        };
        while cluster.node(leader).has_quorum() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let read = cluster.node(leader).read(|state| state.commands.len()).await;
        assert!(matches!(read, Err(Error::NoQuorum(_) | Error::NotLeader { .. })), "{read:?}");
        let proposal = tokio::time::timeout(Duration::from_millis(500), cluster.node(leader).propose("lost"));
        assert!(!matches!(proposal.await, Ok(Ok(_))), "one of three nodes cannot commit");
        cluster.heal();
        cluster.put(1).await;
        while !cluster.node(cluster.leader().await).has_quorum() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
}

#[test]
fn members_keep_their_votes_when_their_address_changes() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        for at in 0..3 {
            let id = cluster.peer(at).id;
            let moved = Peer { id, address: format!("elsewhere-{at}") };
            cluster.led(async |node| node.add_member(&moved).await).await;
        }
        cluster.put(0).await;
        cluster.settle(1).await;
        for at in 0..3 {
            let moved = |voter: &Peer| voter.address.starts_with("elsewhere-");
            cluster.shows(at, |metrics| metrics.voters.len() == 3 && metrics.voters.iter().all(moved)).await;
        }
    });
}

#[test]
fn a_follower_rejects_proposals_and_names_the_leader() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        loop {
            let leader = cluster.leader().await;
            let peer = cluster.peer(leader);
            let follower = cluster.node((leader + 1) % 3);
            let seen = follower.leadership();
            if seen.leader.as_ref() == Some(&peer) {
                // Use the first command that is stored below, in case this node leads by now.
                let refused = follower.propose(0_u64.to_be_bytes().to_vec()).await;
                if matches!(refused, Err(Error::NotLeader { leader: Some(ref at) }) if *at == peer) {
                    break;
                }
                println!("{refused:?}: another node was elected meanwhile");
                while follower.leadership() == seen {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let large = vec![0; gristmill_raft::node::MAX_COMMAND_BYTES + 1];
        assert!(matches!(cluster.node(0).propose(large).await, Err(Error::Refused(_))));
        cluster.put_bytes(0, gristmill_raft::node::MAX_COMMAND_BYTES).await;
        cluster.settle(1).await;
    });
}

#[test]
fn a_failed_disk_stops_only_its_node() {
    ends(Faults { sync_error: Some(std::io::ErrorKind::Other), ..Faults::default() }, "sync");
}

#[test]
fn a_full_disk_stops_only_its_node() {
    ends(Faults { capacity_bytes: Some(0), ..Faults::default() }, "no storage space");
}

#[test]
fn failed_writes_stop_only_their_node() {
    ends(Faults { write_error: Some(std::io::ErrorKind::Other), ..Faults::default() }, "write to");
}

#[test]
fn a_read_only_folder_stops_only_its_node() {
    let read_only = Some(std::io::ErrorKind::ReadOnlyFilesystem);
    ends(Faults { write_error: read_only, sync_error: read_only, ..Faults::default() }, "read-only");
}

/// Breaks the leader's disk. The error with which the node ends must contain `name`.
fn ends(faults: Faults, name: &str) {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.put(0).await;
        let leader = loop {
            let leader = cluster.leader().await;
            cluster.set_faults(leader, faults.clone());
            let outcome = cluster.node(leader).propose("perhaps").await;
            if !matches!(outcome, Err(Error::NotLeader { .. })) {
                assert!(matches!(outcome, Err(Error::Unknown(_))), "{outcome:?}");
                break leader;
            }
            // Another node was elected just before. Restart this one, and break the disk of the new leader.
            cluster.set_faults(leader, Faults::default());
            cluster.crash(leader).await;
            cluster.restart(leader).await;
        };
        for n in 1..10 {
            cluster.put(n).await;
        }
        let why = cluster.ended(leader).await;
        assert!(why.contains(name), "{why}");
        // Once its disk works again, the node rejoins under the same id.
        cluster.set_faults(leader, Faults::default());
        cluster.crash(leader).await;
        cluster.restart(leader).await;
        cluster.put(10).await;
        for at in 0..3 {
            while cluster.node(at).read_stale(|state| state.commands.len()) < 11 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
    });
}

/// A failed snapshot loses nothing, because the log is purged only up to a sealed snapshot.
#[test]
fn a_node_that_cannot_write_its_snapshot_ends_and_loses_nothing() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        for n in 0..50 {
            cluster.put_bytes(n, 4000).await;
        }
        // Space for the existing data, but not for a second copy of it.
        cluster.set_faults(0, Faults { capacity_bytes: Some(300_000), ..Faults::default() });
        assert!(matches!(cluster.node(0).snapshot(SOON).await, Err(Error::Ended(_))));
        let why = cluster.ended(0).await;
        assert!(why.contains("no storage space"), "{why}");
        cluster.set_faults(0, Faults::default());
        cluster.crash(0).await;
        cluster.restart(0).await;
        cluster.put(50).await;
        cluster.settle(51).await;
    });
}

#[test]
fn snapshots_are_taken_by_size_and_the_log_stays_short() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        for n in 0..400 {
            cluster.put_bytes(n, 4000).await;
        }
        // If the thread that writes snapshots was suspended, further commands let it catch up.
        let mut count = 400;
        while cluster.node(0).metrics().purged <= Some(200) {
            cluster.put_bytes(count, 4000).await;
            count += 1;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        cluster.settle(count as usize).await;
    });
}

/// A node receives one snapshot at a time, so a sender that falls silent must not block all others.
#[test]
fn receiving_a_stalled_snapshot_times_out() {
    use futures_util::StreamExt as _;
    run(async {
        let mut cluster = Cluster::of(1).await;
        cluster.crash(0).await;
        // The node waits for twenty times its longest election timeout.
        let ms = Duration::from_millis;
        let quick = Options { heartbeat: ms(5), election_min: ms(20), election_max: ms(40), ..options(7) };
        let node = cluster.start_as(0, &quick).await.unwrap();
        let me = node.identity();
        // A head in wire format: cluster, from, to, a vote, and 100 bytes to come.
        let numbers = [(0x09, me.cluster), (0x11, 1), (0x19, me.node)];
        let mut head: Vec<u8> = Vec::new();
        numbers.iter().for_each(|(tag, n)| head.extend([&[*tag][..], &n.to_le_bytes()].concat()));
        head.extend([0x22, 6, 8, 1, 16, 1, 24, 1, 0x28, 100]);
        let silent = || {
            let first = futures_util::stream::iter([bytes::Bytes::from(head.clone())]);
            Box::pin(first.chain(futures_util::stream::pending()))
        };
        for _ in 0..2 {
            let given_up = tokio::time::timeout(SOON, node.receive(silent())).await.expect("the node gives up in time");
            let why = given_up.unwrap_err().to_string();
            assert!(why.contains("no more of the snapshot"), "{why}");
        }
    });
}

#[test]
fn a_folder_of_another_cluster_is_refused() {
    run(async {
        let mut cluster = Cluster::of(1).await;
        cluster.crash(0).await;
        let text = cluster.start_as(0, &options(99)).await.map(|_| ()).unwrap_err();
        assert!(text.contains("belongs to cluster"), "{text}");
    });
}

/// As after restoring a backup: the log has no entries of the initial state and continues at a very high index.
#[test]
fn a_cluster_can_start_with_a_state_and_others_can_join_it() {
    run(async {
        let commands = (0..30_u64).map(|n| n.to_be_bytes().to_vec()).collect();
        let (term, index) = (1 << 32, 1 << 40);
        let mut cluster = Cluster::begun(&Ledger { commands }, term, index).await;
        cluster.put(30).await;
        cluster.settle(31).await;
        let alone = [cluster.peer(0)];
        let goes_on = |m: &Metrics| m.leadership.term > term && m.applied > Some(index) && m.voters == alone;
        cluster.shows(0, goes_on).await;
        cluster.crash(0).await;
        cluster.restart(0).await;
        cluster.put(31).await;
        for _ in 0..2 {
            let at = cluster.add().await;
            let peer = cluster.peer(at);
            cluster.led(async |node| node.add_member(&peer).await).await;
        }
        cluster.put(32).await;
        cluster.settle(33).await;
        let leader = cluster.leader().await;
        cluster.crash(leader).await;
        cluster.put(33).await;
        cluster.restart(leader).await;
        cluster.settle(34).await;
    });
}
