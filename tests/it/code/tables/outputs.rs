//! `--output-format`: what jobs write, and what Gristmill, DuckDB and pyarrow read back.

use super::{SAME, ended, outside};
use crate::program::{Folder, program};

#[test]
#[ignore = "slow"]
fn random_records_are_read_back_equal_by_all_readers() {
    let python = outside();
    let f = Folder::new();
    f.file("judge.py", include_str!("judge.py"));
    let seeds = if crate::program::long() { "100" } else { "4" };
    let judged = ended(f.command(python).arg("judge.py").arg(program()).arg(seeds).output().unwrap());
    assert_eq!(judged.result(), format!("{seeds} tables\n"));
}

#[test]
fn built_in_apps_have_named_columns() {
    let f = Folder::new();
    f.file("a,b", "rye oats rye\n");
    f.file("table", "kg;name\n10;\"x\ny\"\n9;z\n");
    f.file("objects", "{\"b\": [1], \"a\": 2.5}\n\n{\"c\": \"x\"}\n");
    for (job, want) in [
        ("wordcount a,b", "word,count\noats,1\nrye,2\n"),
        ("top --k 1 a,b", "word,count\nrye,2\n"),
        ("grep barley a,b", "match,count\n"),
        ("distinct --count a,b", "record,count\nrye oats rye,1\n"),
        ("index a,b", "word,documents\noats,\"[\"\"a,b\"\"]\"\nrye,\"[\"\"a,b\"\"]\"\n"),
        ("term-vector -n 1 a,b", "document,terms\n\"a,b\",\"[{\"\"word\"\":\"\"rye\"\",\"\"count\"\":2}]\"\n"),
        ("sort a,b", "record\nrye oats rye\n"),
        ("sort table --input-format csv --header --field 1:numeric", "kg,name\n9,z\n10,\"x\ny\"\n"),
        ("distinct objects --input-format json", "b,a,c\n[1],2.5,\n,,x\n"),
    ] {
        assert_eq!(f.run(&format!("run {job} --output-format csv")).silent(), want);
    }
    f.run("run distinct table --input-format csv --output-format csv").refused("only from sort --header");
    f.fed("run distinct --output-format jsonl", b"caf\xe9\n").refused("--encoding");
}

#[test]
fn parts_have_the_endings_of_their_format_and_are_printed_as_one_table() {
    let f = Folder::new();
    f.file("in", "rye\n");
    let json = "{\"word\":\"rye\",\"count\":1}\n";
    for (flags, ending, want) in [
        ("jsonl", "jsonl", json),
        ("csv --compress gzip", "csv.gz", "word,count\nrye,1\n"),
        ("parquet --compress zstd", "parquet", json),
    ] {
        f.out(&format!("run wordcount in --reducers 2 -o out --overwrite --output-format {flags}"));
        assert_eq!(f.names("out"), ["_SUCCESS".into(), format!("part-00000.{ending}"), format!("part-00001.{ending}")]);
        assert_eq!(f.out("cat out"), want);
    }
    f.run("run wordcount in -o other --output-format parquet --compress bzip2")
        .refused("Parquet output does not support bzip2");
}

#[test]
#[ignore = "slow"]
fn functions_may_give_records_or_pairs() {
    let f = Folder::new();
    f.file("in", "x\n");
    let start = "from collections import namedtuple\nfrom dataclasses import dataclass\nPair = namedtuple('Pair', 'a b')\n\
                 @dataclass\nclass Sack:\n    a: int\ndef map(_, line):\n    ";
    for (rest, flags, want) in [
        ("yield {'a': 1, 'b': 2}; yield Pair(3, 4); yield Sack(5)", "", "a,b\n1,2\n3,4\n5,\n"),
        ("return {'a': 1, 'b': 2}", "--map-only", "a,b\n1,2\n"),
        ("row = {}\n    for row['a'] in 1, 2: yield row", "--map-only", "a\n1\n2\n"),
        ("row = {}\n    for row['a'] in 1, 2: yield row", "", "a\n1\n2\n"),
        ("yield 'k', Sack(1); yield 'l', 2", "", "key,a,value\nk,1,\nl,,2\n"),
        ("return {'k': 1}\ndef reduce(key, values):\n    return Pair(key, len(values))", "", "a,b\nk,1\n"),
        ("yield 'k', 1\ndef last(key, n):\n    yield Sack(n)\nsteps = [step(map=map), step(map=last)]", "", "a\n1\n"),
        (
            "yield 'k', 1\ndef up(key, n):\n    yield key, n + 1\nsteps = [step(map=map), step(map=up, repeat=2)]",
            "",
            "key,value\nk,3\n",
        ),
    ] {
        assert_eq!(
            f.job(&format!("{start}{rest}\n"), &format!("in {flags} --output-format csv")).result(),
            want,
            "{rest}"
        );
    }
    let empty = f.job(&format!("{start}yield Pair(None, None); yield Pair('', '')"), "in --output-format csv -o empty");
    assert_eq!((empty.code, f.job(SAME, "empty --input-format csv").silent().lines().count()), (Some(0), 2));
    f.job(&format!("{start}yield {{'z': 1j}}"), "in --output-format jsonl").refused("complex, in the column 'z'");
}

#[test]
#[ignore = "slow"]
fn all_parts_have_one_schema_or_the_job_fails_with_the_row() {
    let python = outside();
    let f = Folder::new();
    for (name, text) in [
        ("a", "{\"n\": 1, \"tags\": []}"),
        ("b", ""),
        ("c", "{\"n\": 0.5, \"tags\": [{\"t\": \"x\"}], \"late\": true}"),
    ] {
        f.file(&format!("in/{name}"), text);
    }
    let job = |output| f.job(SAME, &format!("in --input-format json --map-only --output-format parquet -o {output}"));
    job("out").result();
    let schemas =
        f.outside(&python, "import glob\nfor name in glob.glob('out/part*'): print(*pq.read_schema(name).types)");
    assert_eq!(schemas, "double list<element: struct<t: string>> bool\n".repeat(3));
    f.file("in/d", "{\"tags\": [{\"t\": 7}]}");
    job("other").refused("row {\"tags\":[{\"t\":7}]} as parquet: column tags.t has text, but also integers");
    assert!(!f.path().join("other").exists());
}
