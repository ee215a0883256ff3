//! `run mrjob` and `submit mrjob`: results equal those of mrjob's own runners, for its examples and for scripts that use
//! its other features.

use std::path::PathBuf;

use crate::program::{Ended, Folder, ended, program};

const TEXT: &str = "The mill grinds the rye, and the wheat.\nYou must sieve the flour\n\ncafé \"quoted\"\tand tabbed\n";

/// A folder with inputs, and an interpreter that has mrjob.
struct Scripts {
    f: Folder,
    python: PathBuf,
}

impl Scripts {
    fn new() -> Self {
        let f = Folder::new();
        f.file("in/a.txt", TEXT);
        f.file("in/b.txt", "the rye bread\nthe end\n");
        Self { f, python: crate::tools::python("mrjob") }
    }

    /// Saves a script with a class `Job` that has this body.
    fn save(&self, before: &str, body: &str) {
        let body = body.replace('\n', "\n    ");
        let imports =
            "import os\nfrom mrjob.job import MRJob\nfrom mrjob.step import MRStep\nfrom mrjob import protocol";
        let text =
            format!("{imports}\n{before}\nclass Job(MRJob):\n    {body}\nif __name__ == '__main__':\n    Job.run()\n");
        self.f.file("code/job.py", text);
    }

    fn run(&self, arguments: &str) -> Ended {
        self.f.run(&format!("run mrjob --python {} {arguments}", self.python.display()))
    }

    /// Runs a script with Gristmill and with one of mrjob's runners, checks that the results match, and returns them.
    #[track_caller]
    fn same(&self, runner: &str, script: &str, input: &str, options: &str) -> String {
        let arguments = format!("{script} -r {runner} --no-conf --no-bootstrap-mrjob {options} {input}");
        let mut theirs = self.f.command(&self.python);
        theirs.args(arguments.split_whitespace()).env("PYTHONHASHSEED", "0").env("TMPDIR", self.f.path());
        let (theirs, ours) = (ended(theirs.output().unwrap()), self.run(&format!("{script} {input} -- {options}")));
        assert_eq!((theirs.code, ours.code), (Some(0), Some(0)), "{script}: {}\n{}", theirs.err, ours.err);
        // mrjob reads parts in directory order, which changes the order of lines and the rounding of sums.
        let fraction = regex::Regex::new(r"\d+\.\d+").unwrap();
        let sorted = |text: &str| {
            let text = fraction.replace_all(text, |x: &regex::Captures| format!("{:.7}", x[0].parse::<f64>().unwrap()));
            let mut lines: Vec<&str> = text.lines().collect();
            lines.sort_unstable();
            lines.join("\n")
        };
        assert_eq!(sorted(&ours.out), sorted(&theirs.out), "{script}");
        assert!(!ours.out.is_empty(), "{script}");
        ours.out
    }
}

