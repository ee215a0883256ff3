//! CSV dialects, JSON other than JSON Lines, and compressed, binary and truncated files.

use std::io::Write as _;

use super::SAME;
use crate::program::{Folder, ended, gzip};

const COUNT: &str = "def map(_, row):\n    yield repr(row), 1\ndef reduce(key, values):\n    return sum(values)\n";

fn rows(text: &str, format: &str) -> crate::program::Ended {
    let f = Folder::new();
    f.file("in", text);
    f.job(SAME, &format!("in --map-only --input-format {format}"))
}

#[test]
#[ignore = "slow"]
fn stray_quotes_fail_the_job_until_the_dialect_is_named() {
    let tabs = "film\tyear\n\"Up\" again\t2009\n12\" vinyl\t1982\n";
    rows(tabs, "csv").refused("csv,quote=none");
    let want =
        "{\"film\": \"\\\"Up\\\" again\", \"year\": \"2009\"}\n{\"film\": \"12\\\" vinyl\", \"year\": \"1982\"}\n";
    assert_eq!(rows(tabs, "csv,quote=none").silent(), want);
    let escaped = "a,b\n\"say \\\"x,\ny\\\" \\\\\",2\n";
    rows(escaped, "csv").refused("csv,escape=backslash");
    assert_eq!(rows(escaped, "csv,escape=backslash").silent(), "{\"a\": \"say \\\"x,\\ny\\\" \\\\\", \"b\": \"2\"}\n");
    assert_eq!(rows("a;b\n'x;''y';2\n", "csv,quote=single").silent(), "{\"a\": \"x;'y\", \"b\": \"2\"}\n");
}

#[test]
fn spaces_before_quotes_give_the_same_rows_at_any_size() {
    let f = Folder::new();
    for n in [2, 70_000] {
        f.file("in", format!("k, note\n{}", "7, \"up,\ndown\"\n".repeat(n)));
        let done = f.job(COUNT, "in --input-format csv --chunk-size 64KiB");
        assert_eq!(done.silent(), format!("{{'k': '7', 'note': 'up,\\ndown'}}\t{n}\n"));
    }
    f.file("in", "k, note\n2, \"b\na\"\n1, \"c\"\n");
    assert_eq!(f.out("run sort in --input-format csv --header --field 1"), "k, note\n1, \"c\"\n2, \"b\na\"\n");
}

#[test]
#[ignore = "slow"]
fn an_unclear_header_is_refused_and_can_be_set() {
    let titled = "tags\nx;y\nz;w\n";
    rows(titled, "csv").refused("csv,header=1");
    assert_eq!(rows(titled, "csv,header=1").silent(), "{\"tags\": \"x;y\"}\n{\"tags\": \"z;w\"}\n");
    assert_eq!(
        rows("# mill, east\nkg,t,l\n1,2,3\n", "csv").noted("'kg,t,l'"),
        "{\"kg\": \"1\", \"t\": \"2\", \"l\": \"3\"}\n"
    );
    rows("spelt,4\nemmer,9\n", "csv").refused("csv,header=none");
    assert_eq!(rows("spelt, 4\nemmer, 9\n", "csv,header=none").silent(), "[\"spelt\", \"4\"]\n[\"emmer\", \"9\"]\n");
    assert_eq!(rows("k,,\n2,3,4\n", "csv").silent(), "{\"k\": \"2\", \"\": \"3\", \"column3\": \"4\"}\n");
    assert_eq!(rows("kg\n\"\"\n \n2\n", "csv").silent(), "{\"kg\": \"\"}\n{\"kg\": \"2\"}\n");
}

#[test]
fn sort_refuses_files_with_other_headers() {
    let f = Folder::new();
    for (name, text) in [("a", "k,kg\nx,1\n"), ("b", "k, kg\ny, 2\n"), ("c", "k,tons\nz,3\n")] {
        f.file(&format!("in/{name}"), text);
    }
    f.job(SAME, "in --input-format csv").silent();
    f.run("run sort in --input-format csv --header").refused("its header, 'k,tons', differs from that of in/a");

    f.file("later", "k;kg\nw;1\n");
    let sort = "run sort in/a later --input-format csv --header --field 1";
    f.run(sort).refused("its separator differs");
    assert_eq!(f.out(&format!("{sort} --output-format csv")), "k,kg\nw,1\nx,1\n");

    f.file("piece", "w,2\n");
    assert_eq!(f.out("run sort in/a piece --input-format csv --header --field 1"), "k,kg\nw,2\nx,1\n");
    f.run("run top --records in/a --input-format csv --columns k").refused("in/a is not a Parquet file");
}

