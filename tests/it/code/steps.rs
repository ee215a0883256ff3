//! Python jobs with steps on one machine: sequential steps, joins and repeated steps. Compares their results with plain
//! code, and checks the error messages for mistakes.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::program::{Ended, Folder, ended};

/// Maps a line to its first word and the rest.
const SPLIT: &str = "def split(_, line):\n    yield tuple(line.split(' ', 1))\n";

/// Runs a file, with temporary files in `tmp`. Checks that none is left there, except those of a failed task.
fn run(f: &Folder, code: &str, arguments: &str) -> Ended {
    f.file("job.py", code);
    std::fs::create_dir_all(f.path().join("tmp")).unwrap();
    let done = f.run(&format!("run python job.py --temp-dir tmp {arguments}"));
    assert!(f.names("tmp").iter().all(|name| name.starts_with("gristmill-failed-")), "{:?}", f.names("tmp"));
    done
}

#[track_caller]
fn result(f: &Folder, code: &str, arguments: &str) -> String {
    let done = run(f, code, arguments);
    assert_eq!(done.code, Some(0), "{}", done.err);
    done.out
}

/// The report of a job that writes to `out`.
#[track_caller]
fn report(f: &Folder, code: &str, arguments: &str) -> Value {
    serde_json::from_str(&result(f, code, &format!("{arguments} -o out --overwrite --json"))).unwrap()
}

/// One key has a third of the values, and `reduce` is slower than the engine.
#[test]
#[ignore = "slow"]
fn a_skewed_join_of_ten_times_the_size_takes_no_more_memory() {
    let f = Folder::new();
    f.file("few", "0 a\n");
    let code = format!(
        "import time\ninputs = ['few', 'many']\n{SPLIT}\
        def join(key, few, many):\n    time.sleep(0.0005)\n    return sum(len(a + b) for b in many for a in few) or None\n\
        steps = [step(map=split, reduce=join)]"
    );
    let peak = |lines: u64| {
        let line = |n: u64| format!("{} {}\n", if n.is_multiple_of(3) { 0 } else { n }, "x".repeat(19_999));
        f.file("many", String::from_iter((0..lines).map(line)));
        let report = report(&f, &code, "--input few=few --input many=many --memory 16MiB --threads 2");
        assert!(f.out("cat out").starts_with(&format!("0\t{}\n", lines / 3 * 20_000)));
        report["peak_memory"].as_u64().unwrap() >> 20
    };
    let (small, large) = (peak(600), peak(6000));
    assert!(large < small + 32, "{small} MiB, then {large} MiB");
}

#[test]
fn keys_and_values_keep_their_types_from_step_to_step() {
    let f = Folder::new();
    f.file("in", "x\n");
    let code = "import array, collections
Point = collections.namedtuple('Point', 'x')
PAIRS = [(None, None), (True, b'\\xf5\\xf6\\n'), (2.0, 'a\\tb\\n\\udc80'), (10**30, (1, [2.5, {'k': (None,)}])),
    (b'\\xef\\xbb\\xbf', Point(1)), ('a', {1, 2}), ('b', [bytearray(b'x')]), ('c', {(1,): array.array('b', [1])}),
    ('d', [[[[[[[b'deep']]]]]]]), (('t', 1), -0.0)]
def first(_, line): return PAIRS
def same(key, value): yield key, value
def each(key, values):
    for value in values: yield key, value
def check(key, values):
    [value] = values
    yield None, repr((key, value)) in map(repr, PAIRS)
steps = [step(map=first), step(map=same, reduce=each), step(reduce=each), step(map=same), step(reduce=check)]";
    assert_eq!(result(&f, code, "in"), "True\n".repeat(10));
}

#[test]
fn a_join_gets_the_values_of_each_input_in_their_order() {
    let f = Folder::new();
    for (name, text) in [("a1", "x 1\ny 2\nx 3\n"), ("a2", "x 4\n"), ("b", "z 5\nx 6\n"), ("c", "")] {
        f.file(name, text);
    }
    let code = "import gristmill
inputs = ['right', 'left', 'empty']
def split(name, line):
    key, value = line.split()
    yield key, name[0] + value + gristmill.input_file() if name == 'left' else frozenset(value)
def join(key, left, right, empty):
    return [left, [sorted(one) for one in right], empty]
steps = [step(inputs=['left', 'right', 'empty'], map=split, reduce=join)]";
    let got = result(&f, code, "--input left=a2 --input right=b --input left=a1 --input empty=c");
    let want = "x\t[[\"l1a1\", \"l3a1\", \"l4a2\"], [[\"6\"]], []]\ny\t[[\"l2a1\"], [], []]\nz\t[[], [[\"5\"]], []]\n";
    assert_eq!(got, want);
}

