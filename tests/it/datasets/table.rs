//! Compares each operation with plain code, for each kind of key and value, at three sizes, locally and on a simulated
//! cluster. `GRISTMILL_SEED` selects a subset of the large and the simulated cases; `GRISTMILL_LONG=1` runs all.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;
use std::sync::Arc;

use chrono::{DateTime, Datelike as _, FixedOffset, NaiveDate, Utc};
use gristmill::dataset::{Dataset, OutputFormat, Record, Settings, from_iter, read_parquet, read_text};
use gristmill_sim::Test;
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};

use super::Caseless;
use crate::program::Folder;

trait Kind: Record + Ord + Clone + Debug + Send + Sync {}

impl<T: Record + Ord + Clone + Debug + Send + Sync> Kind for T {}

/// A key of a result, and the rest as text.
type Row<K> = (K, String);
/// An operation's name, whether its result is ordered, and its implementations over two datasets and over two vectors.
type Operation<K, V> = (
    &'static str,
    bool,
    fn(&Dataset<(K, V)>, &Dataset<(K, V)>) -> Dataset<Row<K>>,
    fn(&[(K, V)], &[(K, V)]) -> Vec<Row<K>>,
);

fn row<K, T: Debug>((key, rest): (K, T)) -> Row<K> {
    (key, format!("{rest:?}"))
}

fn by_key<K: Kind, V: Kind, T: Debug>(pairs: &[(K, V)], f: fn(Vec<V>) -> T) -> Vec<Row<K>> {
    groups(pairs).into_iter().map(|(key, values)| row((key, f(values)))).collect()
}

fn groups<K: Kind, V: Kind>(pairs: &[(K, V)]) -> BTreeMap<K, Vec<V>> {
    let mut groups = BTreeMap::<K, Vec<V>>::new();
    pairs.iter().cloned().for_each(|(key, value)| groups.entry(key).or_default().push(value));
    groups
}

fn sorted<K: Kind, V: Kind>(pairs: &[(K, V)], descends: bool) -> Vec<Row<K>> {
    let mut pairs = pairs.to_vec();
    pairs.sort_by(|a, b| if descends { b.0.cmp(&a.0) } else { a.0.cmp(&b.0) });
    pairs.into_iter().map(row).collect()
}

/// A reference join. `keeps` says whether the unmatched pairs of the left and the right side are kept.
fn joined<K: Kind, V: Kind>(left: &[(K, V)], right: &[(K, V)], keeps: [bool; 2]) -> Vec<Row<K>> {
    let (lefts, rights, mut rows) = (groups(left), groups(right), Vec::new());
    for (key, value) in left {
        match rights.get(key) {
            Some(others) => rows.extend(others.iter().map(|other| row((key.clone(), (Some(value), Some(other)))))),
            None => rows.extend(keeps[0].then(|| row((key.clone(), (Some(value), None::<V>))))),
        }
    }
    let unmatched = right.iter().filter(|(key, _)| keeps[1] && !lefts.contains_key(key));
    rows.extend(unmatched.map(|(key, value)| row((key.clone(), (None::<V>, Some(value))))));
    rows
}

fn len(value: &impl Debug) -> u64 {
    format!("{value:?}").len() as u64
}

