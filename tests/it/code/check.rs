//! `check` catches buggy Python and script jobs and names the faulty function. Correct jobs pass.

use crate::program::{Ended, Folder, ended};
use crate::share::share;

/// Lines of a key and a number. Each key has several values, in no order.
fn numbers() -> String {
    (0..12).map(|n| format!("k{} {}\n", n % 3, n * 37 % 23)).collect()
}

const MAP: &str = "def map(_, line):\n    key, n = line.split()\n    yield key, int(n)\n";
const SUM: &str = "def reduce(key, values):\n    return sum(values)\n";

/// Checks a job file over [`numbers`].
fn python(code: &str, flags: &str) -> Ended {
    let f = Folder::new();
    f.file("in", numbers());
    f.file("job.py", code);
    let done = f.run(&format!("check python job.py in {flags}"));
    assert_eq!(f.names("."), ["in", "job.py"], "a check writes nothing");
    done
}

/// Checks a job of scripts over [`numbers`].
fn scripts(flags: &[&str]) -> Ended {
    let f = Folder::new();
    f.file("in", numbers());
    ended(f.gristmill("check streaming -input in").args(flags).output().unwrap())
}

/// Asserts the first line of the report, and the size of the failing input that it shows.
#[track_caller]
fn is_caught(done: &Ended, mistake: &str, records: &str) {
    let start = format!("{mistake}\ninput, {records}:\n");
    assert!(done.code == Some(6) && done.out.starts_with(&start), "expected {start}{done:?}");
}

#[track_caller]
fn passes(done: &Ended) {
    assert_eq!((done.code, &*done.out), (Some(0), ""), "{}", done.err);
    assert!(done.err.contains("found no mistake") && done.err.contains("the result has"), "{}", done.err);
}

#[test]
#[ignore = "slow"]
fn a_mean_of_means_is_shown_with_three_records_and_both_results() {
    let f = Folder::new();
    f.file("in", "b 7\na 1\nc 4\na 2\nb 7\na 6\n");
    f.file(
        "job.py",
        format!("{MAP}def mean(key, values):\n    return sum(values) / len(values)\ncombine = reduce = mean\n"),
    );
    let done = f.run("check python job.py in");
    let expected = "combine function mean (job.py, line 4) changes the result
input, 3 records:
  in:2: a 1
  in:4: a 2
  in:6: a 6
result without combining:
  a\t3.0
result with the first value of a key combined apart from the others:
  a\t2.5
";
    assert!(done.code == Some(6) && done.out.starts_with(expected), "{done:?}");
}

#[test]
#[ignore = "slow"]
fn wrong_combine_functions_are_named() {
    let mistake = "combine (job.py, line 4) changes the result";
    for (combine, reduce, records) in share([
        // Counts the counts.
        ("return len(values)", "return len(values)", "2 records"),
        // Correct only if it runs exactly once.
        ("return sum(n * n for n in values)", "return sum(values)", "1 record"),
        // Fails on its own output.
        ("return str(sum(values))", "return sum(int(n) for n in values)", "1 record"),
    ]) {
        let code = format!("{MAP}def combine(key, values):\n    {combine}\ndef reduce(key, values):\n    {reduce}\n");
        is_caught(&python(&code, ""), mistake, records);
    }
}

#[test]
#[ignore = "slow"]
fn functions_with_state_or_chance_are_named() {
    let distinct =
        "seen = set()\ndef map(_, line):\n    if line not in seen:\n        seen.add(line)\n        yield line, 1\n";
    let done = python(&format!("{distinct}{SUM}"), "");
    is_caught(&done, "map (job.py, line 2) keeps state, or depends on the attempt", "1 record");
    let numbered = "ids = iter(range(1000))\ndef reduce(key, values):\n    return next(ids)\n";
    let done = python(&format!("{MAP}{numbered}"), "");
    is_caught(&done, "reduce (job.py, line 5) keeps state, or depends on the attempt", "1 record");
    let done = python(&format!("import random\ndef map(_, line):\n    yield line, random.getrandbits(60)\n{SUM}"), "");
    is_caught(&done, "map (job.py, line 2) gives different results for the same input", "1 record");
}

#[test]
#[ignore = "slow"]
fn a_map_that_skips_the_first_line_of_each_batch_depends_on_splits() {
    let code = format!("def map_batch(_, lines):\n    return [(line.split()[0], 1) for line in lines[1:]]\n{SUM}");
    is_caught(&python(&code, ""), "map_batch (job.py, line 1) depends on where its input is split", "2 records");
    passes(&python(&code, "--allow splits"));
}

#[test]
#[ignore = "slow"]
fn a_reduce_that_takes_the_first_value_depends_on_order() {
    let code = format!("{MAP}def reduce(key, values):\n    return values[0]\n");
    is_caught(&python(&code, ""), "reduce (job.py, line 4) depends on the order of values", "2 records");
    passes(&python(&code, "--allow order"));
    // With one value per key, there is only one possible order.
    passes(&python(&code, "--limit 3"));
}

