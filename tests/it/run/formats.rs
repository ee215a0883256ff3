//! Records of every format, in chunks of every size: the result of an app depends neither on chunks nor on the number
//! of threads.

use std::collections::{BTreeMap, BTreeSet};

use crate::program::{Folder, ended};

/// Chunk sizes, from smaller than a record to larger than the whole input.
const CHUNKS: [&str; 4] = ["1", "2", "7", "1m"];

/// A text whose length is a multiple of three, with words that cross the borders of records.
fn text() -> Vec<u8> {
    let mut bytes = b"abcdef one\0two\nthree four\r\nfive\r\n\nsix\0\0\xc3\xa9t\xc3\xa9 end-ed a\0b\nc".to_vec();
    bytes.extend(
        (0..200u32)
            .flat_map(|n| format!("w{}{}", n % 13, [" ", "\n", "\0", "", "\u{e9}"][n as usize % 5]).into_bytes()),
    );
    while !bytes.len().is_multiple_of(3) {
        bytes.push(b'x');
    }
    bytes
}

/// Splits a text into records in the simplest way.
fn records<'t>(format: &str, text: &'t [u8]) -> Vec<&'t [u8]> {
    let until = |byte: u8| text.split_inclusive(move |b| *b == byte).map(move |r| r.strip_suffix(&[byte]).unwrap_or(r));
    match format {
        "lines" => {
            until(b'\n').map(|r| if r.len() < text.len() { r.strip_suffix(b"\r").unwrap_or(r) } else { r }).collect()
        }
        "nul" => until(0).collect(),
        "whole" => vec![text],
        _ => text.chunks(3).collect(),
    }
}

/// Runs an app with each chunk size, checks that the results are equal, and returns the result.
#[track_caller]
fn result(f: &Folder, args: &str) -> String {
    let run = |chunk: &str| {
        let threads = if chunk == "7" { 3 } else { 1 };
        let mut command = f.gristmill(&format!("run {args} --chunk-size {chunk} --threads {threads}"));
        let ended = ended(command.output().unwrap());
        assert_eq!(ended.code, Some(0), "{args} {chunk}: {ended:?}");
        ended.out
    };
    let results = CHUNKS.map(run);
    for (result, chunk) in results.iter().zip(CHUNKS) {
        assert!(*result == results[3], "{args} --chunk-size {chunk}: {result:?}, not {:?}", results[3]);
    }
    results[3].clone()
}

#[test]
fn words_do_not_cross_the_borders_of_records() {
    let f = Folder::new();
    let text = text();
    f.file("in", &text);
    f.file("more", b"abcdef");
    for format in ["lines", "nul", "whole", "fixed:3"] {
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        for record in records(format, &text).into_iter().chain(records(format, b"abcdef")) {
            let decoded = String::from_utf8_lossy(record).into_owned();
            for word in decoded.split(|c: char| !c.is_alphanumeric()).filter(|w| !w.is_empty()) {
                *counts.entry(word.into()).or_default() += 1;
            }
        }
        let lines: String = counts.iter().map(|(w, n)| format!("{w}\t{n}\n")).collect();
        for app in ["wordcount", "wordcount --unicode"] {
            assert_eq!(result(&f, &format!("{app} in more --input-format {format}")), lines, "{format}");
        }
        let words: BTreeSet<String> = counts.keys().cloned().collect();
        let index = result(&f, &format!("index in more --input-format {format}"));
        assert_eq!(index.lines().map(|l| l.split('\t').next().unwrap().to_string()).collect::<BTreeSet<_>>(), words);
    }
}

#[test]
#[ignore = "slow"]
fn no_app_depends_on_the_chunk_size() {
    let f = Folder::new();
    f.file("in", text());
    f.file("more", b"<w1>ab\ncd</w1> <w1/>x");
    for format in ["lines", "nul", "whole", "fixed:3", "csv", "json", "xml:w1"] {
        for app in [
            "grep -i [a-f]+",
            "grep --lines w1",
            "sort",
            "term-vector",
            "top --k 5",
            "top --records",
            "distinct",
            "distinct -c",
        ] {
            result(&f, &format!("{app} in more --input-format {format}"));
        }
    }
}

