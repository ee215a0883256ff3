//! Tests that typed datasets give the same results as plain code over vectors, read and write rows as structs, and
//! report why a record is bad.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use gristmill_engine::dataset::{Dataset, Settings, read_csv, read_json, read_rows, read_text};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde::{Deserialize, Serialize};

type Pair = (String, i64);
type Operation = (fn(&Dataset<Pair>, &Dataset<Pair>) -> Dataset<Pair>, fn(Vec<Pair>, Vec<Pair>) -> Vec<Pair>);

fn file(folder: &Path, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
    fs::write(folder.join(name), content).unwrap();
    folder.join(name)
}

fn by_key(pairs: Vec<Pair>, f: fn(&[i64]) -> i64) -> Vec<Pair> {
    let mut groups = BTreeMap::<String, Vec<i64>>::new();
    pairs.into_iter().for_each(|(key, n)| groups.entry(key).or_default().push(n));
    groups.into_iter().map(|(key, values)| (key, f(&values))).collect()
}

fn mixed((left, right): (Option<i64>, Option<i64>)) -> i64 {
    (3 * left.unwrap_or(7) + right.unwrap_or(11)) % 100
}

/// A naive join. `keeps` says whether unmatched pairs of the left and of the right side are kept.
fn joined(left: &[Pair], right: &[Pair], keeps: [bool; 2]) -> Vec<Pair> {
    let lacks = |side: &[Pair], key: &String| side.iter().all(|pair| pair.0 != *key);
    let both = left.iter().flat_map(|l| right.iter().filter(|r| r.0 == l.0).map(|r| (&l.0, (Some(l.1), Some(r.1)))));
    let lefts = left.iter().filter(|l| keeps[0] && lacks(right, &l.0)).map(|l| (&l.0, (Some(l.1), None)));
    let rights = right.iter().filter(|r| keeps[1] && lacks(left, &r.0)).map(|r| (&r.0, (None, Some(r.1))));
    both.chain(lefts).chain(rights).map(|(key, values)| (key.clone(), mixed(values))).collect()
}

fn shorter((key, n): Pair) -> Pair {
    (key.chars().skip(1).collect(), n - 3)
}

