//! Tests of the built-in apps. Their expected results are computed by the simplest possible code, which shares nothing
//! with the engine.

use std::collections::{BTreeMap, BTreeSet};

use gristmill_engine::apps;

use super::{counted, lines, words};
use crate::harness::{Expected, Order, Test};

fn built_in(name: &str) -> Test {
    Test::new(apps::all().into_iter().find(|app| app.name() == name).expect("the app is built in"))
}

/// Expects an output with these lines, sorted within each part.
pub(super) fn in_order(lines: impl Iterator<Item = String>) -> Expected {
    Expected { order: Order::EachPart, ..lines.collect() }
}

pub(crate) fn word_count() -> Test {
    built_in("wordcount").reference(|files| counted(lines(files).flat_map(words)))
}

pub(crate) fn grep(text: &'static str) -> Test {
    let found = move |line: &&str| line.contains(text);
    built_in("grep").args([text, "--lines"]).reference(move |files| lines(files).filter(found).collect())
}

pub(crate) fn sort() -> Test {
    built_in("sort").reference(|files| Expected { order: Order::Whole, ..lines(files).collect() })
}

pub(crate) fn distinct() -> Test {
    built_in("distinct").args(["--count"]).reference(|files| counted(lines(files)))
}

pub(super) fn index() -> Test {
    built_in("index").reference(|files| {
        let mut found = BTreeMap::<&str, BTreeSet<&str>>::new();
        for (name, text) in files {
            for word in words(str::from_utf8(text).expect("inputs are ASCII")) {
                found.entry(word).or_default().insert(name);
            }
        }

        in_order(found.into_iter().map(|(word, names)| {
            let names: Vec<&str> = names.into_iter().collect();
            format!("{word}\t{}", names.join(","))
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_apps_have_no_mistake_and_equal_their_references() {
        // Check only locally: a unit test that starts a cluster makes the compiler optimise all cluster code a second
        // time.
        let reading = |test: Test| test.input("a", "the cat\nand the dog\n").input("b", "the cat\n");
        let check = |test: Test| reading(test).check_locally().unwrap().lines.unwrap();
        assert_eq!(check(word_count()), ["and\t1", "cat\t2", "dog\t1", "the\t3"]);
        assert_eq!(check(grep("cat")), ["the cat", "the cat"]);
        assert_eq!(check(sort()), ["and the dog", "the cat", "the cat"]);
        assert_eq!(check(distinct()), ["and the dog\t1", "the cat\t2"]);
        assert_eq!(check(index())[1..3], ["cat\tin/a/00000,in/b/00000", "dog\tin/a/00000"]);
    }
}