#[test]
#[ignore = "slow"]
fn in_a_job_with_steps_only_the_final_result_counts() {
    let steps = |last: &str| {
        let listed = "def listed(key, values):\n    return list(values)\n";
        format!(
            "{MAP}{listed}def last(key, values):\n    yield key, {last}\nsteps = [step(map=map, reduce=listed), step(map=last)]"
        )
    };
    passes(&python(&steps("max(values)"), ""));
    let mistake = "reduce function listed (job.py, line 4) of step 1 depends on the order of values";
    is_caught(&python(&steps("values[-1]"), ""), mistake, "2 records");
}

#[test]
fn wrong_scripts_are_named() {
    let (map, sum) = ("tr ' ' '\\t'", "awk '{ s[$1] += $2 } END { for (k in s) print k \"\\t\" s[k] }'");
    let count = "awk '{ n[$1]++ } END { for (k in n) print k \"\\t\" n[k] }'";
    let done = scripts(&["-mapper", map, "-combiner", count, "-reducer", count]);
    is_caught(&done, &format!("combiner `{count}` changes the result"), "2 records");
    let done = scripts(&["-mapper", "tail -n +2"]);
    is_caught(&done, "mapper `tail -n +2` depends on where its input is split", "2 records");
    let done = scripts(&["-mapper", map, "-reducer", "head -1"]);
    is_caught(&done, "reducer `head -1` depends on the order of values", "2 records");
    passes(&scripts(&["-mapper", map, "-combiner", sum, "-reducer", sum]));
}

#[test]
#[ignore = "slow"]
fn correct_jobs_pass() {
    let floats = "def map(_, line):\n    key, n = line.split()\n    yield key, int(n) / 7 - 1.5\n";
    let in_batches = "from collections import Counter\ndef map_batch(_, lines):\n    return Counter(lines)\n";
    let cached = "cache = {}\ndef map(_, line):\n    yield cache.setdefault(line, line.upper()), 1\n";
    for code in share([
        // The last digits of these sums depend on the order and on combining.
        format!("{floats}{SUM}combine = reduce\n"),
        format!("{in_batches}{SUM}"),
        format!("{cached}{SUM}"),
        format!("{MAP}def reduce(key, values):\n    yield from sorted(values)[-2:]\ncombine = reduce\n"),
        // The order of the values affects only the order of lines, or of an object's fields.
        format!("{MAP}def reduce(key, values):\n    yield from values\n"),
        format!("{MAP}def reduce(key, values):\n    return {{str(n): values.count(n) for n in values}}\n"),
    ]) {
        passes(&python(&code, ""));
    }
}

#[test]
#[ignore = "slow"]
fn the_shipped_examples_pass() {
    let f = Folder::new();
    std::os::unix::fs::symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/examples"), f.path().join("examples")).unwrap();
    let event = |n: u32| format!("{{\"user\": \"u{}\", \"amount\": {n}.1}}\n", n % 4);
    f.file("events", String::from_iter((0..30).map(event)));
    for arguments in share([
        "python examples/python/wordcount.py examples/books",
        "python examples/python/index.py examples/books",
        "python examples/python/slow.py examples/books --limit 1",
        "python examples/python/join.py --input visits=events --input orders=events",
        "streaming -input examples/books -mapper map.py -combiner reduce.py -reducer reduce.py \
         -file examples/streaming/map.py examples/streaming/reduce.py",
    ]) {
        passes(&f.run(&format!("check {arguments}")));
    }
}

#[test]
#[ignore = "slow"]
fn rows_of_csv_keep_their_header_in_smaller_inputs() {
    let f = Folder::new();
    f.file("in", "key,text\na,x\nb,\"two\nlines\"\nc,y\nb,z\n");
    f.file(
        "job.py",
        "def map(_, row):\n    yield row['key'], row['text']\ndef reduce(key, values):\n    return len(values[0])\n",
    );
    let done = f.run("check python job.py in --input-format csv");
    is_caught(&done, "reduce (job.py, line 3) depends on the order of values", "2 records");
    assert!(done.out.contains("  in:2: b,\"two\\nlines\"\n  in:4: b,z\n"), "{}", done.out);
}

#[test]
fn a_job_that_cannot_be_checked_does_not_pass() {
    let done = python("def map(_, line):\n    yield line, 1 / 0\n", "");
    assert!(done.code == Some(3) && done.err.contains("ZeroDivisionError"), "{done:?}");
    let f = Folder::new();
    f.file("empty", "");
    let done = f.run("check streaming -input empty -mapper cat");
    assert!(done.code == Some(2) && done.err.contains("the input has no records"), "{done:?}");
}
