//! Jobs with steps on a store that workers cannot read in place.

use gristmill_engine::chain::{Chain, Pairs};
use gristmill_engine::registry::Entry;
use gristmill_proto::v1::JobState;

use super::world::{Cluster, run, until};

/// Give each line the square of the number of lines like it
#[derive(clap::Args)]
struct Flags {}

pub fn entry() -> Entry {
    Entry::chain("chain", |_: Flags, chain: &mut Chain| {
        let lines = chain.input("in").map(|chunk, out: &mut Pairs<u64>| chunk.records().for_each(|l| out.emit(l, 1)));
        let lines = chain.map("lines", lines);
        let counts = chain.reduce("counts", lines, |line, all, out: &mut Pairs<u64>| out.emit(line, all.len() as u64));
        let counted = chain.inner_join("counted", lines, counts, |line, _, n, out: &mut Pairs<u64>| out.emit(line, n));
        chain.inner_join("squares", counted, counts, |line, m, n, out: &mut Pairs<u64>| out.emit(line, m * n));
    })
}

#[test]
fn a_worker_fetches_no_part_that_it_has_written() {
    run(async {
        let cluster = Cluster::of(1).await;
        cluster.put("in/lines", "a\nb\na\n").await;
        let _worker = cluster.work("w", 2);
        until(async || !cluster.masters[0].workers().await.unwrap().workers.is_empty()).await;
        let ended = cluster.ended(&cluster.submit("chain", &[], "out").await).await;
        assert_eq!(ended.state(), JobState::Completed, "{:?}", ended.error);
        assert_eq!(cluster.output("out").await, ["a\t4", "a\t4", "b\t1"]);
        let is_broadcast = |step: usize| ended.steps[step].description.ends_with("counts was in memory");
        assert!(is_broadcast(2) && !is_broadcast(3), "only the output has the job's reducers: {:?}", ended.steps);
        let fetched = cluster.created.lock().unwrap().iter().filter(|file| file.starts_with("inputs/")).count();
        assert_eq!(fetched, 1, "only the job's input is fetched");
    });
}
