//! Chains of steps in Rust, compared with plain code. The simulator runs them as the tasks of a cluster.

use std::collections::BTreeSet;

use gristmill_engine::app::{Bytes, Chunk};
use gristmill_engine::chain::{Chain, Dataset, Pairs, Rounds, Source};
use gristmill_engine::error::Error;
use gristmill_engine::job::{Job, Report, Target};
use gristmill_engine::registry::{Entry, Files};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::world::{Run, Shape, World, any_run, cases};

type Build = fn(&mut Chain);

#[derive(clap::Args)]
struct NoFlags {}

fn job(build: Build) -> Result<Box<dyn Job>, String> {
    let entry = Entry::chain("test", move |_: NoFlags, chain| build(chain));
    entry.job(&entry.command().get_matches_from(["test"]), Files::Here).map_err(|e| e.to_string())
}

fn run(build: Build, text: &[u8], run: Run) -> (Report, Vec<u8>) {
    let world = World::of(&[text]);
    let done = world.stream(&*job(build).unwrap(), Shape::parts(1), run);
    assert_eq!(world.left(), ["in"], "no dataset is left");
    done
}

fn failure(build: Build, text: &[u8]) -> Error {
    let world = World::of(&[text]);
    let target = Target::Folder { path: world.output(), overwrite: false };
    let e = world.run_to(&*job(build).unwrap(), &world.options(Shape::parts(1), Run::tight()), 2, target).unwrap_err();
    assert_eq!(world.left(), ["in"], "no output and no dataset is left");
    e
}

/// Maps lines such as `Lkey value` that begin with `side`.
fn side(side: u8) -> impl Fn(&Chunk<'_>, &mut Pairs<'_, Bytes>) + Send + Sync {
    move |chunk, out| {
        for line in chunk.records().filter_map(|line| line.strip_prefix(&[side])) {
            let space = line.iter().position(|byte| *byte == b' ').unwrap();
            out.emit(&line[..space], &line[space + 1..]);
        }
    }
}

/// The pairs of the lines that begin with `L` and with `R`. Their folders are `2` and `10`, so a join
/// reads the right side first.
fn sides(chain: &mut Chain) -> (Dataset<Bytes>, Dataset<Bytes>) {
    let input = chain.input("in");
    let copy =
        |of: Dataset<Bytes>| -> Source<Bytes> { of.map(|key, value, out: &mut Pairs<Bytes>| out.emit(key, value)) };
    let first = chain.map("first", input.map(side(b'L')));
    let left = chain.map("left", copy(first));
    let start = chain.map("start", input.map(side(b'R')));
    (left, chain.repeat(start, Rounds::exactly(7), |chain, before| chain.map("right", copy(before))))
}

type Pair = (Vec<u8>, Vec<u8>);

/// Pairs with few keys, with the bytes that datasets escape, and with lengths around that of a short prefix.
fn pairs() -> impl Strategy<Value = Vec<Pair>> {
    let bytes = |most| vec(prop::sample::select(&b"a\xf5\xf6\xff"[..]), 0..most);
    let string = |most| prop_oneof![9 => bytes(most), 1 => (253..257_usize).prop_map(|n| vec![b'a'; n])];
    vec((string(3), string(20)), 0..40)
}

fn text(left: &[Pair], right: &[Pair]) -> Vec<u8> {
    let line = |side: u8| move |(key, value): &Pair| [&[side], &key[..], b" ", value, b"\n"].concat();
    left.iter().flat_map(line(b'L')).chain(right.iter().flat_map(line(b'R'))).collect()
}

/// The lines of an inner join, in the order of the left pairs.
fn joined(left: &[Pair], right: &[Pair]) -> Vec<u8> {
    let both =
        left.iter().flat_map(|left| right.iter().filter(|right| right.0 == left.0).map(move |right| (left, right)));
    both.flat_map(|((key, left), (_, right))| [&key[..], b"\t", left, b"\t", right, b"\n"].concat()).collect()
}

