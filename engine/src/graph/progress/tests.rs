//! Tests the sequence of passes that small graphs produce.

use super::*;
use crate::graph::tests::graph;

/// Runs a job to its end. Returns a log of its passes and deleted datasets, and its final progress. Each pass up to
/// number `last_change` increments the counter `left` and writes a record. The progress is serialised and parsed again
/// before each pass.
fn driven(text: &str, until: Option<Until>, last_change: u64, keep: bool) -> (String, Progress) {
    let mut graph = graph(text);
    graph.steps.iter_mut().flat_map(|step| &mut step.repeat).for_each(|repeat| repeat.until = until.clone());
    graph.check().unwrap();
    let (mut progress, mut lines) = (Progress::new(keep), Vec::new());
    for number in 1.. {
        progress = serde_json::from_str(&serde_json::json!(progress).to_string()).unwrap();
        lines.extend(progress.take_obsolete(&graph).iter().map(|dataset| format!("rm {dataset}")));
        let Some(Call { pass, input, folder, .. }) = progress.next(&graph) else { break };
        let reads = input.map_or_else(|| pass.reads.join("+"), |n| format!("input {n}"));
        lines.push(format!(
            "{:?} {reads} > {}",
            pass.work,
            if pass.writes == Writes::Output { "output" } else { &folder }
        ));
        let changes = number <= last_change;
        let counters = [("left".into(), changes.into())].into();
        progress
            .advance(&graph, &Outcome { input_bytes: 10 * number, records: changes.into(), bytes: number, counters });
    }
    (lines.join(", "), progress)
}

#[test]
fn a_result_is_deleted_after_its_last_reader() {
    let passes = driven("in | a=in* | -b=a* | c=a,b | d=c", None, 0, true).0;
    let want = "MapReduce input 0 > 0-1, Write 0-1 > a, Map 0-1 > 1-1, Write 1-1 > b, Reduce 0-1+1-1 > 2-1, rm 0-1, \
                rm 1-1, Write 2-1 > c, Reduce 2-1 > output, rm 2-1";
    assert_eq!(passes, want);
}

#[test]
fn a_repeated_join_maps_its_constant_source_once() {
    let (passes, progress) = driven("x y | a=y* | b=x*,a*!2", None, 9, false);
    let want = "MapReduce input 1 > 0-1, Map input 0 > 1-0-map0, Map 0-1 > 1-1-map1, Reduce 1-0-map0+1-1-map1 > 1-1, \
                rm 0-1, rm 1-1-map1, Map 1-1 > 1-2-map1, Reduce 1-0-map0+1-2-map1 > 1-2, rm 1-0-map0, rm 1-1, \
                rm 1-2-map1, Write 1-2 > output, rm 1-2";
    assert_eq!(passes, want);
    assert_eq!(progress.steps[1], StepReport { name: "b".into(), rounds: 2, records: 1, bytes: 6, broadcast: None });
    assert_eq!(progress.counters, [("left".into(), 7)].into());
    assert_eq!(progress.input_bytes, [("x".into(), 20), ("y".into(), 10)].into());
}

#[test]
fn a_round_with_a_lookup_is_one_pass() {
    let passes = driven("in | a=in* | -b=a* | c=a*,b?!2", None, 9, false).0;
    let want = "MapReduce input 0 > 0-1, Map 0-1 > 1-1, MapReduce 0-1+1-1 > 2-1, rm 1-1, MapReduce 0-1+2-1 > 2-2, \
                rm 0-1, rm 2-1, Write 2-2 > output, rm 2-2";
    assert_eq!(passes, want);
}

#[test]
fn each_round_of_a_join_broadcasts_the_source_that_is_smaller_then() {
    let mut graph = graph("x y | a=y* | b=x*,a!3");
    graph.steps[1].join = Some(crate::graph::Join::Inner);
    let (mut progress, mut labels) = (Progress::new(false), Vec::new());
    // The output size of each pass: step a, the map of x, and then the three rounds.
    for bytes in [5, 70 << 20, 80 << 20, 7, 9] {
        progress = serde_json::from_str(&serde_json::json!(progress).to_string()).unwrap();
        progress.take_obsolete(&graph);
        let Call { pass, label, .. } = progress.next(&graph).unwrap();
        labels.push(format!("{:?} {} {label}", pass.work, pass.source));
        progress.advance(&graph, &Outcome { bytes, ..Outcome::default() });
    }
    let want = [
        "Probe 0 step b, round 1, with a in memory",
        "Reduce 0 step b, round 2",
        "Probe 0 step b, round 3, with a in memory",
    ];
    assert_eq!(labels[2..], want);
    assert_eq!(progress.steps[1].broadcast.as_deref(), Some("a"));
}

