//! What Python functions return: values that are not plain, results that are ambiguous, keys of all types, and joins.

use super::outside;
use crate::program::{Ended, Folder};

const IMPORTS: &str = "import enum, uuid\nfrom collections import namedtuple\nfrom dataclasses import dataclass\n\
                       from datetime import *\nfrom decimal import Decimal\n";

/// Runs a job over one line.
fn once(code: &str, args: &str) -> Ended {
    let f = Folder::new();
    f.file("in", "x\n");
    f.job(&format!("{IMPORTS}{code}\n"), &format!("in {args}"))
}

fn mapped(body: &str, more: &str) -> Ended {
    once(&format!("def map(_, line):\n    {body}\n{more}"), "")
}

#[test]
fn dictionaries_stay_json_whatever_they_hold() {
    let value = "{'on': date(2026, 1, 2), 'sum': Decimal('2.50'), 'ids': {2, 1}, (1, 2): None, 'half': '\\ud83d'}";
    let want = r#"{"on": "2026-01-02", "sum": "2.50", "ids": [1, 2], "[1, 2]": null, "half": "\ud83d"}"#;
    assert_eq!(mapped(&format!("yield 'k', {value}"), "").silent(), format!("k\t{want}\n"));
    assert_eq!(mapped("yield date(2026, 1, 2), Decimal('2.50')", "").silent(), "2026-01-02\t2.50\n");
    mapped("yield 'k', [1j]", "").refused("a value of type complex");
    mapped("yield 'k', (n for n in [1])", "def reduce(k, v): pass").refused("pickled");
    once("def map(_, line):\n    yield 'k', iter([1])", "--map-only").refused("has no text of its own");
}

#[test]
fn arrays_are_written_whole_and_can_be_combined() {
    let python = outside();
    let code = "import numpy\ndef map(_, line):\n    yield from [(numpy.int8(0), (numpy.ones(2000), 1))] * 2\n\
                def combine(key, values):\n    return sum(v for v, _ in values), len(values)\n\
                def reduce(key, values):\n    yield values[0][0]\n    yield {'n': numpy.int64(values[0][1])}";
    let done = once(code, &format!("--python {}", python.display()));
    assert_eq!(done.silent(), format!("0\t[{}]\n0\t{{\"n\": 2}}\n", vec!["2.0"; 2000].join(", ")));
}

#[test]
fn lines_that_cannot_be_read_back_get_a_note() {
    assert_eq!(mapped("yield 'k', 'a\\nb'", "").noted("line feeds"), "k\ta\nb\n");
    assert_eq!(mapped("yield None, 1; yield 'k', 2", "").noted("the key None"), "1\nk\t2\n");
    assert_eq!(mapped("yield None, 1; yield None, 2", "").silent(), "1\n2\n");
}

#[test]
#[ignore = "slow"]
fn ambiguous_results_are_refused() {
    for flag in ["", "--map-only"] {
        for body in ["yield {'a': 1, 'b': 2}", "yield 'no'", "yield {1, 2}", "return [('a', 1), 'no']"] {
            once(&format!("def map(_, line):\n    {body}"), flag).refused("`yield None, value`");
        }
    }
    mapped("return ('a', 1), ('b', 2)", "").refused("`yield key, value`");
    assert_eq!(mapped("return ('a', 1, 2), (3, 4)", "").silent(), "[\"a\", 1, 2]\t[3, 4]\n");
    assert_eq!(mapped("yield 'k', 1", "def combine(key, values): return list(values)").silent(), "k\t1\n");
    mapped("yield 'k', [1]", "def combine(key, values): return sum(values, [])").silent();
    let named = "Pair = namedtuple('Pair', 'a b')\ndef reduce(key, values): return Pair";
    assert_eq!(mapped("yield 'k', 1", &format!("{named}(5, 6)")).silent(), "k\t[5, 6]\n");
    assert_eq!(mapped("yield 'k', 1", &format!("{named}(key, 6)")).silent(), "k\t6\n");
}