fn operations<K: Kind, V: Kind>() -> [Operation<K, V>; 22] {
    [
        ("cache", true, |d, _| d.cache().map(row), |x, _| x.iter().cloned().map(row).collect()),
        ("sort_by", true, |d, _| d.sort_by(|pair| pair.0.clone()).map(row), |x, _| sorted(x, false)),
        ("descending", true, |d, _| d.sort_by_descending(|pair| pair.0.clone()).map(row), |x, _| sorted(x, true)),
        ("group_by_key", true, |d, _| d.group_by_key().map(row), |x, _| by_key(x, |values| values)),
        ("count_by_key", true, |d, _| d.count_by_key().map(row), |x, _| by_key(x, |values| values.len())),
        (
            "count_by_value",
            true,
            |d, _| d.map(|pair| pair.0).count_by_value().map(row),
            |x, _| by_key(x, |all| all.len()),
        ),
        ("distinct", true, |d, _| d.map(|pair| pair.0).distinct().map(|key| row((key, ()))), |x, _| by_key(x, drop)),
        (
            "sum_by_key",
            true,
            |d, _| d.map_values(|value| len(&value)).sum_by_key().map(row),
            |x, _| by_key(x, |values| values.iter().map(len).sum::<u64>()),
        ),
        ("min_by_key", true, |d, _| d.min_by_key().map(row), |x, _| by_key(x, |all| all.into_iter().min().unwrap())),
        (
            "reduce_by_key",
            true,
            |d, _| d.reduce_by_key(V::max).map(row),
            |x, _| by_key(x, |all| all.into_iter().max().unwrap()),
        ),
        ("concat", true, |d, e| d.concat(e).map(row), |x, y| x.iter().chain(y).cloned().map(row).collect()),
        ("sample", true, |d, _| d.sample(1.0, 7).map(row), |x, _| x.iter().cloned().map(row).collect()),
        (
            "keys",
            true,
            |d, _| d.keys().map(|key| row((key, ()))),
            |x, _| x.iter().map(|pair| row((pair.0.clone(), ()))).collect(),
        ),
        (
            "aggregate_by_key",
            true,
            |d, _| d.aggregate_by_key(0, |sum, value| sum + len(&value), |a, b| a + b).map(row),
            |x, _| by_key(x, |values| values.iter().map(len).sum::<u64>()),
        ),
        (
            "top_by_key",
            true,
            |d, _| d.top_by_key(1, len).map(row),
            |x, _| by_key(x, |all| Vec::from_iter(all.into_iter().rev().max_by_key(len))),
        ),
        ("shuffle", false, |d, _| d.shuffle(7).map(row), |x, _| x.iter().cloned().map(row).collect()),
        ("union", false, |d, e| d.union(e).map(row), |x, y| x.iter().chain(y).cloned().map(row).collect()),
        (
            "join",
            false,
            |d, e| d.join(e).map_values(|(l, r)| (Some(l), Some(r))).map(row),
            |x, y| joined(x, y, [false; 2]),
        ),
        (
            "left_join",
            false,
            |d, e| d.left_join(e).map_values(|(l, r)| (Some(l), r)).map(row),
            |x, y| joined(x, y, [true, false]),
        ),
        (
            "right_join",
            false,
            |d, e| d.right_join(e).map_values(|(l, r)| (l, Some(r))).map(row),
            |x, y| joined(x, y, [false, true]),
        ),
        ("full_join", false, |d, e| d.full_join(e).map(row), |x, y| joined(x, y, [true; 2])),
        (
            "map_with",
            true,
            |d, e| d.map_with(e, |(key, _), table| row((key.clone(), table.get(&key)))),
            |x, y| {
                let table = groups(y);
                x.iter().map(|(key, _)| row((key.clone(), table.get(key).map(|values| &values[0])))).collect()
            },
        ),
    ]
}