proptest! {
    #![proptest_config(cases(24))]

    #[test]
    fn a_join_has_the_values_of_both_sides_in_input_order(mut left in pairs(), right in pairs(), how in any_run(4000)) {
        fn build(chain: &mut Chain) {
            let (left, right) = sides(chain);
            chain.join("joined", left, right, |key, lefts, rights, out: &mut Pairs<(Bytes, Bytes)>| {
                out.count("values", (lefts.len() + rights.len()) as u64);
                lefts.iter().for_each(|left| rights.iter().for_each(|right| out.emit(key, (left, right))));
            });
        }
        let (report, got) = run(build, &text(&left, &right), how);
        left.sort_by(|a, b| a.0.cmp(&b.0));
        prop_assert_eq!(got, joined(&left, &right));
        prop_assert_eq!(report.counters.get("values").copied().unwrap_or(0), (left.len() + right.len()) as i64);
    }

    #[test]
    fn a_lookup_finds_all_values_of_a_key(left in pairs(), right in pairs(), how in any_run(4000)) {
        fn build(chain: &mut Chain) {
            let (left, right) = sides(chain);
            let both = left.map_with(right, |key, left, rights, out: &mut Pairs<(Bytes, Bytes)>| {
                assert!(rights.all(key).eq(rights.iter().filter(|pair| pair.0 == key).map(|pair| pair.1)));
                rights.all(key).for_each(|right| out.emit(key, (left, right)));
            });
            chain.map("joined", both);
        }
        prop_assert_eq!(run(build, &text(&left, &right), how).1, joined(&left, &right));
    }

    #[test]
    fn an_inner_join_has_the_order_of_its_larger_source(left in pairs(), right in pairs(), how in any_run(4000)) {
        fn build(chain: &mut Chain) {
            let (left, right) = sides(chain);
            chain.inner_join("joined", left, right, |key, l, r, out: &mut Pairs<(Bytes, Bytes)>| out.emit(key, (l, r)));
        }
        let (report, got) = run(build, &text(&left, &right), how);
        let want = match report.steps[4].broadcast.as_deref() {
            Some("right") => joined(&left, &right),
            _ => right.chunks(1).flat_map(|right| joined(&left, right)).collect(),
        };
        prop_assert_eq!(got, want);
    }
}

#[test]
#[ignore = "slow"]
fn a_join_sorts_only_if_no_source_that_it_may_broadcast_is_small() {
    /// Parses lines such as `Lkey 7` into the number n, with n MiB of padding.
    fn padded(chain: &mut Chain) -> [Source<(u64, Bytes)>; 2] {
        let pad = |key: &[u8], n: &[u8], out: &mut Pairs<(u64, Bytes)>| {
            let n: u64 = str::from_utf8(n).unwrap().parse().unwrap();
            out.emit(key, (n, &vec![0; (n as usize) << 20]));
        };
        <[_; 2]>::from(sides(chain)).map(|side| side.map(pad))
    }
    let inner: Build = |chain| {
        let [left, right] = padded(chain);
        chain.inner_join("both", left, right, |key, l, r, out: &mut Pairs<(u64, u64)>| out.emit(key, (l.0, r.0)));
    };
    let outer: Build = |chain| {
        let [left, right] = padded(chain);
        chain.left_join("both", left, right, |key, l, r, out: &mut Pairs<(u64, u64)>| {
            out.emit(key, (l.0, r.map_or(99, |r| r.0)));
        });
    };
    for (build, pads, broadcast, want) in [
        (inner, [0, 65], Some("left"), "a 1 3, b 2 4, b 2 5"),
        (inner, [65, 0], Some("right"), "b 2 4, b 2 5, a 1 3"),
        (inner, [65, 65], None, "a 1 3, b 2 4, b 2 5"),
        (outer, [0, 9], Some("right"), "b 2 4, b 2 5, c 0 99, a 1 3"),
        (outer, [0, 65], None, "a 1 3, b 2 4, b 2 5, c 0 99"),
    ] {
        let text = format!("Lb 2\nLc {}\nLa 1\nRa 3\nRb 4\nRd {}\nRb 5\n", pads[0], pads[1]);
        let (report, got) = run(build, text.as_bytes(), Run::PLAIN);
        let got = String::from_utf8(got).unwrap().trim_end().replace('\t', " ").replace('\n', ", ");
        assert_eq!((report.steps[4].broadcast.as_deref(), &*got), (broadcast, want), "{pads:?}");
    }
}

