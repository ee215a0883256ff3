//! Runs every kind of job with `run` and `submit`, on 1 KB and above each size at which the engine changes strategy.
//! The files of the outputs, the counters and the results of steps must be the same.
//!
//! To cover a new kind of job, add a row to [`JOBS`]; for a new format, also a file to [`Size::write`].

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::Both;
use crate::cluster::code::usercode::wasm;
use crate::cluster::nodes::{files, manifest};
use crate::program::gzip;
use crate::share::share;

/// The inputs of jobs: tables with a key, a number and a text in each row.
struct Size {
    /// The letter that selects it in [`JOBS`], and the folder of its files.
    letter: char,
    rows: usize,
    /// Bytes of each text.
    width: usize,
    /// Files in the folder `text`.
    files: usize,
    /// Further flags of `run`, and of `submit`.
    flags: [&'static str; 2],
}

const SIZES: [Size; 5] = [
    // 1 KB: one chunk and one task.
    Size { letter: 's', rows: 40, width: 15, files: 2, flags: ["", ""] },
    // Many chunks and map tasks, which begin in the middle of files.
    Size { letter: 'm', rows: 12_000, width: 40, files: 2, flags: ["--chunk-size 32KiB", "--map-task-size 200KiB"] },
    // More than 256 small files, which share units of work and map tasks.
    Size { letter: 'f', rows: 600, width: 15, files: 260, flags: ["", ""] },
    // Above 16 MiB: jobs spill, scripts lose Hadoop's order of ties, steps get several parts, and a third of the rows
    // form one group of more than 4 MiB.
    Size { letter: 'l', rows: 9_000, width: 2_000, files: 1, flags: ["--memory 16MiB", ""] },
    // Above 64 MiB, joins sort and a cluster has several map tasks. Above 128 MiB, apps have several parts.
    Size { letter: 'x', rows: 2_100, width: 64 << 10, files: 1, flags: ["", ""] },
];

/// What is compared.
#[derive(Clone, Copy, PartialEq)]
enum Same {
    Bytes,
    /// The lines in their order. A job that sorts nothing has a part for each map task.
    Lines,
}
use Same::{Bytes, Lines};

/// The letters of the sizes, what must be the same, and the job. `@` is the folder of the inputs.
const JOBS: &[(&str, Same, &str)] = &[
    ("smfl", Bytes, "wordcount @/text"),
    ("sm", Bytes, "wordcount @/text.gz --reducers 3 --compress zstd"),
    ("smx", Bytes, "grep k1[0-9]* @/text"),
    ("smfl", Bytes, "sort @/text --field 2 --numeric --reducers 3"),
    ("sm", Bytes, "sort @/rows.csv --input-format csv --header"),
    ("smf", Bytes, "index @/text"),
    ("sm", Bytes, "reverse-links @/text"),
    ("sm", Bytes, "term-vector @/text"),
    ("sm", Bytes, "top @/text --k 20"),
    ("sml", Bytes, "distinct @/text --count"),
    ("smfl", Bytes, "streaming @/text -mapper 'cut -f 1-3' -reducer cat -numReduceTasks 2"),
    ("sm", Bytes, "streaming @/text -file count.sh -mapper count.sh -combiner uniq -reducer uniq"),
    ("sm", Lines, "streaming @/text -mapper 'cut -f 2' -reducer NONE"),
    ("smfl", Bytes, "python groups.py @/text"),
    ("sm", Bytes, "python groups.py @/text --split-by-key --reducers 2"),
    ("sm", Lines, "python groups.py @/text --map-only"),
    ("sm", Bytes, "python sums.py @/rows.csv --input-format csv"),
    ("sm", Bytes, "python sums.py @/rows.jsonl --input-format json --skip-bad-records 1"),
    ("smlx", Lines, "python join.py --input left=@/text --input right=@/text"),
    ("sm", Bytes, "python join.py --input left=@/text --input right=@/text --reducers 2"),
    ("smfl", Bytes, "python rounds.py @/text"),
    ("sml", Bytes, "wordcount @/text --reducers 3 --output-format parquet"),
    ("sm", Bytes, "sort @/rows.csv --input-format csv --header --reducers 2 --output-format csv --compress gzip"),
    ("smx", Bytes, "sort @/rows.parquet --columns key --reducers 3"),
    ("smx", Bytes, "python sums.py @/rows.parquet --reducers 2 --output-format csv"),
    ("sm", Bytes, "python sums.py @/rows.json --input-format json"),
    ("sm", Lines, "python odd.py @/text @/cut.gz --map-only --output-format jsonl --skip-bad-records 9"),
    ("sm", Bytes, "python odd.py @/text --output-format parquet --skip-bad-records 9"),
    ("sm", Bytes, "python rounds.py @/text --reducers 2 --output-format parquet"),
    #[cfg(feature = "wasm")]
    ("sm", Bytes, "wasm lines.wasm @/text --reducers 2"),
];

/// The code of the jobs.
const CODE: [(&str, &str); 6] = [
    (
        "odd.py",
        "from datetime import date
def map(_, line):
    key, n, text = line.split('\\t')
    yield {'key': key, 'n': int(n), 'text': text, 'day': date.fromordinal(int(n))}
",
    ),
    (
        "count.sh",
        r#"#!/bin/sh
awk '{ print $1; print "reporter:counter:rest," $2 % 200 "," $2 % 200 - 100 > "/dev/stderr" }'
"#,
    ),
    (
        "groups.py",
        "import zlib
def map(_, line):
    key, rest = line.split('\\t', 1)
    yield key[:2], rest
def reduce(key, values):
    crc = 0
    for value in values: crc = zlib.crc32(value.encode(), crc)
    return crc
",
    ),
    (
        "sums.py",
        "def map(_, row): yield row['key'], int(row['n']) + len(row['text'])
def combine(key, values): yield key, sum(values)
reduce = combine
",
    ),
    (
        "join.py",
        "inputs = ['left', 'right']
def row(side, line):
    key, n, text = line.split('\\t')
    if int(n) % 5 or side == 'left': yield int(n), text if side == 'right' else key
steps = [step(map=row, join=lambda n, key, text: (key, len(text or '')), how='left')]
",
    ),
    (
        // The counter that ends the rounds is negative, and the last of 201.
        "rounds.py",
        "import gristmill
def start(_, line): yield line.split()[0], 1
def lower(key, values):
    left = min(sum(values), 3) - 1
    for n in range(200 * (key == 'k0')): gristmill.counter('many', n, n - 100)
    gristmill.counter('work', 'left', -left)
    return max(left, 1)
steps = [step(map=start, reduce=lambda _, ones: sum(ones)), step(reduce=lower, repeat=until('work:left', most=9))]
",
    ),
];

impl Size {
    /// Writes the inputs that the jobs of this size name.
    fn write(&self, both: &Both) {
        let row = |n: usize| {
            let (key, word) = (if n.is_multiple_of(3) { 0 } else { n * n % 997 }, format!("w{}", n * 7919 % 5003));
            let text = format!("{word} <a href=k{key}> ");
            (format!("k{key}"), n * 7919 % self.rows, text.clone() + &"x".repeat(self.width.saturating_sub(text.len())))
        };
        let rows = || (0..self.rows).map(row);
        let lines = Vec::from_iter(rows().map(|(key, n, text)| format!("{key}\t{n}\t{text}\n")));
        for (file, lines) in lines.chunks(self.rows / self.files).enumerate() {
            both.file(&format!("{}/text/{file}", self.letter), lines.concat());
        }
        let write = |name: &str, content: &dyn Fn() -> Vec<u8>| {
            if self.jobs().any(|(_, job)| job.contains(name)) {
                both.file(&format!("{}/{}", self.letter, name.trim_end()), content());
            }
        };
        write("text.gz", &|| gzip(lines.concat().as_bytes()));
        let csv = |(key, n, text)| format!("{key},{n},\"{text},\n\"\"\"\n");
        write("rows.csv", &|| ("key,n,text\n".to_string() + &String::from_iter(rows().map(csv))).into());
        let json = |(key, n, text)| format!("{}\n", serde_json::json!({"key": key, "n": n, "text": text}));
        write("cut.gz", &|| gzip(lines.concat().as_bytes())[..50].into());
        write("rows.json ", &|| format!("[{}]", Vec::from_iter(rows().map(json)).join(",")).into());
        if self.jobs().any(|(_, job)| job.contains("rows.parquet")) {
            let job = format!("run python odd.py {0}/text -o {0}/rows.parquet --output-format parquet", self.letter);
            both.json(&format!("{job} --skip-bad-records 9 --json"));
        }
        write("rows.jsonl", &|| (String::from_iter(rows().map(json)) + "{\n").into());
    }