/// A join of lines such as `1 a`. An optional third field pads the value by that many MiB. The keys are floats on the
/// left and ints on the right, which compare equal. Values are pickled.
fn join(how: &str) -> String {
    format!(
        "inputs = ['left', 'right']
def split(side, line):
    key, value, *pad = line.split()
    yield (float if side == 'left' else int)(key), (frozenset(value), 'x' * sum(int(n) << 20 for n in pad))
def both(key, *values):
    return None, ''.join(min(value[0]) if value else '-' for value in values)
steps = [step(name='both', map=split, join=both, how='{how}')]"
    )
}

#[test]
#[ignore = "slow"]
fn a_join_function_gets_the_same_pairs_whether_a_side_is_in_memory_or_both_are_sorted() {
    let f = Folder::new();
    for (how, pads, broadcast, want) in [
        ("inner", [0, 1], json!("left"), "bw ax cx ay cy"),
        ("inner", [1, 0], json!("right"), "ax ay bw cx cy"),
        ("inner", [65, 65], json!(null), "bw ax ay cx cy"),
        ("left", [0, 1], json!("right"), "ax ay bw cx cy d-"),
        ("left", [0, 65], json!(null), "bw ax ay cx cy d-"),
        ("right", [1, 0], json!("left"), "bw ax cx -z ay cy"),
        ("right", [65, 0], json!(null), "bw ax ay cx cy -z"),
    ] {
        f.file("l", format!("2 a\n1 b\n2 c\n3 d {}\n", pads[0]));
        f.file("r", format!("1 w\n2 x\n4 z {}\n2 y\n", pads[1]));
        let report = report(&f, &join(how), "--input left=l --input right=r");
        let got = f.out("cat out").trim_end().replace('\n', " ");
        assert_eq!((&report["steps"][0]["broadcast"], &*got), (&broadcast, want), "{how} {pads:?}");
    }
    f.file("l", "1 a\n");
    let arguments = "--input left=l --input right=r --reducers 3";
    assert_eq!(report(&f, &join("inner"), arguments)["parts"].as_array().unwrap().len(), 3);
    assert!(result(&f, &join("inner"), &format!("{arguments} --explain")).contains("with --reducers, both sorted\n"));
}

#[test]
fn a_broadcast_join_with_ten_times_the_matches_takes_no_more_memory() {
    let f = Folder::new();
    f.file("few", format!("0 {}\n", "x".repeat(200_000)));
    let code = format!(
        "inputs = ['many', 'few']\n{SPLIT}steps = [step(map=split, how='left', join=lambda key, a, b: len(b))]"
    );
    let peak = |lines: usize| {
        f.file("many", "0 a\n".repeat(lines));
        let report = report(&f, &code, "--input few=few --input many=many");
        assert!(f.out("cat out") == "0\t200000\n".repeat(lines));
        report["peak_memory"].as_u64().unwrap() >> 20
    };
    let (small, large) = (peak(100), peak(1000));
    assert!(large < small + 32, "{small} MiB, then {large} MiB");
}

#[test]
fn the_example_joins_two_logs() {
    let f = Folder::new();
    f.file("v", "{\"user\": \"a\"}\r\n{\"user\": \"b\"}\r\n{\"user\": \"a\"}\r\n");
    f.file("o.gz", crate::program::gzip(b"{\"user\": \"c\", \"amount\": 2.5}\n{\"user\": \"a\", \"amount\": 4}\n"));
    let got = result(&f, include_str!("../../../examples/python/join.py"), "--input visits=v --input orders=o.gz");
    let line = |user, visits, orders, amount| {
        format!("{user}\t{{\"visits\": {visits}, \"orders\": {orders}, \"amount\": {amount}}}\n")
    };
    assert_eq!(got, line("a", 2, 1, "4") + &line("b", 1, 0, "0") + &line("c", 0, 1, "2.5"));
}