/// Each operation twice: on datasets, and on plain vectors. The second argument is the original input.
const OPERATIONS: [Operation; 18] = [
    (|d, _| d.map(shorter), |v, _| v.into_iter().map(shorter).collect()),
    (|d, _| d.filter(|pair| pair.1 % 3 != 0), |v, _| v.into_iter().filter(|pair| pair.1 % 3 != 0).collect()),
    (
        |d, _| d.flat_map(|pair| [pair.clone(), shorter(pair)]),
        |v, _| [v.clone(), v.into_iter().map(shorter).collect()].concat(),
    ),
    (|d, _| d.sum_by_key(), |v, _| by_key(v, |values| values.iter().sum())),
    (|d, _| d.min_by_key(), |v, _| by_key(v, |values| *values.iter().min().unwrap())),
    (
        |d, _| d.map_values(|n| n as f64).max_by_key().map_values(|n| n as i64),
        |v, _| by_key(v, |values| *values.iter().max().unwrap()),
    ),
    (
        |d, _| {
            d.map_values(|n| (n, 1_u8, 2_i128)).reduce_by_key(|a, b| (a.0 + b.0, 1, a.2.max(b.2))).map_values(|t| t.0)
        },
        |v, _| by_key(v, |values| values.iter().sum()),
    ),
    (|d, _| d.count_by_key().map_values(|n| n as i64), |v, _| by_key(v, |values| values.len() as i64)),
    (|d, _| d.group_by_key().map_values(|all| all.iter().sum()), |v, _| by_key(v, |values| values.iter().sum())),
    (|d, _| d.distinct(), |v, _| std::collections::BTreeSet::from_iter(v).into_iter().collect()),
    (|d, _| d.sort_by(|pair| pair.1), |v, _| v),
    (|d, _| d.cache(), |v, _| v),
    (|d, input| d.union(input), |v, input| [v, input].concat()),
    (
        |d, input| d.join(input).map_values(|(l, r)| mixed((Some(l), Some(r)))),
        |v, input| joined(&v, &input, [false; 2]),
    ),
    (
        |d, input| d.left_join(input).map_values(|(l, r)| mixed((Some(l), r))),
        |v, input| joined(&v, &input, [true, false]),
    ),
    (
        |d, input| d.right_join(input).map_values(|(l, r)| mixed((l, Some(r)))),
        |v, input| joined(&v, &input, [false, true]),
    ),
    (|d, input| d.full_join(input).map_values(mixed), |v, input| joined(&v, &input, [true; 2])),
    (
        |d, input| d.map_with(input, |(key, n), table| (key.clone(), mixed((Some(n), table.get(&key[..]))))),
        |v, input| {
            let first = |key: &String| input.iter().find(|pair| pair.0 == *key).map(|pair| pair.1);
            v.into_iter().map(|(key, n)| (key.clone(), mixed((Some(n), first(&key))))).collect()
        },
    ),
];

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn random_operations_equal_plain_code(
        pairs in vec(("[\0aé]{0,2}", -9..9_i64), 0..16), operations in vec(0..OPERATIONS.len(), 0..4), chunk in 1..200_usize,
    ) {
        let folder = tempfile::tempdir().unwrap();
        let text: String = pairs.iter().map(|(key, n)| format!("{key} {n}\n")).collect();
        let mut settings = Settings::default();
        settings.options.chunk = chunk;
        // Begin with a filler line, because a file that begins with zero bytes is detected as UTF-16.
        let lines = read_text(file(folder.path(), "in", format!("{}\n{text}", "#".repeat(5000)))).with(settings);
        let input = lines.flat_map(|line| line.split_once(' ').map(|(key, n)| (key.to_string(), n.parse::<i64>().unwrap())));
        let (dataset, mut plain) = operations.iter().fold((input.clone(), pairs.clone()), |(dataset, plain), n| {
            (OPERATIONS[*n].0(&dataset, &input), OPERATIONS[*n].1(plain, pairs.clone()))
        });
        plain.sort();
        prop_assert_eq!(dataset.count().unwrap(), plain.len() as u64);
        prop_assert_eq!(&dataset.sort_by(Pair::clone).collect().unwrap(), &plain);
        prop_assert_eq!(dataset.top(3, Pair::clone).unwrap(), Vec::from_iter(plain.into_iter().rev().take(3)));
    }

    #[test]
    fn split_finds_the_pieces_of_the_standard_library(text in "([ab \n]{0,90}[é\u{2003}]?){0,6}") {
        let folder = tempfile::tempdir().unwrap();
        let (pieces, mut counts) = (read_text(file(folder.path(), "in", &text)).split(char::is_whitespace), BTreeMap::new());
        prop_assert_eq!(pieces.collect().unwrap(), Vec::from_iter(text.split_whitespace()));
        text.split_whitespace().for_each(|piece| *counts.entry(piece.to_string()).or_default() += 1);
        prop_assert_eq!(pieces.count_by_value().collect().unwrap(), Vec::from_iter(counts));
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Row {
    name: String,
    age: Option<u8>,
    score: f64,
}

fn rows() -> Vec<Row> {
    vec![
        Row { name: "Ann, \"A\"\nB".into(), age: Some(30), score: -0.5 },
        Row { name: "007".into(), age: None, score: 2.0 },
    ]
}

#[test]
fn rows_are_read_and_written_as_structs() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    let csv = "\u{feff}score,other,name,age\r\n-0.5,x,\"Ann, \"\"A\"\"\nB\",30\r\n\r\n2,,007,\r\n";
    let read = read_csv::<Row>(file(folder.path(), "in.csv", csv));
    assert_eq!(read.collect().unwrap(), rows());
    read.write_json(path("json")).unwrap();
    read.write_csv(path("csv")).unwrap();
    assert_eq!(read_json::<Row>(path("json")).collect().unwrap(), rows());
    assert_eq!(read_csv::<Row>(path("csv")).collect().unwrap(), rows());
    #[cfg(feature = "parquet")]
    {
        read.write_parquet(path("parquet")).unwrap();
        assert_eq!(gristmill_engine::dataset::read_parquet::<Row>(path("parquet")).collect().unwrap(), rows());
    }
    let array = file(folder.path(), "in.json", serde_json::to_string_pretty(&rows()).unwrap());
    assert_eq!(read_json::<Row>(array).collect().unwrap(), rows());
    let bare =
        read_rows::<(u8, String)>(file(folder.path(), "bare", "1;a\n2;b\n"), "csv:;,header=none".parse().unwrap());
    bare.map(|(n, text)| (n, (text, None::<u8>), vec![n])).write(path("lines")).unwrap();
    assert_eq!(fs::read_to_string(path("lines/part-00000")).unwrap(), "1\ta\t\t[1]\n2\tb\t\t[2]\n");
}

