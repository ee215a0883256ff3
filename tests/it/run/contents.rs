//! Inputs are recognised by their content, not by their names: compression, encodings and byte order marks.

use crate::program::{Folder, gzip};
#[cfg(feature = "scripts")]
use crate::program::{ended, program};

fn utf16(text: &str) -> Vec<u8> {
    std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
}

#[test]
fn compressed_files_and_pipes_are_recognised_by_their_content() {
    let f = Folder::new();
    f.file("packed", gzip(b"a b\n"));
    f.file("plain.gz", "b c\n");
    f.file("log.txt", utf16("c d\n"));
    assert_eq!(f.out("run wordcount packed plain.gz log.txt"), "a\t1\nb\t2\nc\t2\nd\t1\n");
    assert_eq!(f.fed("run wordcount", gzip(&utf16("a b\n"))).out, "a\t1\nb\t1\n");
}

#[test]
fn text_in_another_encoding_is_sorted_as_bytes_or_converted() {
    let f = Folder::new();
    f.file("a", "plain\n");
    f.file("b", b"caf\xe9\n");
    f.file("c", b"se\xf1or\n");
    f.out("run sort a b c --reducers 1 -o bytes");
    assert_eq!(std::fs::read(f.path().join("bytes/part-00000")).unwrap(), b"caf\xe9\nplain\nse\xf1or\n");
    let read = f.run("run sort a b c --encoding latin-1");
    assert_eq!((read.out.as_str(), read.err.as_str()), ("caf\u{e9}\nplain\nse\u{f1}or\n", ""));
}

#[cfg(feature = "scripts")]
#[test]
fn scripts_get_bytes_that_are_not_utf8() {
    let f = Folder::new();
    f.file("a", b"caf\xe9\t1\n");
    f.out("run streaming -input a -output out -mapper cat");
    assert_eq!(std::fs::read(f.path().join("out/part-00000")).unwrap(), b"caf\xe9\t1\n");
}

#[cfg(feature = "scripts")]
#[test]
fn scripts_read_records_of_several_lines() {
    let f = Folder::new();
    f.file("in.xml", "<page>a\nb</page><page>c</page>");
    let args =
        ["run", "streaming", "-D", "textinputformat.record.delimiter=</page>", "-input", "in.xml", "-output", "out"];
    let done = ended(f.command(program()).args(args).args(["-mapper", "grep -c page"]).output().unwrap());
    assert_eq!(done.code, Some(0), "{done:?}");
    assert_eq!(f.out("cat out"), "2\t\n");
    assert_eq!(f.out("run distinct in.xml --input-format delimiter:</page>"), "<page>a\nb\n<page>c\n");
    // As in Hadoop, a record is a key with an empty value, so a tab follows it.
    let reader =
        ["run", "streaming", "-inputreader", "StreamXmlRecordReader,begin=<page>,end=</page>", "-input", "in.xml"];
    let mapper = ["-output", "pages", "-mapper", "cat", "-numReduceTasks", "0", "--no-trailing-tab"];
    let done = ended(f.command(program()).args(reader).args(mapper).output().unwrap());
    assert_eq!(
        (done.code, f.out("cat pages").as_str()),
        (Some(0), "<page>a\nb</page>\t\n<page>c</page>\t\n"),
        "{done:?}"
    );
}

#[test]
fn a_file_of_bgzip_without_its_end_mark_is_truncated() {
    let block = |text: &[u8]| {
        let packed = &gzip(text)[10..];
        let size = (packed.len() as u16 + 17).to_le_bytes();
        [&b"\x1f\x8b\x08\x04\0\0\0\0\0\xff\x06\0BC\x02\0"[..], &size, packed].concat()
    };
    let f = Folder::new();
    f.file("cut.gz", block(b"rye\n"));
    f.file("whole.gz", [block(b"rye\n"), block(b"")].concat());
    let cut = f.run("run wordcount cut.gz");
    assert!(cut.code != Some(0) && cut.err.contains("truncated"), "{cut:?}");
    assert!(!f.run("run wordcount whole.gz").err.contains("truncated"));
}