    fn jobs(&self) -> impl Iterator<Item = (Same, String)> {
        let own = JOBS.iter().filter(|(sizes, ..)| sizes.contains(self.letter));
        let own = own.map(|(_, same, job)| (*same, job.replace('@', &self.letter.to_string())));
        // The smallest size is cheap, so it always runs all of its jobs.
        if self.letter == 's' { Vec::from_iter(own) } else { share(own) }.into_iter()
    }
}

/// The files of an output and its manifest as JSON. With `Lines`, only the concatenated parts.
fn content(output: &Path, same: Same) -> (BTreeMap<String, Vec<u8>>, Value) {
    let read = |path: &Path| (path.strip_prefix(output).unwrap().display().to_string(), std::fs::read(path).unwrap());
    let mut all = BTreeMap::from_iter(files(output).iter().map(|path| read(path)));
    all.remove("_SUCCESS");
    match same {
        Bytes => (all, manifest(output)),
        Lines => ([(String::new(), all.into_values().flatten().collect())].into(), Value::Null),
    }
}

/// The figures that `run --json` and `job show` both have.
fn figures(report: &Value) -> Vec<Value> {
    let steps = report["steps"].as_array().unwrap().iter();
    let of_steps = steps.flat_map(|step| ["name", "rounds", "records"].map(|name| step[name].clone()));
    let own = ["counters", "bad_records", "output_records", "output_bytes"].map(|name| report[name].clone());
    own.into_iter().chain(of_steps).collect()
}

/// Runs the jobs of the sizes with these letters. Returns the reports of `run`, by job.
fn compare(letters: &str) -> BTreeMap<String, Value> {
    let (both, mut reports, mut differences) = (Both::new(), BTreeMap::new(), Vec::new());
    CODE.iter().for_each(|(name, code)| both.file(name, code));
    both.file("lines.wasm", wasm());
    for size in SIZES.iter().filter(|size| letters.contains(size.letter)) {
        size.write(&both);
        for (same, job) in size.jobs() {
            let [local, stored] = ["local", "stored"].map(|name| format!("{name}/{}", reports.len()));
            let submitted = both.ask(&format!("submit {job} {} -o {stored} --detach", size.flags[1]));
            let report = both.json(&format!("run {job} {} -o {local} --json", size.flags[0]));
            let done = both.ask(&format!("job watch {}", submitted.out));
            assert_eq!(done.code, Some(0), "{job}: {submitted:?} {done:?}");
            let [want, got] = [local, stored].map(|name| content(&both.folder.path().join("store").join(name), same));
            let status = both.json(&format!("job show {} -o json", submitted.out));
            let has_broadcast = status["pass"]["label"].as_str().is_some_and(|label| label.ends_with(" in memory"));
            let equal = [
                ("files", want.0 == got.0),
                ("manifests", want.1 == got.1),
                ("figures", figures(&report) == figures(&status)),
                ("broadcasts", report["steps"][0]["broadcast"].is_null() != has_broadcast),
            ];
            differences.extend(equal.iter().filter(|(_, equal)| !equal).map(|(what, _)| format!("{what} of {job}")));
            assert_ne!(report["output_records"], 0, "{job}");
            reports.insert(job, report);
        }
    }
    assert!(differences.is_empty(), "run and submit differ in: {differences:#?}");
    reports
}

#[test]
#[ignore = "slow"]
fn every_kind_of_job_gives_the_same_result_by_run_and_by_submit_at_every_size() {
    let reports = std::thread::scope(|scope| {
        let halves = ["smf", "lx"].map(|letters| scope.spawn(move || compare(letters)));
        BTreeMap::from_iter(halves.into_iter().flat_map(|half| half.join().unwrap()))
    });
    // The sizes must stay above the engine's thresholds.
    let of = |job: &str| reports.iter().find(|(other, _)| other.starts_with(job)).map(|(_, report)| report);
    let broadcasts = |report: &Value| !report["steps"][0]["broadcast"].is_null();
    assert!(of("sort l/").is_none_or(|sort| sort["spilled_runs"] != 0));
    assert!(of("grep k1[0-9]* x/").is_none_or(|grep| grep["parts"].as_array().unwrap().len() > 1));
    assert!(of("python join.py --input left=l").is_none_or(broadcasts));
    assert!(!of("python join.py --input left=x").is_some_and(broadcasts));
    let rounds = of("python rounds.py s/").unwrap();
    assert!(rounds["steps"][1]["rounds"] == 3 && rounds["counters"].as_object().unwrap().len() == 201, "{rounds}");
}
