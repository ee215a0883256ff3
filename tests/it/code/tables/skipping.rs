//! `--skip-bad-records` for exceptions of Python functions, for jobs that only map or have steps, and for damaged files.

use serde_json::Value;

use crate::program::{Folder, gzip};

/// Yields a pair before it fails.
const MAP: &str = "import gristmill\ndef map(_, line):\n    yield 'lines', 1\n    yield 'sum', int(line)\n";
const SUM: &str = "def reduce(key, values):\n    return sum(values)\n";

impl Folder {
    /// Input, offset and record of each bad record of an output, whose manifest must count them.
    fn skipped(&self, output: &str) -> Vec<String> {
        let (lines, manifest) =
            (self.read(&format!("{output}/_bad/records.jsonl")), self.read(&format!("{output}/_SUCCESS")));
        assert_eq!(serde_json::from_str::<Value>(&manifest).unwrap()["bad_records"], lines.lines().count());
        let bad = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        bad.map(|bad| {
            format!("{} {} {}", bad["input"].as_str().unwrap(), bad["offset"], bad["record"].as_str().unwrap())
        })
        .collect()
    }
}

#[test]
#[ignore = "slow"]
fn records_at_which_map_raises_are_skipped_whole_and_kept() {
    let f = Folder::new();
    f.file("in", "1\nx\n2\ny\n");
    let batch = "import gristmill\ndef map_batch(_, lines):\n    for line in lines:\n        gristmill.counter('g', 'n')\n        \
                 yield 'lines', 1\n        yield 'sum', int(line)\n";
    for (code, flags, want) in [
        (format!("{MAP}{SUM}"), "", "lines\t2\nsum\t3\n"),
        (MAP.into(), "--map-only", "lines\t1\nsum\t1\nlines\t1\nsum\t2\n"),
        (format!("{MAP}{SUM}"), "--output-format csv", "key,value\nlines,2\nsum,3\n"),
        (format!("{batch}{SUM}"), "", "lines\t2\nsum\t3\n"),
    ] {
        let done = f.job(&code, &format!("in {flags} --skip-bad-records 2 -o out --overwrite"));
        done.noted("skipped 2 bad records");
        assert_eq!(done.err.contains("g:n 2"), code.contains("map_batch"), "{}", done.err);
        assert_eq!((f.out("cat out"), f.skipped("out")), (want.into(), vec!["in 2 x".into(), "in 6 y".into()]));
        f.job(&code, &format!("in {flags} --skip-bad-records 1")).refused("in at byte 6: ValueError: invalid literal");
    }
}

#[test]
fn a_bad_row_of_csv_has_its_position() {
    let f = Folder::new();
    f.file("in", format!("n\n{}x\n", "1\n".repeat(300_000)));
    let code = format!("def map(_, row):\n    yield 'sum', int(row['n'])\n{SUM}");
    f.job(&code, "in --input-format csv --skip-bad-records 1 -o out").result();
    assert_eq!(f.skipped("out"), [r#"in 600002 {\"n\": \"x\"}"#]);
}

#[test]
fn all_steps_share_the_limit_and_the_output_keeps_their_records() {
    let f = Folder::new();
    f.file("in", "1\nx\n0\n");
    let code = format!(
        "{MAP}def invert(key, n):\n    yield key, 1 // n\n{SUM}steps = [step(map=map), step(map=invert, reduce=reduce)]"
    );
    f.job(&code, "in --skip-bad-records 2 -o out").noted("skipped 2 bad records");
    assert_eq!(
        (f.out("cat out"), f.names("out")),
        ("lines\t2\nsum\t1\n".into(), ["_SUCCESS", "_bad", "part-00000"].map(String::from).into())
    );
    assert_eq!(f.skipped("out"), ["in 2 x", "the result of a step 0 0"]);
    f.job(&code, "in --skip-bad-records 1").refused("ZeroDivisionError");
}

#[test]
fn a_damaged_file_is_skipped_whole() {
    let f = Folder::new();
    let packed = gzip((0..200_000).map(|n| format!("{n}\n")).collect::<String>().as_bytes());
    f.file("in/a.gz", &packed[..packed.len() - 100]);
    f.file("in/b", "5\n");
    f.file("job.py", format!("{MAP}{SUM}"));
    for (app, want) in [("wordcount", "5\t1\n"), ("sort --reducers 2", "5\n"), ("python job.py", "lines\t1\nsum\t5\n")]
    {
        f.run(&format!("run {app} in -o failed")).refused("truncated");
        f.run(&format!("run {app} in --skip-bad-records 1 -o out --overwrite")).noted("skipped 1 bad record");
        assert_eq!((f.out("cat out"), f.skipped("out")), (want.into(), vec!["in/a.gz 0 ".into()]));
    }
}