/// Runs all cases for one key and value type. `key` and `value` build them from a number; two numbers
/// may give equal keys.
fn check<K: Kind, V: Kind>(key: fn(usize) -> K, value: fn(usize) -> V) {
    let is_long = std::env::var_os("GRISTMILL_LONG").is_some();
    let (folder, chosen) = (Folder::new(), crate::share::seed() + std::any::type_name::<(K, V)>().len());
    let pair =
        move |line: &str| line.split_once(' ').map(|(k, v)| (key(k.parse().unwrap()), value(v.parse().unwrap())));
    for size in [3, 300, 30_000] {
        // Each side has keys that the other lacks.
        let keys = 2.max(size / 3);
        let left: String = (0..size).map(|n| format!("{} {n}\n", n * 7919 % keys)).collect();
        let right: String = (keys / 2..keys + 2).map(|n| format!("{n} {n}\n")).collect();
        let [x, y] = [&left, &right].map(|text| Vec::from_iter(text.lines().flat_map(pair)));
        // Equal keys may print differently, so results show each key's rank instead of the key.
        let ranks = Arc::new(Vec::from_iter(groups(&[&x[..], &y].concat()).into_keys()));
        let line = move |(key, rest): Row<K>| format!("{} {rest}", ranks.binary_search(&key).unwrap());
        let mut settings = Settings::default();
        settings.options.chunk = size * 2;
        let files = [folder.file("left", &left), folder.file("right", &right)];
        let [d, e] = files.map(|path| read_text(path).with(settings.clone()).flat_map(pair));
        let [named_d, named_e] = ["left", "right"].map(|name| read_text(name).flat_map(pair));
        for (n, (name, is_ordered, on_datasets, on_vectors)) in operations::<K, V>().into_iter().enumerate() {
            let is_chosen = is_long || (n + chosen) % 22 == 0;
            let mut wanted = Vec::from_iter(on_vectors(&x, &y).into_iter().map(&line));
            if size < 30_000 || is_chosen {
                let mut got = Vec::from_iter(on_datasets(&d, &e).collect().unwrap().into_iter().map(&line));
                if !is_ordered {
                    got.sort();
                    wanted.sort();
                }
                assert!(got == wanted, "{name} of {size}: {:?}", got.iter().zip(&wanted).find(|(a, b)| a != b));
            }
            // `Test` maps its input many times, in small pieces, so the largest size is skipped.
            if size < 30_000 && is_chosen {
                let test = Test::new(on_datasets(&named_d, &named_e).map(line.clone())).input("left", &left);
                let reads_both = name.ends_with("join") || ["union", "concat", "map_with"].contains(&name);
                let mut got = if reads_both { test.input("right", &right) } else { test }.seeds(0..1).check();
                got.sort();
                wanted.sort();
                assert!(got == wanted, "{name} of {size} on a cluster");
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Event {
    Click,
    Buy { cents: i64, note: Option<String> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Level {
    High = 2,
    Low = 1,
}

fn instant(millis: usize) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(millis as i64).unwrap()
}

#[test]
fn lists_limits_and_summaries() {
    let numbers = from_iter((0..30_000).map(|n| (n.to_string(), n % 1000 - 7)));
    let values = numbers.values();
    assert_eq!(numbers.limit(3).keys().collect().unwrap(), ["0", "1", "2"]);
    let summaries = |values: &Dataset<i32>| {
        let [first, min, max] = [values.first(), values.min(), values.max()].map(Result::unwrap);
        (first, min, max, values.sum().unwrap(), values.mean().unwrap())
    };
    assert_eq!(summaries(&values), (Some(-7), Some(-7), Some(992), 14_775_000, Some(492.5)));
    assert_eq!(summaries(&values.limit(0)), (None, None, None, 0, None));
}

#[test]
fn a_sample_depends_on_its_seed_and_the_places_of_records_alone() {
    let (folder, text) = (Folder::new(), String::from_iter((0..20_000).map(|n| format!("{}\n", n % 10))));
    let sample = |seed, threads, chunk| {
        let mut settings = Settings { threads, ..Settings::default() };
        settings.options.chunk = chunk;
        read_text(folder.file("digits", &text)).with(settings).sample(0.1, seed).collect().unwrap()
    };
    let mut first = sample(1, 1, 1 << 20);
    assert!((1800..2200).contains(&first.len()) && first == sample(1, 16, 999) && first != sample(2, 1, 1 << 20));
    first.sort();
    assert_eq!(Test::new(read_text("digits").sample(0.1, 1)).input("digits", &text).seeds(0..1).check(), first);
}

#[test]
fn a_shuffle_mixes_all_records_by_its_seed() {
    let shuffled = |seed, threads| {
        from_iter(0..30_000).with(Settings { threads, ..Settings::default() }).shuffle(seed).collect().unwrap()
    };
    let first = shuffled(1, 1);
    assert!(first == shuffled(1, 16) && first != shuffled(2, 1));
    let stayed = first[..15_000].iter().filter(|n| **n < 15_000).count();
    let ascents = first.windows(2).filter(|pair| pair[0] < pair[1]).count();
    assert!((7_200..7_800).contains(&stayed) && (14_700..15_300).contains(&ascents), "{stayed} {ascents}");
}

#[test]
fn partitions_are_read_back_as_columns() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Sale {
        n: u32,
        city: String,
    }
    let (folder, sales) = (Folder::new(), || (0..3000).map(|n| Sale { n, city: format!("a/{}", n % 3) }));
    let out = folder.file("in", "").with_file_name("sales");
    from_iter(sales()).write_partitioned(&out, OutputFormat::Parquet, &["city"]).unwrap();
    assert!(out.join("city=a%2F2").is_dir());
    assert_eq!(read_parquet::<Sale>(&out).sort_by(|sale| sale.n).collect().unwrap(), Vec::from_iter(sales()));
}

#[test]
fn parquet_keeps_dates_and_decimals_and_may_be_empty() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Sale {
        day: NaiveDate,
        at: Option<DateTime<Utc>>,
        prices: Vec<Decimal>,
    }
    let sale = |n: i64| Sale {
        day: NaiveDate::MIN.with_year(2026).unwrap(),
        at: DateTime::from_timestamp(n, 0),
        prices: vec![Decimal::new(n, 1 + n as u32)],
    };
    let folder = Folder::new();
    let path = |name| folder.file("in", "").with_file_name(name);
    from_iter([sale(0), sale(1)]).write_parquet(path("sales")).unwrap();
    assert_eq!(read_parquet::<Sale>(path("sales")).collect().unwrap(), [sale(0), sale(1)]);
    // Checks the column types: only a decimal column has a fixed scale, and only a timestamp column
    // prints UTC like this.
    let as_text = read_parquet::<BTreeMap<String, serde_json::Value>>(path("sales"))
        .map(|row| format!("{} {}", row["at"], row["prices"]));
    assert_eq!(as_text.first().unwrap().unwrap(), r#""1970-01-01T00:00:00+00:00" ["0.00"]"#);
    let unfit = read_parquet::<BTreeMap<String, u32>>(path("sales")).count().unwrap_err().to_string();
    assert!(unfit.contains("expected u32") && unfit.contains(r#"string "2026-01-01""#), "{unfit}");
    let far = from_iter([Sale { day: NaiveDate::MAX, ..sale(0) }]).write_parquet(path("far")).unwrap_err().to_string();
    assert!(far.contains("a date must lie in the years 1 to 9999"), "{far}");
    read_parquet::<Sale>(path("sales")).filter(|_| false).write_parquet(path("none")).unwrap();
    assert_eq!(read_parquet::<Sale>(path("none")).count().unwrap(), 0);
}

#[test]
#[ignore = "slow"]
fn derived_types() {
    let event =
        |n: usize| if n.is_multiple_of(5) { Event::Click } else { Event::Buy { cents: 9 - n as i64, note: None } };
    check(move |n| (format!("{}\0", n % 7), n as i32 - 50), event);
}

#[test]
#[ignore = "slow"]
fn timestamps_with_and_without_fractions() {
    check(|n| instant(n * 500), |n| BTreeMap::from([(n % 3, vec![n])]));
}

#[test]
#[ignore = "slow"]
fn one_instant_in_several_zones() {
    check(
        |n| instant(n / 2 * 3_600_000).with_timezone(&FixedOffset::east_opt((n % 5) as i32 * 3600).unwrap()),
        |n| NaiveDate::from_epoch_days(n as i32).unwrap(),
    );
}

#[test]
#[ignore = "slow"]
fn decimals_of_several_scales() {
    check(|n| Decimal::new((n as i64 / 2 - 9) * [5, 50][n % 2], 1 + n as u32 % 2), |n| Decimal::new(n as i64, 2));
}

#[test]
#[ignore = "slow"]
fn orders_that_differ_from_the_fields() {
    check(|n| ([Level::High, Level::Low][n % 2], Reverse(n)), |n| PathBuf::from(format!("a{}{n}", ["/", "-"][n % 2])));
}

#[test]
#[ignore = "slow"]
fn an_equality_of_its_own() {
    check(|n| Caseless(format!("{}{}", ["mill", "MILL"][n % 2], n / 2)), instant);
}