#[test]
fn errors_name_their_cause() {
    let folder = tempfile::tempdir().unwrap();
    let input = |content: &[u8]| file(folder.path(), "in", content);
    let fails = |error: Option<gristmill_engine::error::Error>, words: &str| {
        let message = error.map(|e| e.to_string()).unwrap_or_default();
        assert!(message.contains(words), "{words}: {message}");
    };
    fails(read_csv::<Row>(input(b"name,age,score\nann,old,1\n")).count().err(), "column age: invalid digit");
    fails(read_csv::<Row>(input(b"name,age,score\nann,1,1,5\n")).count().err(), "it has 4 cells");
    fails(read_json::<Row>(input(b"{\"name\": \"ann\"}\n")).count().err(), "missing field `score`");
    fails(read_json::<serde_json::Value>(input(b"{}\n")).collect().err(), "map it to a plain struct");
    fails(read_text(input(b"a\ncaf\xe9\n")).count().err(), "UTF-8");
    let lines = read_text(input(b"1\nx\n"));
    let numbers = lines.try_map(|line| Ok(line.parse::<u8>()?));
    fails(numbers.count().err(), "try_map at engine/tests/oracle/datasets.rs");
    fails(lines.write_csv(folder.path().join("out")).err(), "map the records to a struct");
    fails(read_text(folder.path().join("absent")).count().err(), "absent");
    let mut settings = Settings::default();
    settings.options.skip_bad_records = 1;
    assert_eq!(numbers.with(settings).collect().unwrap(), [1]);
}

#[test]
fn the_keys_of_an_output_with_several_parts_spread_over_the_table() {
    let (folder, mut settings) = (tempfile::tempdir().unwrap(), Settings::default());
    settings.options.reducers = Some(10);
    let lines = read_text(file(folder.path(), "in", (0..100_000).map(|n| format!("{n}\n")).collect::<String>()));
    let report = lines.with(settings).count_by_value().write(folder.path().join("out")).unwrap();
    // If the keys clustered in the table, it would treat them as a collision attack, and spill.
    assert_eq!((report.output_records, report.spilled_runs), (100_000, 0));
}

#[test]
fn shared_and_cached_datasets_are_computed_once() {
    let (folder, calls) = (tempfile::tempdir().unwrap(), Arc::new(AtomicUsize::new(0)));
    let counted = calls.clone();
    let lengths = read_text(file(folder.path(), "in", "a\nbb\n")).map(move |line| {
        counted.fetch_add(1, Relaxed);
        line.len()
    });
    assert_eq!((lengths.union(&lengths).collect().unwrap(), calls.load(Relaxed)), (vec![1, 1, 2, 2], 2));
    let cached = lengths.cache();
    assert_eq!((cached.reduce(|a, b| a + b).unwrap(), cached.take(1).unwrap()), (Some(3), vec![1]));
    assert_eq!(calls.load(Relaxed), 4);
}

#[test]
fn an_empty_input_replaces_rows_only_if_that_is_meant() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let mut settings = Settings { overwrite: true, ..Settings::default() };
    settings.options.skip_bad_records = 9;
    let numbers = |text: &str| {
        let lines = read_text(file(dir.path(), "in", text)).with(settings.clone());
        lines.try_map(|line| Ok(line.parse::<u32>()?))
    };

    numbers("1\nrye\n").write(&out).unwrap();
    for (text, error) in [("", "an input has no records"), ("rye\n", "all records of an input or a step were skipped")]
    {
        let message = numbers(text).write(&out).unwrap_err().to_string();
        assert!(message.contains(error) && message.contains("allow_empty"), "{message}");
        assert_eq!(read_text(&out).collect().unwrap(), ["1"]);
    }

    assert!(numbers("").allow_empty().write(&out).unwrap().counters.is_empty());
    assert_eq!(read_text(&out).count().unwrap(), 0);

    numbers("1\n").write(&out).unwrap();
    let dropped = numbers("1\n").filter(|_| false).cache();
    assert_eq!(dropped.write(&out).unwrap().output_records, 0);
}