#[test]
#[ignore = "slow"]
fn the_examples_of_mrjob_give_the_results_of_its_own_runners() {
    let s = Scripts::new();
    let found = s.f.command(&s.python).args(["-c", "import mrjob.examples as e; print(e.__path__[0])"]).output();
    let examples = ended(found.unwrap()).out.trim().to_string();
    let input = s.f.path().join("in").display().to_string();
    // For `mapper_raw`, mrjob expands neither folders nor globs.
    let documents = std::fs::read_dir(format!("{examples}/docs-to-classify")).unwrap();
    let mut documents: Vec<String> = documents.map(|entry| entry.unwrap().path().display().to_string()).collect();
    documents.sort();
    let documents = documents.join(" ");
    let page = |url: &str, text: &str| {
        let head = "WARC/1.0\r\nWARC-Type: conversion\r\nContent-Type: text/plain";
        format!("{head}\r\nWARC-Target-URI: {url}\r\nContent-Length: {}\r\n\r\n{text}\r\n\r\n", text.len())
    };
    let pages = page("http://a.example/", "212-555-0100, or 212-555-0101") + &page("http://b.example/", "212 555 0100");
    s.f.file("pages.wet", pages);
    s.f.file("line", "one line, and so one task\n");
    let [pages, line] = ["pages.wet", "line"].map(|name| s.f.path().join(name).display().to_string());
    for (runner, name, input, options) in crate::share::share([
        ("inline", "word_freq_count", &input, ""),
        ("inline", "wc", &input, ""),
        ("inline", "most_used_word", &input, ""),
        ("inline", "next_word_stats", &input, ""),
        ("inline", "count_lines_by_file", &input, ""),
        ("inline", "count_lines_right", &input, ""),
        ("inline", "count_lines_wrong", &line, ""),
        ("inline", "phone_to_url", &pages, ""),
        ("inline", "log_sampler", &input, "--sample-size 99"),
        ("inline", "text_classifier", &documents, "--min-df 1 --max-ngram-size 1"),
        // The inline runner refuses commands.
        ("local", "words_containing_u_freq_count", &input, ""),
        ("local", "grep", &input, "-e rye"),
    ]) {
        s.same(runner, &format!("{examples}/mr_{name}.py"), input, options);
    }
    for (name, code, message) in [
        ("boom", 3, "step 1: map task"),
        ("spark_wordcount", 2, "step 1 is of type spark"),
        ("nick_nack", 2, "step 1: unknown output format nicknack"),
    ] {
        let done = s.run(&format!("{examples}/mr_{name}.py in"));
        assert!(done.code == Some(code) && done.err.contains(message), "{name}: {}", done.err);
    }
}