#[test]
fn the_values_of_a_key_may_be_larger_than_memory() {
    fn build(chain: &mut Chain) {
        let (left, right) = sides(chain);
        chain.join("joined", left, right, |key, lefts, rights, out: &mut Pairs<(u64, u64)>| {
            let number = |value: &[u8]| str::from_utf8(value).unwrap().parse::<u64>().unwrap();
            assert!(lefts.iter().map(number).eq(0..lefts.len() as u64));
            out.emit(key, (lefts.iter().map(number).sum(), rights.iter().map(number).sum()));
        });
    }
    let lines = |side: char, count: u64| (0..count).flat_map(move |n| format!("{side}k {n:01000}\n").into_bytes());
    let text = Vec::from_iter(lines('L', 20_000).chain(lines('R', 1500)));
    assert_eq!(run(build, &text, Run::tight()).1, b"k\t199990000\t1124250\n");
}

/// Parses each line as a number, and sums the numbers with the line's text as the key.
fn numbers(chain: &mut Chain) -> Dataset<u64> {
    let lines = chain.input("in").map(|chunk, out: &mut Pairs<u64>| {
        chunk.records().for_each(|line| out.emit(line, str::from_utf8(line).unwrap().parse().unwrap()));
    });
    chain.fold("numbers", lines, |sum, n| *sum += n, |key, sum, out: &mut Pairs<u64>| out.emit(key, sum))
}

#[test]
fn rounds_end_by_a_counter_a_function_or_their_limit() {
    fn halve(chain: &mut Chain, rounds: Rounds<u64>) {
        let numbers = numbers(chain);
        chain.repeat(numbers, rounds, |chain, before| {
            chain.fold(
                "halves",
                before,
                |sum, n| *sum += n,
                |key, n, out: &mut Pairs<u64>| {
                    out.count("large", u64::from(n / 2 > 10));
                    out.emit(key, n / 2);
                },
            )
        });
    }
    let rounds = |build| {
        let (report, text) = run(build, b"7\n50\n50\n", Run::tight());
        (report.steps[1].rounds, String::from_utf8(text).unwrap())
    };
    assert_eq!(rounds(|chain| halve(chain, Rounds::exactly(2))), (2, "50\t25\n7\t1\n".into()));
    assert_eq!(rounds(|chain| halve(chain, Rounds::until_zero("large", 9))), (4, "50\t6\n7\t0\n".into()));
    assert_eq!(rounds(|chain| halve(chain, Rounds::until_zero("large", 3))).0, 3);
    let is_close = |chain: &mut Chain| halve(chain, Rounds::until(|before: u64, after: u64| before - after < 4, 9));
    assert_eq!(rounds(is_close), (5, "50\t3\n7\t0\n".into()));
}

#[test]
fn rounds_replace_their_start_wherever_a_step_reads_it() {
    type Add = fn(&mut Chain, Dataset<u64>, Dataset<u64>) -> Dataset<u64>;
    /// Each round makes `2 * before + constant`.
    fn doubled(chain: &mut Chain, add: Add) {
        let constant = numbers(chain);
        let ones = chain.map("ones", constant.map(|key, _, out: &mut Pairs<u64>| out.emit(key, 1)));
        chain.repeat(ones, Rounds::exactly(3), |chain, before| add(chain, before, constant));
    }
    let builds: [Build; 6] = [
        |chain| {
            doubled(chain, |chain, before, constant| {
                chain.inner_join("next", before, constant, |key, b, c, out: &mut Pairs<u64>| out.emit(key, 2 * b + c))
            })
        },
        |chain| {
            doubled(chain, |chain, before, constant| {
                // Only the left source has the key 3.
                let some =
                    constant.map(|key, c, out: &mut Pairs<u64>| out.emit(if c == 3 { b"other" } else { key }, c));
                chain.left_join("next", before, some, |key, b, c, out: &mut Pairs<u64>| {
                    out.emit(key, 2 * b + c.unwrap_or(3));
                })
            })
        },
        |chain| {
            doubled(chain, |chain, before, constant| {
                chain.join("next", before, constant, |key, b, c, out: &mut Pairs<u64>| {
                    out.emit(key, 2 * b.iter().sum::<u64>() + c.iter().sum::<u64>());
                })
            })
        },
        |chain| {
            doubled(chain, |chain, before, constant| {
                let twice = before.map(|key, n, out: &mut Pairs<(u64, u64)>| out.emit(key, (n, n)));
                chain.join("next", constant, twice, |key, c, b, out: &mut Pairs<u64>| {
                    out.emit(key, b.iter().map(|(m, n)| m + n).chain(c).sum());
                })
            })
        },
        |chain| {
            doubled(chain, |chain, before, constant| {
                let next = before
                    .map_with(constant, |key, b, c, out: &mut Pairs<u64>| out.emit(key, 2 * b + c.get(key).unwrap()));
                chain.map("next", next)
            })
        },
        |chain| {
            doubled(chain, |chain, before, constant| {
                let next = constant
                    .map_with(before, |key, c, b, out: &mut Pairs<u64>| out.emit(key, 2 * b.get(key).unwrap() + c));
                chain.map("next", next)
            })
        },
    ];
    for build in builds {
        assert_eq!(run(build, b"10\n3\n", Run::PLAIN).1, b"10\t78\n3\t29\n");
    }
}

