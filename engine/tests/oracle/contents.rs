//! Compressed inputs and inputs in other encodings give the same result as plain UTF-8, whatever their names are: in
//! local jobs and in tasks.

use gristmill_engine::app::{Delimiter, Format};
use gristmill_engine::codec::Compression;
use gristmill_engine::error::Error;

use crate::apps::{Keys, Listing, Places, SortedPlaces, Sum};
use crate::world::{Outcome, Run, Shape, World, compressed};

/// About 400 KiB of lines, with letters of Latin-1 that are not ASCII.
fn text() -> String {
    (0..20_000u32).map(|n| format!("caf\u{e9} {}:{n}\n", n.wrapping_mul(2_654_435_761) % 5000)).collect()
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(unit).collect()
}

fn latin1(text: &str) -> Vec<u8> {
    text.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect()
}

/// The output of a job that groups, and of one that sorts.
fn outputs(world: &World, run: Run) -> [Outcome; 2] {
    let grouped = world.run(Listing::<Places>::new(Keys::Within), Shape::parts(3), run).unwrap();
    [grouped, world.run(Listing::<SortedPlaces>::new(Keys::Within), Shape::parts(3), run).unwrap()]
}

#[track_caller]
fn same(plain: &World, other: &World) {
    for run in [Run::PLAIN, Run::tight()] {
        let [group, sort] = outputs(plain, run);
        let [other_group, other_sort] = outputs(other, run);
        assert!(group.parts == other_group.parts, "{run:?}");
        let fold = |world: &World| world.run(Listing::<Sum>::new(Keys::Within), Shape::parts(3), run).unwrap().parts;
        assert!(fold(plain) == fold(other), "{run:?}");
        // The parts of a sorting job depend on a sample of the stored bytes.
        assert!(sort.all() == other_sort.all(), "{run:?}");
    }
}

#[test]
#[ignore = "slow"]
fn codecs_and_encodings_are_detected_whatever_the_file_name() {
    let text = text();
    let bytes = text.as_bytes();
    let files = [
        ("a", compressed(Compression::Gzip, bytes)),
        ("b.gz", bytes.to_vec()),
        ("c.txt", compressed(Compression::Zstd, bytes)),
        ("d.zst", compressed(Compression::Deflate, bytes)),
        ("e", utf16(&text, u16::to_le_bytes)),
        ("f.lz4", compressed(Compression::Bzip2, &utf16(&text, u16::to_be_bytes))),
        ("h", compressed(Compression::Gzip, b"few:1\n")),
    ];
    same(&World::of(&[bytes, bytes, bytes, bytes, bytes, bytes, b"few:1\n"]), &World::named(files));
}

#[test]
#[ignore = "slow"]
fn text_is_converted_from_the_given_encoding() {
    let text = text();
    let marked = [b"\xef\xbb\xbf", text.as_bytes()].concat();
    let files = [
        ("a", latin1(&text)),
        ("b", compressed(Compression::Gzip, &latin1(&text))),
        ("c", utf16(&text, u16::to_le_bytes)),
        ("d", latin1("caf\u{e9}:1")),
    ];
    let mut other = World::named(files);
    other.encoding = Some("latin-1".parse().unwrap());
    same(&World::of(&[text.as_str(), &text, &text, "caf\u{e9}:1"]), &other);
    // A byte order mark overrides the option.
    let mut other = World::named([("a", marked.clone())]);
    other.encoding = Some("latin-1".parse().unwrap());
    same(&World::of(&[marked]), &other);
}

#[test]
fn delimited_records_do_not_depend_on_the_chunk_size() {
    let text: Vec<u8> =
        (0..3000u32).flat_map(|n| [b"k:1\n".repeat(n as usize % 5), b"\n".repeat(n as usize % 7)].concat()).collect();
    let format = Format::Delimited(Delimiter::new(b"\n\n").unwrap());
    let records = crate::naive::records(format, std::slice::from_ref(&text));
    let (want, _) = crate::apps::expected(&Listing::<Places>::new(Keys::Within), &records);
    for chunk in [1, 2, 3, 100, 5000, 1 << 20] {
        let run = Run { chunk, threads: 3, ..Run::PLAIN };
        let made =
            World::of(&[&text]).run(Listing::<Places>::new(Keys::Within), Shape { format, ..Shape::parts(2) }, run);
        assert!(made.unwrap().parts == crate::naive::hashed_parts(2, want.clone()), "chunks of {chunk}");
    }
}