#[test]
fn rows_and_elements_may_have_several_lines() {
    let f = Folder::new();
    // "\r\n", a quote within a cell, and line ends within cells with quotes.
    f.file(
        "table.csv",
        "id,text\r\n1,\"a\nb\"\r\n\r\n2,5\" pipe\r\n".to_string() + &"3,\"x \"\"y\"\"\n\n,\"\r\n".repeat(30),
    );
    assert_eq!(
        result(&f, "distinct --count table.csv --input-format csv"),
        "1,\"a\nb\"\t1\n2,5\" pipe\t1\n3,\"x \"\"y\"\"\n\n,\"\t30\nid,text\t1\n"
    );
    assert_eq!(result(&f, "wordcount table.csv --input-format csv"), result(&f, "wordcount table.csv"));
    f.file("dump.xml", "<dump>\n".to_string() + &"<page id='1'>\na b</page> c\n<page/>\n".repeat(30) + "</dump>");
    assert_eq!(
        result(&f, "distinct --count dump.xml --input-format xml:page"),
        "<page id='1'>\na b</page>\t30\n<page/>\t30\n"
    );
    assert_eq!(result(&f, "wordcount dump.xml --input-format xml:page"), "1\t30\na\t30\nb\t30\nid\t30\npage\t90\n");
    f.file("cut.csv", "id,text\n1,\"a\n2,b\n");
    let cut = f.run("run wordcount cut.csv --input-format csv");
    assert!(cut.code == Some(3) && cut.err.contains("cannot read cut.csv near byte 10: the cell"), "{cut:?}");
}

#[test]
fn links_do_not_cross_the_borders_of_records() {
    let f = Folder::new();
    let page = "<a href=one>\n<a\nhref=two> <a href=\n'three'> <a href=\"fo\nur\">".repeat(20);
    f.file("page", &page);
    assert_eq!(result(&f, "reverse-links page"), "four\tpage\none\tpage\nthree\tpage\ntwo\tpage\n");
    assert_eq!(result(&f, "reverse-links page --input-format lines"), "fo\tpage\none\tpage\n");
}

#[test]
fn documents_with_similar_names_are_kept_apart() {
    use std::os::unix::ffi::OsStrExt;
    let f = Folder::new();
    let odd = |byte: u8| f.path().join(std::ffi::OsStr::from_bytes(&[b'd', b'/', byte]));
    f.file("d/\\xff", "literal");
    for byte in [0xfe, 0xff] {
        std::fs::write(odd(byte), "word word").unwrap();
    }
    f.file("standard input", "file");
    let vectors = f.fed("run term-vector d - ./standard* d/\\xff d/\\xff", "fed");
    let expected = [
        "standard input\tfed:1",
        "./standard input\tfile:1",
        "d/\\x5cxff\tliteral:1",
        "d/\\x5cxff\tliteral:1",
        "d/\\xfe\tword:2",
        "d/\\xff\tword:2",
    ];
    assert_eq!((vectors.code, vectors.out.lines().collect::<Vec<_>>()), (Some(0), expected.to_vec()), "{vectors:?}");
    assert_eq!(f.fed("run index - standard?input", "file").out, "file\tstandard input,./standard input\n");
    f.file("line\nfeed", "x");
    f.out("run index --ids -q -o out line?feed line?feed");
    assert_eq!(f.read("out/_documents"), "0\tline%0Afeed\n1\tline%0Afeed\n");
    assert_eq!(f.out("cat out"), "x\t0,1\n");
    f.file("none", "...");
    assert_eq!(f.out("run term-vector none"), "none\t\n");
}

#[test]
fn reverse_links_lists_each_source_once() {
    let f = Folder::new();
    f.file("edges", "a\tx\nb\tx\na\tx\n\tx\nb\tx\n\tx\nc\ty\tz\n");
    assert_eq!(result(&f, "reverse-links --edges edges"), "x\ta,b,\ny%09z\tc\n");
}

#[test]
fn a_byte_order_mark_is_not_part_of_the_first_record() {
    let f = Folder::new();
    f.file("in/a", "\u{feff}10 apples\n2 pears\n");
    f.file("in/b", "\u{feff}10 apples\n");
    f.file("numbers", "\u{feff}10\n9\n");
    for (args, expected) in [
        ("distinct --count in", "10 apples\t2\n2 pears\t1\n"),
        ("top --records in", "10 apples\t2\n2 pears\t1\n"),
        ("grep --lines ^10 in", "10 apples\n10 apples\n"),
        ("sort in", "10 apples\n10 apples\n2 pears\n"),
        ("sort --numeric numbers", "9\n10\n"),
    ] {
        assert_eq!(result(&f, args), expected, "{args}");
    }
}