#[test]
fn a_streamed_input_is_stored_only_if_the_other_source_cannot_be_broadcast() {
    let passes = |join: Join, sizes: [u64; 2]| {
        let mut graph = graph("x y | a=x*,y*");
        graph.steps[0].join = Some(join);
        graph.steps[0].sources[0].is_streamed = true;
        graph.check().unwrap();

        let mut progress = Progress::new(false);
        let mut lines = Vec::new();
        while let Some(Call { pass, input, .. }) = progress.next(&graph) {
            assert_eq!(pass.reads_input(), input.is_some());
            lines.push(format!("{:?} {} {:?}", pass.work, pass.source, pass.reads));
            progress.advance(&graph, &Outcome { bytes: sizes[pass.source], ..Outcome::default() });
            progress.take_obsolete(&graph);
        }
        lines.join(", ")
    };

    let large = 70 << 20;
    let both = r#"["0-0-map0", "0-1-map1"]"#;
    assert_eq!(passes(Join::Inner, [large, 5]), r#"Map 1 [], Probe 0 ["0-1-map1"]"#);
    assert_eq!(passes(Join::Inner, [5, large]), format!("Map 1 [], Map 0 [], Probe 1 {both}"));
    assert_eq!(passes(Join::Left, [5, large]), format!("Map 1 [], Map 0 [], Reduce 0 {both}"));
    assert_eq!(passes(Join::Right, [large, 5]), format!("Map 1 [], Map 0 [], Reduce 0 {both}"));
}

#[test]
fn rounds_end_when_nothing_changes_or_at_their_limit() {
    let rounds = |until: Until, last_change| {
        let progress = driven("in | a=in* | b=a*!4", Some(until), last_change, false).1;
        (progress.rounds(1), progress.notes.get(&1).cloned().unwrap_or_default())
    };
    let counter = |name: &str| Until::Counter(name.into());
    assert_eq!(rounds(counter("left"), 3), (3, String::new()));
    assert_eq!(rounds(counter("left"), 4), (4, String::new()));
    assert_eq!(rounds(counter("left"), 5), (4, "step b has not converged in round 4, its last".into()));
    assert_eq!(rounds(counter("lfet"), 5), (1, "step b ends after one round: nothing counted lfet".into()));
    assert_eq!(rounds(Until::Converged, 3), (2, String::new()));
    let passes = driven("in | a=in* | b=a*!4", Some(Until::Converged), 3, false).0;
    let end = "MapReduce 1-1 > 1-2, Compare 1-1+1-2 > 1-2-changes, rm 1-1, rm 1-2-changes, Write 1-2 > output, rm 1-2";
    assert!(passes.ends_with(end), "{passes}");
}

/// The stored format and the graph checksum must not change: after an upgrade, masters resume running jobs from stored
/// progress, and workers compare the checksum.
#[test]
fn a_stored_progress_continues_with_the_same_pass() {
    let graph = r#"{"inputs":[{"name":"in","format":null}],"steps":[
        {"name":"a","sources":[{"name":"in","maps":true}],"reduces":true,"repeat":null},
        {"name":"b","sources":[{"name":"a","maps":true}],"reduces":true,"repeat":{"most":4,"until":"converged"}}]}"#;
    let progress = r#"{"steps":[{"name":"a","rounds":1,"records":1,"bytes":1}],"counters":{},"input_bytes":{"in":10},
        "notes":{},"keeps":false,"step":1,"round":{"before":1,"passes":1,"result":[1,4],"changes":null},
        "stored":["1-1","1-2"]}"#;
    let call = serde_json::from_str::<Progress>(progress).unwrap().next(&graph.parse().unwrap()).unwrap();
    assert_eq!((&*call.label, &*call.folder), ("step b, round 2, comparison", "1-2-changes"));
    assert_eq!((call.pass.reads, call.pass.graph), (vec!["1-1".into(), "1-2".into()], Some(2_490_059_757)));
}
