//! Results and errors do not depend on how records and pairs are batched, whether several interpreters share a
//! compressed file or a mapper stops grouping its pairs.

use std::io::Write;

use crate::program::Folder;

/// Number of records in an input of three slices.
const RECORDS: usize = 9_000;

/// Writes a plain file, and a gzipped copy with the suffix `.gz`.
fn twins(f: &Folder, name: &str, text: &str) {
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(text.as_bytes()).unwrap();
    f.file(name, text);
    f.file(&format!("{name}.gz"), packed.finish().unwrap());
}

/// Lines of 1,000 bytes, with their numbers.
fn json_lines() -> String {
    (0..RECORDS).map(|n| format!("{{\"n\": {n:992}}}\n")).collect()
}

#[test]
#[ignore = "slow"]
fn a_compressed_file_gives_the_values_of_the_plain_one_in_order() {
    let f = Folder::new();
    twins(&f, "json", &json_lines());
    twins(&f, "csv", &(0..RECORDS).fold("n,text\n".to_string(), |all, n| all + &format!("{n},\"a\n{:999}\"\n", "")));
    let code = "def map(_, row):\n    yield 0, int(row['n'])\n\
                def reduce(_, numbers):\n    return [len(numbers), numbers == sorted(set(numbers))]\n";
    for format in ["json", "csv"] {
        for threads in [1, 3] {
            let done = f.job(code, &format!("{format}.gz --input-format {format} --threads {threads}"));
            assert_eq!(done.silent(), format!("0\t[{RECORDS}, true]\n"));
        }
    }
}

#[test]
fn two_interpreters_share_a_compressed_file_and_the_first_error_counts() {
    let f = Folder::new();
    twins(&f, "in", &json_lines());
    // The earlier record waits until the later one has failed.
    let code = format!(
        "import os, time\nMARK = {:?}\ndef map(_, row):\n    if row['n'] == 5000:\n        open(MARK, 'w')\n    \
         while row['n'] == 7 and not os.path.exists(MARK):\n        time.sleep(0.01)\n    \
         if row['n'] in (8, 5000):\n        raise KeyError(row['n'])\n",
        f.path().join("mark")
    );
    let done = f.job(&code, "in.gz --input-format json --threads 2 --sandbox=off --timeout 60");
    done.refused("near byte 8000");
    done.refused("KeyError: 8");
}

#[test]
#[ignore = "slow"]
fn bad_records_of_a_compressed_file_have_their_places() {
    let f = Folder::new();
    twins(&f, "in", &json_lines().replace(" 8500}", " 8500 "));
    let code = "def map(_, row):\n    yield 0, 1 // (row['n'] % 6000)\n";
    let places = |input: &str| {
        f.job(code, &format!("{input} --input-format json --skip-bad-records 3 -o {input}-out")).result();
        std::fs::read_to_string(f.path().join(format!("{input}-out/_bad/records.jsonl"))).unwrap()
    };
    let plain = places("in");
    assert!(plain.lines().count() == 3 && plain.contains("6000000") && plain.contains("8500000"), "{plain}");
    assert_eq!(places("in.gz").replace("in.gz", "in"), plain);
    f.job(code, "in.gz --input-format json --skip-bad-records 2").refused("8500000");
}

/// Runs a job whose mapper emits enough distinct keys to turn off grouping, and then the pairs in `last`.
fn after_new_keys(f: &Folder, last: &str, rest: &str) -> crate::program::Ended {
    f.file("in", "many\nlast\n");
    let code = format!(
        "import datetime, enum\nLOOP = []\nLOOP += LOOP, LOOP\nclass Small(enum.IntEnum):\n    ONE = 1\n\
         def map(_, line):\n    yield from ((n, n) for n in range(1, 30000)) if line == 'many' else {last}\n{rest}"
    );
    f.job(&code, "in")
}

#[test]
#[ignore = "slow"]
fn pairs_that_are_not_grouped_keep_their_types_and_their_order() {
    let f = Folder::new();
    let reduce = "def reduce(key, values):\n    if key not in range(2, 30000):\n        return repr((key, values))\n";
    for value in ["b'x'", "[b'x']", "bytearray(b'x')", "({8, 0},)", "[datetime.date(2020, 1, 2)]", "{'a': (1j,)}"] {
        let done = after_new_keys(&f, &format!("[(1.0, {value}), (True, 2)]"), reduce);
        assert_eq!(done.silent(), format!("1\t(1, [1, {value}, 2])\n"));
    }
    assert!(after_new_keys(&f, "[(1, [Small.ONE])]", reduce).silent().contains("[<Small.ONE: 1>]"));
    assert!(after_new_keys(&f, "[(1, LOOP)]", reduce).silent().contains("[[...], [...]]"));
    let done = after_new_keys(&f, "[((datetime.date(2020, 1, 2), 1), 2)]", reduce);
    assert!(done.silent().contains("((datetime.date(2020, 1, 2), 1), [2])"), "{done:?}");
}

#[test]
fn invalid_pairs_that_are_not_grouped_fail_at_their_record() {
    for pair in ["([1], 2)", "(1, 2, 3)", "'ab'"] {
        let done = after_new_keys(&Folder::new(), &format!("[{pair}]"), "");
        done.refused("expected a pair");
        done.refused("near byte 5");
    }
}

#[test]
fn stop_iteration_in_a_function_fails_the_job() {
    let f = Folder::new();
    f.file("in", "a\n");
    f.job("def map(_, line):\n    return next(iter([]))\n", "in").refused("StopIteration (job.py, line 2, in map)");
    let code = "def map(_, line):\n    yield line, 1\ndef reduce(key, values):\n    return next(iter([]))\n";
    f.job(code, "in").refused("StopIteration (job.py, line 4, in reduce), at 'a'");
}
