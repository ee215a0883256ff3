//! Folding jobs in which most keys are new, so that tables are drained instead of grown.

use std::collections::BTreeMap;

use gristmill_engine::job::{Options, Target};

use crate::builtin::job;
use crate::naive::hashed_parts;
use crate::world::{Run, Shape, World, parts};

#[test]
fn drained_keys_are_counted_in_memory_in_the_input_and_in_runs() {
    // Short, long and very long lines. A fifth of them recur after the table was drained.
    let width = |n: usize| if n.is_multiple_of(1000) { 250 + n / 1000 % 10 } else { n % 40 };
    let lines = (0..360_000).map(|n| n % 300_000).map(|n| format!("{n:w$}", w = width(n)));
    let (mut text, mut counts) = (String::new(), BTreeMap::<String, u64>::new());
    for line in lines {
        text.extend([&line, "\n"]);
        *counts.entry(line).or_default() += 1;
    }
    let world = World::of(&[text]);
    // Keys without counts are smaller, and spill only with less memory.
    for (flags, tight) in [(vec!["--count".to_string()], 44 << 20), (Vec::new(), 34 << 20)] {
        let ending = |count: &u64| if flags.is_empty() { "\n".to_string() } else { format!("\t{count}\n") };
        let record =
            |(line, count): (&String, &u64)| (line.clone().into_bytes(), (line.clone() + &ending(count)).into_bytes());
        let want = hashed_parts(3, counts.iter().map(record));
        for (memory, page_cache, spills) in [(1 << 30, 0, false), (1 << 30, 1 << 30, false), (tight, 1 << 30, true)] {
            let options = Options { page_cache, ..world.options(Shape::parts(3), Run { memory, ..Run::PLAIN }) };
            let target = Target::Folder { path: world.output(), overwrite: true };
            let report = world.run_to(&*job("distinct", &flags), &options, 1, target).unwrap();
            assert!(parts(&world.output()) == want, "{flags:?} {options:?}");
            assert_eq!(report.spilled_runs > 0, spills, "{flags:?} {options:?}");
        }
    }
}