#[test]
fn mistakes_are_found_before_the_job_starts() {
    let mistakes: [(Build, &str); 4] = [
        (|_| (), "a job needs an input"),
        (|chain| _ = (numbers(chain), numbers(chain)), "two inputs or steps have the name in"),
        (
            |chain| {
                let numbers = numbers(chain);
                chain.repeat(numbers, Rounds::exactly(2), |_, before| before);
            },
            "the function of repeat must add one step",
        ),
        (
            |chain| {
                let (left, right) = sides(chain);
                let looking = left.map_with(right, |_, _, _, _: &mut Pairs<()>| ());
                let copy = chain.map("copy", left.map(|_, _, _: &mut Pairs<()>| ()));
                chain.join("both", looking, copy, |_, _, _, _: &mut Pairs<()>| ());
            },
            "step both looks up keys, so it can map only one",
        ),
    ];
    for (build, message) in mistakes {
        let e = job(build).err().unwrap();
        assert!(e.contains(message), "{e}");
    }
}

#[test]
fn failures_name_their_step() {
    let of_lookup = |chain: &mut Chain| {
        let (left, right) = sides(chain);
        chain.map("both", left.map_with(right, |_, _, _, _: &mut Pairs<()>| ()));
    };
    // The table exceeds a third of 16 MiB only when its index is counted.
    let e = failure(of_lookup, &b"Rk v\n".repeat(300_000)).to_string();
    assert!(e.starts_with("step both: the result of step right is too large to look up keys in"), "{e}");
    let rejecting = |chain: &mut Chain| {
        let numbers = numbers(chain);
        chain.reduce("last", numbers, |key, _, out: &mut Pairs<()>| out.bad_record(key, "it is odd"));
    };
    assert_eq!(failure(rejecting, b"7\n9\n").to_string(), "step last: reduce failed at '7': it is odd");
    let e = failure(rejecting, b"seven\n").to_string();
    assert!(e.starts_with("the app panicked in map (step numbers, "), "{e}");
}

#[test]
fn a_step_that_only_maps_keeps_the_order_of_several_parts() {
    let text = Vec::from_iter((0..9000).flat_map(|n| format!("L{n} {n:01000}\n").into_bytes()));
    let build = |chain: &mut Chain| {
        let lines = chain.input("in").map(side(b'L'));
        chain.map("lines", lines);
    };
    let want = Vec::from_iter((0..9000).flat_map(|n| format!("{n}\t{n:01000}\n").into_bytes()));
    let mut parts = BTreeSet::new();
    for how in [Run::PLAIN, Run::tight()] {
        let (report, got) = run(build, &text, how);
        assert!(got == want && report.parts.len() == 3);
        parts.insert(Vec::from_iter(report.parts.iter().map(|part| part.bytes)));
    }
    assert_eq!(parts.len(), 1, "parts do not depend on the run");
}