#[test]
#[ignore = "slow"]
fn json_in_any_layout_gives_its_records() {
    let f = Folder::new();
    let (flat, pretty) = (format!("{{\"s\": \"{}]\"}}", "x".repeat(600)), "{\r\n  \"s\": \"\\\"}\"\r\n}");
    for (one, want) in [(&*flat, format!("{{'s': '{}]'}}", "x".repeat(600))), (pretty, "{'s': '\"}'}".into())] {
        for n in [3, 20_000] {
            for text in [one.repeat(n), format!("{one}\n").repeat(n), format!("\u{feff}[{}]", vec![one; n].join(",\n"))]
            {
                f.file("in.json", &text);
                assert_eq!(f.job(COUNT, "in.json --input-format json").result(), format!("{want}\t{n}\n"));
            }
        }
    }
    f.file("in.gz", gzip(b"[{}, {}]"));
    assert_eq!(f.job(COUNT, "in.gz --input-format json").noted("is one JSON array"), "{}\t2\n");
    rows("[\n{},\n{}", "json").refused("ends within a JSON value");
    assert_eq!(rows("[{}]\n[1]\n", "json").silent(), "[{}]\n[1]\n");
}

/// `rye rye`, compressed with xz.
const XZ: &[u8] = b"\xfd\x37\x7a\x58\x5a\x00\x00\x04\xe6\xd6\xb4\x46\x02\x00\x21\x01\x16\x00\x00\x00\x74\x2f\xe5\xa3\x01\x00\x07\x72\x79\x65\x20\x72\x79\x65\
    \x0a\x00\x81\x12\xfd\x0d\x87\x40\x52\xa1\x00\x01\x20\x08\xbb\x19\xd9\xbb\x1f\xb6\xf3\x7d\x01\x00\x00\x00\x00\x04\x59\x5a";

#[test]
fn xz_is_read_and_cut_files_are_refused() {
    let f = Folder::new();
    f.file("in", [XZ, XZ].concat());
    assert_eq!(f.out("run wordcount in"), "rye\t4\n");
    let zstd = zstd::encode_all(&b"rye"[..], 1).unwrap();
    for (name, whole) in [("in.xz", XZ), ("in.zst", &zstd), ("in.bz2", b"BZh91AY&SY\0")] {
        for len in [0, 1, 3, whole.len() / 2, whole.len() - 1] {
            f.file(name, &whole[..len]);
            f.run(&format!("run wordcount {name}")).refused(name);
        }
    }
}

#[test]
fn long_windows_of_zstd_count_as_memory() {
    let f = Folder::new();
    for (name, mib) in [("small.zst", 1), ("large.zst", 140)] {
        let mut packed = zstd::Encoder::new(Vec::new(), 1).unwrap();
        packed.window_log(31).unwrap();
        let line = format!("{:>1023}\n", "rye").repeat(1024);
        (0..mib).for_each(|_| packed.write_all(line.as_bytes()).unwrap());
        f.file(name, packed.finish().unwrap());
    }
    assert_eq!(f.out("run wordcount small.zst --memory 64MiB"), "rye\t1024\n");
    f.run("run wordcount large.zst --memory 64MiB").refused("half of --memory");
    assert_eq!(f.out("run wordcount large.zst --memory 512MiB"), format!("rye\t{}\n", 140 * 1024));
}

#[test]
fn binary_data_and_lone_crs_are_refused() {
    let f = Folder::new();
    for head in [&b"SQLite format 3\0\x10\0"[..], b"ORC\x11\0\0", b"%PDF-1.7\n"] {
        f.fed("run wordcount", head).refused("is binary data");
        f.fed("run sort --encoding latin-1", head).refused("is binary data");
    }
    assert_eq!(f.fed("run wordcount", "ORC\n").silent(), "ORC\t1\n");
    f.fed("run sort", "b\ra\r").refused("CR alone");
    assert_eq!(f.fed(r"run sort --input-format delimiter:\r", "b\ra\r").silent(), "a\nb\n");
}

#[test]
fn partitions_whose_names_begin_with_an_underscore_are_read() {
    let f = Folder::new();
    f.file("in/_load=1/a", "rye\n");
    f.file("in/_temporary/a", "oats\n");
    assert_eq!((f.out("run wordcount in"), f.out("run wordcount in/*/a")), ("rye\t1\n".into(), "rye\t1\n".into()));
}

#[test]
#[ignore = "slow"]
fn random_lines_give_the_values_of_pythons_own_parser() {
    let f = Folder::new();
    let made = ended(f.command("python3").args(["-c", include_str!("json_lines.py"), "1"]).output().unwrap());
    let bad = made.result().trim();
    let code = "def map(_, value):\n    yield None, ascii(value)\n";
    let done = f.job(code, &format!("in.jsonl --input-format json --map-only --skip-bad-records {bad}"));
    let want = std::fs::read_to_string(f.path().join("want")).unwrap();
    assert_eq!(done.result().lines().zip(want.lines()).find(|(got, want)| got != want), None);
    assert_eq!(done.out.len(), want.len());
}