#[test]
fn the_example_of_the_manual_runs_as_printed() {
    let s = Scripts::new();
    let (_, page) = include_str!("../../../docs/guides/hadoop.md").split_once("## mrjob").unwrap();
    let block = |start: &str| page.split_once(start).unwrap().1.split("```").next().unwrap();
    s.f.file("job.py", block("```python\n"));
    let (command, printed) = block("```console\n$ ").split_once('\n').unwrap();
    let command = command.replace("gristmill run mrjob", r#""$0" run mrjob --python "$1""#);
    let done = ended(s.f.command("sh").args(["-c", &command]).arg(program()).arg(&s.python).output().unwrap());
    assert_eq!(done.out, printed, "{}", done.err);
}

#[test]
#[ignore = "slow"]
fn combiners_get_their_pairs_as_the_protocol_returns_them() {
    let s = Scripts::new();
    for (protocol, key, value) in [
        ("JSON", "word", "1"),
        ("JSON", "word", "(1, {2: 3}) if word == 'rye' else 0.5"),
        ("JSON", "(word, True)", "self.changed"),
        ("Pickle", "word", "{len(word)}"),
        ("Text", "word", "'7'"),
    ] {
        s.save(
            "",
            &format!(
                "INTERNAL_PROTOCOL = protocol.{protocol}Protocol
def mapper_init(self): self.changed = []
def mapper(self, _, line):
    for word in line.split():
        self.changed[:] = [word]
        yield {key}, {value}
def combiner_init(self): self.own = not hasattr(self, 'changed')
def combiner(self, key, values):
    for value in values: yield key, repr((key, value, self.own))
def reducer(self, key, values): yield key, sorted(values)"
            ),
        );
        assert!(s.same("inline", "code/job.py", "in", "").contains("True)"));
    }
}

#[test]
#[ignore = "slow"]
fn json_is_read_and_written_as_mrjob_does_it() {
    let s = Scripts::new();
    s.f.file(
        "pairs",
        "\"a\"\t 1 \n\"\\u00e9\"\t[NaN, -0, 1e3]\n\"é\\t\"\ttrue\nnull\t123456789012345678901234567890\n",
    );
    s.save(
        "",
        "INPUT_PROTOCOL = protocol.JSONProtocol
def mapper(self, key, value): yield key, value
def combiner(self, key, values): yield key, next(values)
def mapper_final(self): yield 'last', -7
def reducer(self, key, values): yield key, next(values)",
    );
    assert_eq!(s.same("inline", "code/job.py", "pairs", "").lines().count(), 5);
    s.f.file("pairs", "\"a\"\t1 2\n");
    assert!(s.run("code/job.py pairs").err.contains("Extra data"));
}

#[test]
fn files_options_settings_and_counters_reach_the_tasks() {
    let s = Scripts::new();
    for (name, text) in [("code/helper.py", "WORD = 'h'"), ("code/list.txt", "l"), ("other/given.txt", "g")] {
        s.f.file(name, text);
    }
    s.save(
        "import sys\nsys.path.insert(0, '..')\nimport helper\nos.path.exists('list.txt') or 'inline' in sys.argv or 1 / 0\nfrom mrjob.compat import jobconf_from_env\nprint('loading', file=sys.stderr)",
        "FILES = ['list.txt']
JOBCONF = {'my.first': 1, 'my.flag': True}
def configure_args(self):
    super().configure_args()
    self.add_file_arg('--given')
    self.add_passthru_arg('--number', type=int)
def first(self, _, line):
    self.increment_counter('seen', 'lines')
    yield 'k', line
def second(self, key, lines):
    settings = [jobconf_from_env('my.' + name) for name in ('first', 'flag', 'step', 'given')]
    files = [open(name).read() for name in ('list.txt', self.options.given)]
    yield sorted(lines), [helper.WORD, self.options.number, os.environ['NAME'], settings, files]
def steps(self):
    return [MRStep(mapper=self.first), MRStep(reducer=self.second, jobconf={'my.step': 2})]",
    );
    let options = "--given other/given.txt --number=-3 --cmdenv NAME=n -D my.given=3";
    let result = s.same("inline", "code/job.py", "in/b.txt", options);
    assert_eq!(
        result,
        "[\"the end\", \"the rye bread\"]\t[\"h\", -3, \"n\", [\"1\", \"true\", \"2\", \"3\"], [\"l\", \"g\"]]\n"
    );
    let done = s.run(&format!("code/job.py in/b.txt -o out --keep-steps kept -- {options}"));
    assert!(done.err.contains("seen:lines 2"), "{}", done.err);
    assert_eq!(s.f.out("cat kept/1"), "\"k\"\t\"the rye bread\"\n\"k\"\t\"the end\"\n");
}

#[test]
#[ignore = "slow"]
fn values_come_in_input_order_or_sorted() {
    let s = Scripts::new();
    let numbers: Vec<String> = (0..60).map(|n| (n * 37 % 100).to_string()).collect();
    s.f.file("numbers", numbers.join("\n"));
    let body = "INTERNAL_PROTOCOL = OUTPUT_PROTOCOL = protocol.TextProtocol\n\
                def mapper(self, _, n): yield 'k', n\ndef reducer(self, key, all): yield key, ','.join(all)";
    s.save("", body);
    assert_eq!(s.run("code/job.py numbers").out, format!("k\t{}\n", numbers.join(",")));
    s.save("", &format!("SORT_VALUES = True\n{body}"));
    assert!(s.same("inline", "code/job.py", "numbers", "").starts_with("k\t0,10,11,"));
}

#[test]
fn commands_filters_and_whole_files_are_steps_too() {
    let s = Scripts::new();
    s.f.file("raw/one.bin", b"\xef\xbb\xbfa\r\n\0b\r");
    s.f.file("raw/two.txt.gz", crate::program::gzip(b"c"));
    s.f.file("raw/empty", "");
    s.save(
        "",
        "def raw(self, path, uri): yield os.path.basename(uri), list(open(path, 'rb').read())
def same(self, key, value): yield key, value
def steps(self):
    return [MRStep(mapper_raw=self.raw), MRStep(mapper=self.same, mapper_pre_filter='grep -v two || true'),
        MRStep(mapper_cmd='tr -d \" \"')]",
    );
    let done = s.run("code/job.py raw --keep-steps kept");
    assert_eq!(done.out, "\"empty\"\t[]\n\"one.bin\"\t[239,187,191,97,13,10,0,98,13]\n", "{}", done.err);
    assert!(s.f.out("cat kept/1").ends_with("\"two.txt.gz\"\t[99]\n"));
}

#[test]
#[ignore = "slow"]
fn mistakes_are_named() {
    let s = Scripts::new();
    let mapper = "def mapper(self, _, line): yield open('secret').read(), 1";
    s.f.file("secret", "s");
    for (before, body, arguments, message) in [
        ("import nowhere", mapper, "", "job.py cannot be loaded: ModuleNotFoundError: No module named 'nowhere'"),
        ("__name__ = 'other'", mapper, "", "it does not start a job"),
        ("", mapper, "-- --unknown", "unrecognized arguments: --unknown"),
        ("", mapper, "--unknown", "give the script's own options after --"),
        ("", mapper, "-- in", "name inputs and the output before --"),
        ("", &format!("FILES = ['../secret']\n{mapper}"), "", "which is outside of its folder; name it with --files"),
    ] {
        s.save(before, body);
        let done = s.run(&format!("code/job.py in {arguments}"));
        assert!(done.code == Some(2) && done.err.contains(message), "{message}: {done:?}");
    }
    assert!(s.run("code/job.py in --files secret").out.starts_with("\"s\"\t1\n"));
    // Neither a command, nor a variable, nor a link makes another file readable.
    let secret = s.f.path().join("secret").display().to_string();
    s.save("", &format!("def mapper_cmd(self): return 'cat {secret}'"));
    let done = s.run(&format!("code/job.py in -- --cmdenv PYTHONPATH={secret}"));
    assert!(done.code == Some(3) && done.err.contains("Permission denied"), "{done:?}");
    s.f.file("code/data/file", "");
    std::os::unix::fs::symlink(secret, s.f.path().join("code/data/link")).unwrap();
    s.save("", &format!("DIRS = ['data']\n{mapper}"));
    assert!(s.run("code/job.py in").err.contains("data/link, which is outside of its folder"));
    s.f.file("code/mrjob.py", "raise ImportError('none')");
    assert!(s.run("code/job.py in").err.contains("cannot import mrjob (none); install it there"));
}

const LENGTHS: &str = "def mapper(self, _, line): yield line, len(line)";

#[test]
fn scripts_find_what_they_find_with_the_inline_runner() {
    let s = Scripts::new();
    s.f.file("code/unit.txt", "kg");
    s.f.file("code/tables/size.txt", "9");
    s.f.file("code/grain/__init__.py", "");
    s.f.file("src/shared/names.py", "NAME = 'spelt'");
    s.save(
        "import grain, urllib
from shared import names
UNIT = open('unit.txt').read() + open(os.path.join(os.path.dirname(__file__), 'tables/size.txt')).read()",
        "DIRS = ['grain/../grain']
def mapper(self, _, line):
    yield os.environ['mapreduce_map_input_file'], [UNIT, names.NAME, urllib.request.url2pathname('a%20b')]",
    );
    s.f.file("one", "line\n");
    let mut command = s.f.gristmill(&format!("run mrjob --python {} code/job.py one", s.python.display()));
    let done = ended(command.env("PYTHONPATH", "src").output().unwrap());
    assert_eq!(done.out, "\"file://one\"\t[\"kg9\", \"spelt\", \"a b\"]\n", "{}", done.err);
    s.save("", "def mapper_raw(self, _, name): yield name, open(name).read()");
    s.same("inline", "code/job.py", "in/a.txt in/b.txt one", "");
}

#[test]
fn a_script_may_write_its_own_input() {
    let s = Scripts::new();
    s.save("with open('made', 'w') as file: file.write('new')\nos.symlink('/etc/passwd', 'link')", LENGTHS);
    assert_eq!(s.run("code/job.py made").out, "\"new\"\t3\n");
    assert!(s.run("code/job.py link").err.contains("link: no such file"));
    for name in ["made", "code/made"] {
        s.f.file(name, "older");
    }
    assert_eq!(s.run("code/job.py ./made").out, "\"new\"\t3\n");
    assert_eq!(s.f.read("code/made"), "older");
}

#[test]
fn errors_at_the_start_of_a_script_name_the_way_out() {
    let s = Scripts::new();
    let outside = s.f.path().join("in/a.txt").canonicalize().unwrap().display().to_string();
    for (before, message) in [
        (format!("open('{outside}')"), format!("add --sandbox-read {outside}")),
        ("MRJob([]).make_runner()".into(), "it starts its jobs itself".into()),
        ("import sys\nMRJob([sys.argv[1]]).make_runner()".into(), "it starts its jobs itself".into()),
    ] {
        s.save(&before, LENGTHS);
        let done = s.run("code/job.py in");
        assert!(done.code == Some(2) && done.err.contains(&message), "{message}: {done:?}");
    }
}

#[test]
fn tasks_start_without_the_slow_imports_of_mrjob() {
    let s = Scripts::new();
    let mapper = "def mapper_final(self): yield 'slow', sorted({'distutils', 'yaml', 'ssl'} & set(sys.modules))";
    s.save("import sys", &format!("{mapper}\ndef mapper(self, _, line): pass"));
    assert_eq!(s.run("code/job.py in/b.txt").out, "\"slow\"\t[]\n");
}

#[cfg(feature = "cluster")]
#[test]
#[ignore = "slow"]
fn a_cluster_gets_the_environment_and_the_files_of_a_script() {
    use crate::cluster::nodes::Cluster;

    let s = Scripts::new();
    s.f.file("store/in/a.txt", TEXT);
    s.f.file("code/stop.txt", "the");
    s.f.file("code/other.txt", "and");
    s.save(
        "",
        "FILES = ['stop.txt', 'other.txt']
def words(self, _, line):
    for word in line.split():
        if word not in (open('stop.txt').read(), open('other.txt').read()): yield word, 1
def add(self, word, counts): yield word, sum(counts)
def flip(self, word, count): yield count, len(word)
def steps(self):
    return [MRStep(mapper=self.words, combiner=self.add, reducer=self.add), MRStep(mapper=self.flip, reducer=self.add)]",
    );
    let want = s.same("inline", "code/job.py", "in/a.txt", "");
    let mut cluster = Cluster::with(s.f, 1, 1, "--processes isolated");
    let python = s.python.display();
    let done = cluster.ask(&format!("submit mrjob code/job.py in/ -o out --files code/stop.txt --python {python}"));
    assert_eq!(done.code, Some(0), "{}", done.err);
    assert_eq!(cluster.folder.read("store/out/part-00000"), want);
}

#[test]
fn tasks_of_all_steps_are_forks_of_one_interpreter_and_share_nothing() {
    let s = Scripts::new();
    s.save(
        "import sys",
        "def seen(self, key, value):\n    \
             yield os.getppid(), (os.getpid(), hasattr(sys, 'mark'), os.environ.get('MARK'), os.environ.get('own'))\n\
         def last(self):\n    sys.mark = os.environ['MARK'] = 'left'\n\
         def again(self, key, value):\n    yield key, value\n    yield from self.seen(key, value)\n\
         def steps(self):\n    return [MRStep(mapper=self.seen, mapper_final=self.last, jobconf={'own': 'first'}),\n        \
             MRStep(mapper=self.again, mapper_final=self.last)]",
    );
    let done = s.run("code/job.py in --threads 1");
    assert_eq!(done.code, Some(0), "{}", done.err);
    let lines = std::collections::BTreeSet::from_iter(done.out.lines().map(|line| line.split_once('\t').unwrap()));
    let count = |end: &str| lines.iter().filter(|(_, value)| value.ends_with(end)).count();
    assert_eq!((lines.len(), count("false, null, \"first\"]"), count("false, null, null]")), (4, 2, 2), "{lines:?}");
    assert!(lines.iter().all(|(parent, _)| Some(parent) == lines.first().map(|first| &first.0)), "{lines:?}");
}

#[test]
#[ignore = "slow"]
fn the_end_of_a_forked_task_or_of_its_server_is_reported() {
    let s = Scripts::new();
    for (end, message) in [
        ("os._exit(7)", "exited with code 7"),
        ("os.kill(os.getpid(), 15)", "killed by signal 15"),
        ("os.kill(os.getppid(), 9); time.sleep(600)", "killed by signal 9"),
    ] {
        s.save("import time", &format!("def mapper(self, _, line):\n    {end}"));
        let done = s.run("code/job.py in/a.txt");
        assert!(done.code == Some(3) && done.err.contains(message), "{end}: {}", done.err);
    }
}