#[test]
fn a_dataset_that_outgrows_its_memory_is_read_like_one_that_fits() {
    fn build(chain: &mut Chain) {
        let copies = numbers(chain).map(|_, sum, out: &mut Pairs<u64>| {
            (0..200_000_u32).for_each(|n| out.emit(&n.to_be_bytes(), sum + u64::from(n)));
        });
        let copies = chain.map("copies", copies);
        chain.reduce("sums", copies, |key, values, out: &mut Pairs<u64>| out.emit(key, values.iter().sum()));
    }
    let line = |n: u32| [&n.to_be_bytes()[..], format!("\t{}\n", 7 + 2 * n).as_bytes()].concat();
    let want = Vec::from_iter((0..200_000).flat_map(line));
    let runs = [Run::PLAIN, Run::tight(), Run { memory: 17 << 20, ..Run::tight() }];
    assert!(runs.into_iter().all(|how| run(build, b"3\n4\n", how).1 == want));
}

#[test]
fn threads_that_share_a_part_keep_the_order_of_its_chunks() {
    let text = Vec::from_iter((0..90_000).flat_map(|n| format!("L{n} {n}\n").into_bytes()));
    let build = |chain: &mut Chain| {
        let lines = chain.input("in").map(|chunk, out: &mut Pairs<Bytes>| {
            out.count("chunks", 1);
            side(b'L')(chunk, out);
        });
        chain.map("lines", lines);
    };
    let (report, got) = run(build, &text, Run { threads: 4, ..Run::PLAIN });
    assert!(got.into_iter().eq((0..90_000).flat_map(|n| format!("{n}\t{n}\n").into_bytes())));
    assert!(report.parts.len() == 1 && report.counters["chunks"] >= 16, "{report:?}");
}

#[test]
fn output_that_waits_for_earlier_chunks_goes_to_disk_beyond_memory() {
    let text = Vec::from_iter((0..20_000).flat_map(|n| format!("L{n} {n}\n").into_bytes()));
    let build = |chain: &mut Chain| {
        let long = chain.input("in").map(|chunk, out: &mut Pairs<Bytes>| {
            chunk.records().for_each(|line| out.emit(line, &[b'x'; 1000]));
        });
        chain.map("long", long);
    };
    let want = Vec::from_iter((0..20_000).flat_map(|n| format!("L{n} {n}\t{}\n", "x".repeat(1000)).into_bytes()));
    for (how, spills) in [(Run::PLAIN, false), (Run::tight(), true)] {
        let (report, got) = run(build, &text, Run { threads: 4, ..how });
        assert!(got == want && report.output_records == 20_000);
        assert_eq!(report.spilled_bytes > 8 << 20, spills, "{report:?}");
    }
}

#[test]
fn only_datasets_beyond_their_share_of_memory_become_files() {
    for (copies, files) in [(1, 0), (200_000, 0), (400_000, 1)] {
        // A pair takes 13 bytes, and datasets may have 4 MiB.
        let (world, how) = (World::of(&[b"7\n"]), Run { memory: 20 << 20, ..Run::tight() });
        let scratch = world.options(Shape::parts(1), how).scratch;
        let entry = Entry::chain("test", move |_: NoFlags, chain| {
            let copies =
                numbers(chain).map(move |key, n, out: &mut Pairs<u64>| (0..copies).for_each(|_| out.emit(key, n)));
            let (copies, scratch) = (chain.map("copies", copies), scratch.clone());
            chain.reduce("files", copies, move |key, _, out: &mut Pairs<u64>| {
                let mut folders = std::fs::read_dir(&scratch).unwrap().map(|entry| entry.unwrap().path());
                let is_datasets =
                    |path: &std::path::PathBuf| path.is_dir() && path.to_string_lossy().contains("gristmill-steps-");
                let datasets = folders.find(is_datasets).unwrap();
                out.emit(key, std::fs::read_dir(datasets).unwrap().count() as u64);
            });
        });
        let job = entry.job(&entry.command().get_matches_from(["test"]), Files::Here).unwrap();
        assert_eq!(world.stream(&*job, Shape::parts(1), how).1, format!("7\t{files}\n").into_bytes());
    }
}