#[test]
#[ignore = "slow"]
fn a_key_with_more_values_than_memory_is_joined() {
    let f = Folder::new();
    f.file("many", (0..900).map(|n| format!("{} {n}\n", if n % 3 == 0 { 0 } else { n })).collect::<String>());
    f.file("few", "0 zero\n0 naught\n1 one\n");
    let code = "inputs = ['few', 'many']
def few(_, line): yield line.split()
def many(_, line): yield line.split()[0], line.split()[1].rjust(300_000 if line[0] == '0' else 1)
def join(key, names, numbers):
    if names: yield key, [names, type(names).__name__, len(numbers), sum(map(int, numbers)), int(numbers[-1])]
steps = [step(map={'few': few, 'many': many}, reduce=join)]";
    let report = report(&f, code, "--input few=few --input many=many --memory 16MiB --task-memory 80MiB");
    let want = "0\t[[\"zero\", \"naught\"], \"list\", 300, 134550, 897]\n1\t[[\"one\"], \"list\", 1, 1, 1]\n";
    assert_eq!(f.out("cat out"), want);
    assert!(report["spilled_bytes"].as_u64() > Some(80_000_000), "{report}");
}

/// PageRank whose links are a constant input of the repeated step. Its result is the shares that each page receives.
pub(crate) const RANK: &str = "def link(_, line): yield tuple(map(int, line.split()))
def group(page, targets): yield page, list(targets)
def start(page, targets): yield page, 1.0
def spread(page, links, shares):
    for targets in links:
        for target in targets: yield target, (0.15 + 0.85 * sum(shares)) / len(targets)
def same(page, share): yield page, share
def add(page, shares): return sum(shares)
steps = [step(name='links', map=link, reduce=group), step(name='first', map=start),
    step(inputs=['links', 'first'], reduce=spread, repeat=3), step(map=same, combine=add, reduce=add)]
";

/// Three links from each page.
pub(crate) fn links(pages: u64) -> Vec<(u64, u64)> {
    (0..3 * pages).map(|n| (n / 3, n.wrapping_mul(0x9e37_79b9_7f4a_7c15) / 7 % pages)).collect()
}

pub(crate) fn as_lines(links: &[(u64, u64)]) -> String {
    links.iter().map(|(page, target)| format!("{page} {target}\n")).collect()
}

#[test]
fn repeated_joins_equal_a_plain_program_whatever_the_threads_and_memory() {
    let (f, links) = (Folder::new(), links(3000));
    f.file("in", as_lines(&links));
    let mut shares: BTreeMap<u64, f64> = links.iter().map(|(page, _)| (*page, 1.0)).collect();
    for _ in 0..3 {
        let before = std::mem::take(&mut shares);
        for (page, target) in &links {
            *shares.entry(*target).or_default() += (0.15 + 0.85 * before.get(page).unwrap_or(&0.0)) / 3.0;
        }
    }
    let got = result(&f, RANK, "in");
    assert_eq!(got.lines().count(), shares.len());
    for (line, (page, share)) in got.lines().zip(shares) {
        let (key, value) = line.split_once('\t').unwrap();
        assert!(key == page.to_string() && (value.parse::<f64>().unwrap() - share).abs() < 1e-12, "{line}: {share}");
    }
    assert!(result(&f, RANK, "in --threads 3 --memory 16MiB --chunk-size 1KiB") == got);
}

#[test]
fn large_results_of_steps_are_divided_among_tasks() {
    let f = Folder::new();
    f.file("in", (0..2000).map(|n| format!("{n} {}\n", "\u{f5}".repeat(1500))).collect::<String>());
    let code = format!(
        "import gristmill\n{SPLIT}def grow(key, values): yield int(key), values[0].encode('latin-1') * 2
def size(key, value): yield gristmill.input_file().rsplit('/')[-1], key * len(value)
def add(part, sizes): yield 'all', sum(sizes)
def show(key, sums): return [len(sums), sum(sums)]
steps = [step(map=split, reduce=grow), step(map=size, reduce=add), step(reduce=show)]"
    );
    // Two parts of 6 MB each, in which every byte of the values needs escaping.
    assert_eq!(result(&f, &code, "in"), format!("all\t[2, {}]\n", 1999 * 1000 * 3000u64));
}

