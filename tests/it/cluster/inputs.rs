//! Input files with real-world quirks. Each must give the same result as the clean file, or a message that names the
//! cause. `submit` must give the same bytes and messages as `run`.

use super::nodes::{Node, parts};
use crate::program::{Folder, ended, gzip};

const TEXT: &str = "rye and caf\u{e9}\nbarley\nrye\n";
const TABLE: &str = "name,sum\n\"Roy, Zo\u{eb}\",\"100\"\n\"two\nlines\",9.5\n\"\"\"Al\"\"\",-3\n";
const SORTED: &str = "name,sum\n\"\"\"Al\"\"\",-3\n\"two\nlines\",9.5\n\"Roy, Zo\u{eb}\",\"100\"\n";
const SORT: &str = "sort --input-format csv --header --field 2:n";

/// The arguments of a job, the content of its input, its result, and a part of its only note or error.
type Case = (&'static str, Vec<u8>, Option<String>, &'static str);

fn case(job: &'static str, input: impl AsRef<[u8]>, result: &str, note: &'static str) -> Case {
    (job, input.as_ref().to_vec(), Some(result.into()), note)
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn latin1(text: &str) -> Vec<u8> {
    text.chars().map(|c| c as u8).collect()
}

/// A table with another separator.
fn separated(table: &str, separator: &str) -> String {
    table.replace(", ", "#").replace(',', separator).replace('#', ", ")
}

fn texts() -> Vec<Case> {
    let (count, counts) = ("wordcount --unicode", "and\t1\nbarley\t1\ncaf\u{e9}\t1\nrye\t2\n");
    let windows = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
    vec![
        case("sort", gzip(&utf16(&windows)), "barley\nrye\nrye and caf\u{e9}\n", ""),
        case("wordcount --unicode --encoding latin-1", latin1(TEXT), counts, ""),
        (count, latin1(&format!("{}\u{e9}", "\n".repeat(100_000))), None, "is not UTF-8"),
        ("wordcount", utf16("\u{416}\u{416} \u{416}\n"), None, "if it is UTF-16"),
        ("sort", b"b\ra\r".to_vec(), None, "CR alone"),
        case("wordcount --input-format xml:a", "<w><b>c</b></w>", "", "has no element"),
        ("wordcount --input-format xml:a", gzip(b"<w><x:a>b</x:a></w>"), None, "use the format xml:x:a"),
        ("sort --input-format xml:a", b"<w><a>1</a><a>2".to_vec(), None, "it is truncated"),
        case("sort --input-format xml:a", "<!-- <a/> --><a>1</a>", "<a>1</a>\n", ""),
        ("wordcount", b"PK\x03\x04\x14\0\0\0".to_vec(), None, "is binary data"),
    ]
}

fn tables() -> Vec<Case> {
    let titled = format!("Sales, north;\n;\n{}", separated(TABLE, ";"));
    let german = ("n;sum\na;1.200,5\nb;9,75\nc;9,5\n", "n;sum\nc;9,5\nb;9,75\na;1.200,5\n");
    let english = ("\"1,200\"\n\"1\u{a0}100.5\"\n7\n", "7\n\"1\u{a0}100.5\"\n\"1,200\"\n");
    vec![
        case(SORT, TABLE, SORTED, ""),
        case(SORT, utf16(&format!("\u{feff}{}", separated(TABLE, "\t"))), &separated(SORTED, "\t"), ""),
        case(SORT, titled, &separated(SORTED, ";"), "rows above its header"),
        case(SORT, format!("sep=|\r\n{}", separated(TABLE, "|")), &separated(SORTED, "|"), ""),
        case(SORT, "a, b\rx, \"10\"\r\"y,z\", 9\r", "a, b\n\"y,z\", 9\nx, \"10\"\n", ""),
        case(SORT, "a|b\nx|2\ny|1\n", "a|b\ny|1\nx|2\n", ""),
        (SORT, b"tags\nred;green\nblue;pink\n".to_vec(), None, "may be the header or a title"),
        case(SORT, "n;sum\nb;9,75\nc;9,5\n", "n;sum\nb;9,75\nc;9,5\n", "add --decimal-mark"),
        case("sort --input-format csv --header --field 2:n --decimal-mark ,", german.0, german.1, ""),
        case("sort --input-format csv --field 1:n --decimal-mark .", english.0, english.1, ""),
        case(
            "sort --input-format csv --field 1",
            "\"b\"\"\"\n\"b!\"\nb#\n\"a\"\n",
            "\"a\"\n\"b!\"\n\"b\"\"\"\nb#\n",
            "",
        ),
        case("sort -t , --field 2", "\"a,z\",1\nb,2\n", "b,2\n\"a,z\",1\n", "add --input-format csv"),
        case("sort -t ; --field 2:n", "a;1,5\n", "a;1,5\n", "add --decimal-mark"),
        (SORT, b"a,b\n1,\"2\n".to_vec(), None, "no closing quote"),
        (SORT, b"a,b\n\"1\"!,2\n".to_vec(), None, "text after its closing quote"),
    ]
}

fn rows() -> Vec<Case> {
    let job = "python job.py --input-format csv";
    let sums = "\"Al\"\t-3\nRoy, Zo\u{eb}\t100\ntwo lines\t9.5\n";
    vec![
        case(job, utf16(&format!("\u{feff}sep=|\r\n{}", separated(TABLE, "|"))), sums, ""),
        case(job, "name,sum,sum\na,1,2\n", "a\t1\n", ""),
        case("python job.py --input-format json", "\u{feff}{\"name\": \"a\", \"sum\": 1}\r\r", "a\t1\n", ""),
    ]
}

/// The lines of standard error that name the input.
fn about(input: &str, err: &str) -> Vec<String> {
    err.lines().filter(|line| line.contains(input)).map(String::from).collect()
}

#[test]
#[ignore = "slow"]
fn files_are_read_alike_by_run_and_submit() {
    let folder = Folder::new();
    let code = "def map(key, row):\n    yield row['name'].replace('\\n', ' '), row['sum']\n";
    folder.file("store/job.py", code);
    let scripts = cfg!(feature = "scripts");
    let node = Node::start(&folder, "serve", "data", if scripts { "--processes isolated" } else { "" });
    let ask = |args: &str| ended(folder.gristmill(args).current_dir(folder.path().join("store")).output().unwrap());
    let cases = [texts(), tables(), if scripts { rows() } else { Vec::new() }].concat();
    for (n, (job, bytes, result, note)) in cases.into_iter().enumerate() {
        let input = format!("saved-{n}.txt");
        folder.file(&format!("store/{input}"), bytes);
        let run = ask(&format!("run {job} {input} --reducers 2 -o run/{n}"));
        let submit =
            ask(&format!("submit {job} {input} --reducers 2 --max-attempts 1 -o out/{n} --at {}", node.address));
        for done in [&run, &submit] {
            let notes = about(&input, &done.err);
            let is_noted = notes.len() == usize::from(!note.is_empty()) && done.err.contains(note);
            assert!(is_noted && (done.code == Some(0)) == result.is_some(), "{job} {input}: {done:?}");
        }
        let Some(result) = result else { continue };
        assert_eq!(folder.out(&format!("cat store/run/{n}")), result, "{job} {input}");
        let [run, submit] = ["run", "out"].map(|output| parts(&folder.path().join(format!("store/{output}/{n}"))));
        assert_eq!(run, submit, "{job} {input}");
    }
    // A glob selects the files below the folders that it matches.
    for name in ["2026-01/a", "2026-02/b/c", "2026-02/_temporary/a", "2026-03", "2025-12/a"] {
        folder.file(&format!("store/logs/{name}"), "rye\n");
    }
    for (n, glob) in ["logs/2026-*", "logs/2026-*/"].into_iter().enumerate() {
        let submit = ask(&format!("submit wordcount {glob} -o glob/{n} --at {}", node.address));
        assert_eq!(submit.code, Some(0), "{glob}: {submit:?}");
        assert_eq!(
            [ask(&format!("cat glob/{n}")).out, ask(&format!("run wordcount {glob}")).out],
            ["rye\t3\n"; 2],
            "{glob}"
        );
    }
}

#[test]
fn rows_are_sorted_by_cells_in_chunks_of_any_size_and_fill_all_parts() {
    let folder = Folder::new();
    let row = |n: u32| format!("\"a;\n{}\";\"{n}\"\n", n % 7);
    let rows = |step: u32| (0..3000).map(|n| row(n * step % 3000)).collect::<String>();
    folder.file("in/a", format!("Title\n\ntext;n\n{}", rows(7)));
    folder.file("in/b", "Another title\n\ntext;n\n");
    for way in ["--chunk-size 5", "--reducers 3"] {
        folder.out(&format!("run {SORT} in {way} -o out --overwrite"));
        assert!(folder.out("cat out") == format!("text;n\n{}", rows(1)), "{way}");
    }
    let sizes: Vec<_> = parts(&folder.path().join("out")).iter().map(|(_, part)| part.len()).collect();
    assert!(sizes.iter().all(|size| *size > 1000), "{sizes:?}");
}

#[test]
fn a_worker_with_another_store_is_refused() {
    let cluster = super::nodes::Cluster::of(1, 0);
    let flags = format!("--data w --store other --listen 127.0.0.1:0 --masters {}", cluster.masters[0].address);
    let mut worker = crate::process::Process::start(&cluster.folder, "w", &format!("worker {flags}"));
    worker.says("rejected this worker: its store has no id yet. If this persists, its store is not that");
    cluster.folder.file("other/.gristmill/store-id", "another store id");
    worker.says("rejected this worker: its store is not that of the masters; give all nodes the same --store");
    assert!(!worker.has_said(super::nodes::REGISTERED));
}