#[test]
#[ignore = "slow"]
fn keys_of_all_types_are_grouped_and_sorted_as_in_python() {
    let types = "Spot = namedtuple('Spot', 'x y')\nGrain = enum.Enum('Grain', 'rye oats')\n\
                 @dataclass(frozen=True, order=True)\nclass Sack:\n    kg: Decimal\n";
    for keys in [
        "[date(999, 1, 1), date(2026, 1, 9), date(2026, 1, 10)]",
        "[datetime(1960, 1, 1), datetime(2026, 1, 1), datetime(2026, 1, 1, 0, 0, 0, 1)]",
        "[datetime(2026, 1, 1, 5, tzinfo=timezone(timedelta(hours=5))), datetime(2026, 1, 1, 1, tzinfo=timezone.utc)]",
        "[time(9), time(10)]",
        "[timedelta(-1), timedelta(0, 1)]",
        "[Decimal('-1.1'), -1, Decimal('-1e-400'), Decimal('0.1'), 0.1, Decimal('0.1000000000000000056'), Decimal('2.50'), \
         10, 10**20, Decimal('100000000000000000000.5'), 10**20 + 1]",
        "[(Decimal('0.1'), 2), (Decimal('0.10000000000000000001'), 1), (1, date(2026, 1, 1))]",
        "[frozenset(), frozenset([None, 'a', 1]), frozenset('ab'), frozenset('ac')]",
        "[Spot(1, 'b'), Spot(2, 'a')]",
        "[Grain.rye, Grain.oats]",
        "[Sack(Decimal('9.9')), Sack(Decimal(10))]",
        "[uuid.UUID(int=9), uuid.UUID(int=256)]",
    ] {
        let functions = "def map(_, line):\n    return [(key, 1) for key in KEYS[::-1]]\ndef twice(key, n):\n    return [(key, n)] * 2\n\
                         def reduce(key, values):\n    n = KEYS.index(key)\n    return None, [n, type(key) is type(KEYS[n]), len(values)]\n\
                         steps = [step(map=map), step(map=twice, reduce=reduce)]\n";
        let done = once(&format!("{types}KEYS = {keys}\n{functions}"), "");
        let want: String = (0..done.result().lines().count().max(2)).map(|n| format!("[{n}, true, 2]\n")).collect();
        assert_eq!(done.out, want, "{keys}");
    }
    let equal = "return [(Decimal('1.10'), 1), (Decimal('1.1'), 1), (Decimal(2), 1), (2, 1)]";
    assert_eq!(mapped(equal, "def reduce(key, values): return sum(values)").silent(), "1.10\t2\n2\t2\n");
}

/// Joins two JSON inputs, once with a broadcast and once without, and returns both outcomes.
fn joined(left: &str, right: &str, join: &str) -> [Ended; 2] {
    let f = Folder::new();
    f.file("a", left);
    f.file("b", right);
    let code = format!(
        "inputs = {{'a': 'json', 'b': 'json'}}\ndef by(_, row):\n    yield row['k'], row\n\
         def both(key, a, b):\n    {join}\nsteps = [step(map=by, join=both)]\n"
    );
    let ends = ["", "--reducers 2"].map(|flag| f.job(&code, &format!("--input a=a --input b=b --json {flag}")));
    let is_broadcast = |done: &Ended| done.err.contains("broadcast") || done.err.contains("with a in memory");
    assert!(is_broadcast(&ends[0]) && !is_broadcast(&ends[1]), "{ends:?}");
    ends
}

#[test]
fn a_join_function_may_change_its_rows() {
    let rows = "{\"k\": 1, \"seen\": []}\n".repeat(2);
    for done in joined(&rows, &rows, "a['seen'].append(1); b['seen'].append(1); return len(a['seen'] + b['seen'])") {
        assert_eq!(done.result(), "1\t2\n".repeat(4));
    }
}

#[test]
fn a_join_of_keys_of_different_types_fails_and_missing_keys_match() {
    let rows = |quote| String::from_iter((0..9).map(|n| format!("{{\"k\": {quote}{n}{quote}}}\n"))) + "{\"k\": null}\n";
    for done in joined(&rows(""), &rows("\""), "return 'both'") {
        assert_eq!(done.code, Some(3));
        assert!(done.err.contains("cannot match keys of the types number and str"), "{done:?}");
    }
    for done in joined(&rows(""), &"{\"k\": null}\n".repeat(99), "return 'both'") {
        assert_eq!(done.result(), "both\n".repeat(99));
    }
    for done in joined("{\"k\": NaN}\n", "{\"k\": NaN}\n", "return 'both'") {
        assert_eq!((done.result(), done.err.contains("types")), ("nan\tboth\n", false));
    }
}

#[test]
fn combine_gets_the_values_of_many_batches_and_every_key() {
    let f = Folder::new();
    f.file("in", format!("{:>999}\n", "a").repeat(3000) + "b\n");
    let code = "def map(_, line):\n    yield line.strip(), 0\ndef combine(key, values):\n    return len(values)\n\
                def reduce(key, counts):\n    return [sum(counts), len(counts)]\n";
    assert_eq!(f.job(code, "in").silent(), "a\t[3000, 2]\nb\t[1, 1]\n");
}