#[test]
fn rounds_end_by_number_by_counter_or_by_comparison() {
    let f = Folder::new();
    f.file("in", "a 40\nb 3\n");
    let code = |repeat: &str| {
        format!(
            "import gristmill\n{SPLIT}def number(key, values): return int(values[0])
def halve(key, n):
    gristmill.counter('left', 'large', n // 2 > 4)
    yield key, n // 2
steps = [step(map=split, reduce=number), step(name='halves', map=halve, repeat={repeat})]"
        )
    };
    for (repeat, rounds, want, note) in [
        ("2", 2, "a\t10\nb\t0\n", ""),
        ("until('left:large', most=9)", 4, "a\t2\nb\t0\n", ""),
        ("until(lambda before, after: before - after < 2, most=9)", 5, "a\t1\nb\t0\n", ""),
        ("until(lambda before, after: False, most=3)", 3, "a\t5\nb\t0\n", "step halves has not converged in round 3"),
        ("until('no:other', most=9)", 1, "a\t20\nb\t1\n", "nothing counted no:other"),
    ] {
        let report = report(&f, &code(repeat), "in");
        assert_eq!((f.out("cat out"), &report["steps"][1]["rounds"]), (want.into(), &json!(rounds)), "{repeat}");
        assert_eq!(report["counters"], json!({"left:large": rounds.min(3)}), "{repeat}");
        let notes = report["notes"].to_string();
        assert!(notes.contains(note) && (notes == "[]") == note.is_empty(), "{repeat}: {notes}");
    }
}

#[test]
fn flags_that_shape_the_output_apply_to_the_last_step_only() {
    let f = Folder::new();
    f.file("in", b"a \xe9\nb 2\nc 3\n");
    let code = format!(
        "{SPLIT}def flip(key, values): yield values[0], key\nsteps = [step(name='pairs', map=split), step(reduce=flip)]"
    );
    let report = report(&f, &code, "in --encoding latin-1 --reducers 2 --compress gzip --keep-steps kept");
    assert_eq!(f.names("out"), ["_SUCCESS", "part-00000.gz", "part-00001.gz"]);
    assert_eq!((f.names("kept"), f.read("kept/pairs/part-00000")), (vec!["pairs".into()], "a\té\nb\t2\nc\t3\n".into()));
    assert_eq!((&report["inputs"], &report["output_records"]), (&json!(1), &json!(3)));
    assert_eq!(run(&f, &code, "in -o other --keep-steps kept").code, Some(5));
    assert_eq!(run(&f, &code, "in --encoding latin-1 --keep-steps kept --overwrite").code, Some(0));
    assert!(run(&f, &code, "kept/pairs --keep-steps kept --overwrite").err.contains("without inputs of the job"));
    assert_eq!(run(&f, &code, "in -o keys --split-by-key --encoding latin-1").code, Some(0));
    assert_eq!(f.names("keys"), ["2", "3", "_SUCCESS", "é"]);
}

#[test]
fn a_failure_names_its_step_and_round_and_can_be_repeated() {
    let f = Folder::new();
    f.file("in", "a 2\n");
    let code = format!(
        "{SPLIT}def less(key, n):\n    yield key, int(n) - 1 + 0 // int(n)\n\
         steps = [step(map=split), step(name='down', map=less, repeat=5)]"
    );
    let done = run(&f, &code, "in -o out --attempts 1");
    let error = "step down, round 3: map task 0 failed: ZeroDivisionError";
    assert!(done.code == Some(3) && done.err.contains(error) && done.err.contains("line 4, in less"), "{}", done.err);
    assert!(!f.path().join("out").exists());
    let script = done.err.split("repeat it with: sh ").nth(1).unwrap().trim();
    let again = ended(f.command("sh").arg(script).output().unwrap());
    assert!(again.err.contains("ZeroDivisionError"), "{}", again.err);
}

#[test]
#[ignore = "slow"]
fn mistakes_are_found_before_any_step_runs() {
    let f = Folder::new();
    f.file("in", "a 1\n");
    let two = "inputs = ['a', 'b']\nsteps = [step(map=fail, reduce=lambda key, a, b: 1)]";
    let one = "steps = [step(map=fail), step(map=fail)]";
    for (code, arguments, message) in [
        ("steps = [step(map=1)]", "in", "TypeError: step takes functions, not 1 (job.py, line 2"),
        ("steps = [step(map=fail, reducer=fail)]", "in", "unexpected keyword argument 'reducer'"),
        ("steps = step(map=fail)", "in", "steps must be a list of calls of step"),
        ("steps = [step(map=fail, combine=fail)]", "in", "a step with combine needs reduce too"),
        ("steps = [step(map=fail), step(map=fail, repeat=0)]", "in", "must be a positive integer, not 0"),
        ("steps = [step(map=fail, repeat=until(7, most=2))]", "in", "until takes a function of two values"),
        ("steps = [step(map=fail), step(map_batch=fail)]", "in", "step 2 reads the pairs of a step"),
        ("steps = [step(map={'in': fail})]", "in", "step 1 has a map function for 'in', but reads input"),
        ("steps = [step(map=fail), step(inputs='one', map=fail)]", "in", "job.py: step 2 reads \"one\", which is"),
        ("inputs = {'a': 'cvs'}\nsteps = [step(map=fail)]", "in", "the format of input a: 'cvs' is not"),
        ("inputs = ['a', 'b']\nsteps = [step(map=fail, reduce=fail)]", "in", "step 1 must take (key, a, b)"),
        ("steps = [step(map=fail, join=print)]", "in", "step 1 has a join function, so it must read two inputs"),
        ("inputs = ['a', 'b']\nsteps = [step(map=fail, join=fail)]", "in", "take a key, and a value of each of a, b"),
        ("steps = [step(join=print, reduce=print)]", "in", "a step with join has no combine or reduce"),
        ("steps = [step(join=print, how='outer')]", "in", "for a full join use reduce"),
        ("steps = [step(how='left', reduce=print)]", "in", "a step with how needs join too"),
        (two, "in", "input a is missing; the job takes --input a=INPUT --input b=INPUT"),
        (two, "--input a=in in", "some inputs have no name"),
        (two, "--input a=- --input b=-", "standard input is named twice"),
        (two, "--input in", "write NAME=INPUT"),
        ("steps = [step(map=fail), step(inputs=['input', '1'], map=fail, reduce=print)]", "-", "read only once"),
        (one, "in --map-only", "--map-only does not apply to steps"),
        (one, "in -o out --keep-steps out/steps", "outside of the output"),
        ("map = fail", "--input a=in", "--input NAME=INPUT needs a job with steps"),
        ("map = fail", "in --keep-steps kept", "--keep-steps needs a job with steps"),
    ] {
        let done = run(&f, &format!("def fail(key, value): 1 / 0\n{code}"), arguments);
        assert!(done.code == Some(2) && done.err.contains(message), "{code} {arguments}: {done:?}");
    }
    f.file("taken/file", "");
    assert_eq!(run(&f, "steps = [step(map=lambda k, v: 1 / 0), step(reduce=print)]", "in -o taken").code, Some(5));
}

#[test]
fn files_that_use_these_names_for_something_else_work_as_before() {
    let f = Folder::new();
    f.file("in", "a\n");
    let code = "inputs, steps = 7, [1, 2]\ndef step(name): return name * 2\n\
                def map(key, line): yield step(name=line), len(steps) + inputs";
    assert_eq!(result(&f, code, "in"), "aa\t9\n");
}

#[test]
fn the_plan_has_inputs_and_steps() {
    let f = Folder::new();
    f.file("in", "a 1\n");
    let code = "inputs = {'a': 'csv', 'b': None}\ndef fail(*_): 1 / 0
steps = [step(name='first', inputs='b', map=fail),
    step(inputs=['a', 'first'], map={'a': fail}, reduce=fail, repeat=until('g:n', most=7))]";
    let plan = result(&f, code, "--input a=in --input b=in --input b=in --explain");
    let want = "input         a: 1 file of 4 bytes, as csv\ninput         b: 2 files of 8 bytes, as lines\n\
                step          first: map b\nstep          2: map a; sort and join a, first by key; reduce; repeat with \
                the result in place of first until counter g:n stays 0, at most 7 rounds\n";
    assert!(plan.contains(want), "{plan}");
    let plan: Value = serde_json::from_str(&result(&f, code, "--input a=in --input b=in --explain --json")).unwrap();
    assert_eq!(plan["graph"]["steps"][1]["repeat"], json!({"most": 7, "until": {"counter": "g:n"}}));
}