/// `run` also compares the output with that of the same job in tasks.
#[test]
fn rows_and_elements_do_not_depend_on_chunks_or_on_how_files_are_stored() {
    let rows = |n: u32| format!("k{}:{n};\"caf\u{e9}\n{}\"\n", n % 50, "x;\"\"\n".repeat(n as usize % 4));
    let elements = |n: u32| format!("<p a='{n}'>\nk{}:{n}</p>\n{}", n % 50, "<pp/>\n".repeat(n as usize % 4));
    let text = |record: &dyn Fn(u32) -> String| (0..9_000).map(record).collect::<String>();
    for (format, text) in [("csv", text(&rows)), ("xml:p", text(&elements))] {
        let shape = Shape { format: format.parse().unwrap(), ..Shape::parts(2) };
        let run = |world: &World, run| {
            let made = world.run(Listing::<Places>::new(Keys::Within), shape, run).unwrap();
            (made.report.emitted, made.parts)
        };
        let fold = |world: &World| world.run(Listing::<Sum>::new(Keys::Within), shape, Run::tight()).unwrap().parts;
        let plain = run(&World::of(&[&text]), Run::PLAIN);
        assert_eq!(plain.0, 9_000, "{format}");
        for chunk in [17, 1000, 40_000] {
            assert!(run(&World::of(&[&text]), Run { chunk, threads: 3, ..Run::PLAIN }) == plain, "{format}, {chunk}");
        }
        let (packed, wide) = (compressed(Compression::Gzip, text.as_bytes()), utf16(&text, u16::to_le_bytes));
        for stored in [packed, wide] {
            let stored = World::of(&[stored]);
            assert!(run(&stored, Run::PLAIN) == plain, "{format}");
            assert!(fold(&stored) == fold(&World::of(&[&text])), "{format}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn remote_inputs_give_the_output_of_files() {
    let text = text();
    let long = format!("{text}{}:1\n{text}", "long".repeat(50_000));
    let mut world = World::named([
        ("a", long.clone().into_bytes()),
        ("b", compressed(Compression::Gzip, text.as_bytes())),
        ("c", utf16(&text, u16::to_le_bytes)),
        ("d", b"few:1".to_vec()),
        ("e", Vec::new()),
        ("f.zst", compressed(Compression::Zstd, long.as_bytes())),
    ]);
    let runs = [Run::PLAIN, Run::tight()];
    let files = runs.map(|run| outputs(&world, run));
    world.remote = true;
    for (run, files) in runs.into_iter().zip(files) {
        for (remote, files) in outputs(&world, run).into_iter().zip(files) {
            assert!(remote.files == files.files, "{run:?}");
            assert_eq!(remote.report.input_bytes, files.report.input_bytes);
        }
    }
}

#[test]
fn binary_data_is_refused_where_text_is_expected() {
    let run = |name: &str, bytes: &[u8], format| {
        let world = World::named([(name, bytes.to_vec())]);
        world.run(Listing::<Places>::new(Keys::Within), Shape { format, ..Shape::parts(1) }, Run::PLAIN)
    };
    let zip = b"PK\x03\x04\x14\0\0\0and more";
    let packed = |content: &[u8]| compressed(Compression::Gzip, content);
    for (name, bytes) in [("a.txt", zip.to_vec()), ("a.gz", packed(zip)), ("a.gz", packed(&packed(b"a:1\n")))] {
        for format in [Format::Lines, Format::Nul] {
            let refused = run(name, &bytes, format).unwrap_err();
            assert!(matches!(refused, Error::Binary { .. }), "{refused}");
        }
    }
    // Records of a fixed length and whole files are data, whatever they begin with.
    assert_eq!(run("a", zip, Format::Fixed(8)).unwrap().manifest.records, 2);
    assert_eq!(run("a", zip, Format::Whole).unwrap().manifest.records, 1);
}
