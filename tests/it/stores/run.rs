//! `run` and `cat` over buckets, without a cluster.

use std::sync::Arc;

use gristmill_cluster::store::{Store, list_all};

use super::emulators::Emulator;
use super::proxy::{self, Fault};
use super::{limits, name, open};
use crate::program::{COUNTS, Ended, Folder, TEXT, ended, gzip};

/// Runs the program with the variables of an emulator.
fn run(folder: &Folder, emulator: &Emulator, args: &str) -> Ended {
    ended(folder.gristmill(args).envs(emulator.variables(emulator.address)).output().unwrap())
}

fn out(folder: &Folder, emulator: &Emulator, args: &str) -> String {
    let done = run(folder, emulator, args);
    assert_eq!(done.code, Some(0), "{}: {args}: {done:?}", emulator.kind);
    done.out
}

/// The inputs are plain and compressed, and one is larger than 4 MiB, the block size of downloads.
async fn jobs_on_one_machine_read_and_write_buckets(emulator: &'static Emulator) {
    let folder = Folder::new();
    let store = open(emulator, "run", emulator.address, limits());
    let lines = |n: usize| (0..n).map(|n| format!("{} corn {}\n", n % 997, (n * 7) % 53)).collect::<String>();
    let files = [
        ("in/a.txt", lines(700_000).into_bytes()),
        ("in/b/c", gzip(lines(100_000).as_bytes())),
        ("in/b/d.txt", lines(10).into_bytes()),
        ("in/_hidden", lines(10).into_bytes()),
        ("in/empty", Vec::new()),
    ];
    for (object, bytes) in files {
        folder.file(object, &bytes);
        store.put(&name(object), Arc::new(bytes)).await.unwrap();
    }
    let url = emulator.url("run");
    for (n, app) in ["wordcount", "sort --key 1-3", "distinct --compress zstd"].into_iter().enumerate() {
        folder.out(&format!("run {app} in -q --reducers 3 -o ref/{n}"));
        let want = folder.out(&format!("cat ref/{n}"));
        out(&folder, emulator, &format!("run {app} {url}/in/ -q --reducers 3 -o {url}/out/{n}"));
        let made = out(&folder, emulator, &format!("cat {url}/out/{n}"));
        assert!(made == want, "{}: the output of {app} differs from that of a local run", emulator.kind);
    }
    let printed = out(&folder, emulator, &format!("run wordcount {url}/in/b/*.txt {url}/in/b/d.txt in/b/d.txt -q"));
    assert_eq!(printed, folder.out("run wordcount in/b/d.txt in/b/d.txt -q"));
    let printed = out(&folder, emulator, &format!("run wordcount {url}/in/b* -q"));
    assert!(printed == folder.out("run wordcount in/b -q"), "{}: a glob must match folders", emulator.kind);
    let left = list_all(&store, "").await.unwrap();
    let left: Vec<_> = left.iter().filter(|(name, _)| !name.as_str().starts_with("in/")).collect();
    assert_eq!(left.len(), 3 * 4, "{}: each job leaves its parts and _SUCCESS: {left:?}", emulator.kind);
    assert_eq!(folder.names("."), ["in", "ref"]);
}
in_each_cloud!(jobs_on_one_machine_read_and_write_buckets);

#[cfg(feature = "parquet")]
async fn parquet_is_written_to_buckets_and_read_there(emulator: &'static Emulator) {
    let folder = Folder::new();
    folder.file("in", (0..300_000).map(|n| format!("w{}\n", n % 200_000)).collect::<String>());
    let url = emulator.url("parquet");
    out(&folder, emulator, &format!("run wordcount in -q --reducers 2 --output-format parquet -o {url}/out"));
    folder.out("run wordcount in -q --reducers 2 --output-format parquet -o ref");
    let rows = out(&folder, emulator, &format!("run sort {url}/out -q"));
    assert_eq!(rows.lines().count(), 200_000, "{}", emulator.kind);
    assert!(rows == folder.out("run sort ref -q"), "{}: the rows differ from those of a local run", emulator.kind);
}
#[cfg(feature = "parquet")]
in_each_cloud!(parquet_is_written_to_buckets_and_read_there);

async fn outputs_in_buckets_are_complete_and_replaced_only_on_request(emulator: &'static Emulator) {
    let folder = Folder::new();
    folder.file("in.txt", TEXT);
    folder.file("damaged.gz", &gzip(TEXT.as_bytes())[..20]);
    let store = open(emulator, "outputs", emulator.address, limits());
    let url = emulator.url("outputs");
    let ends = |args: &str, code: i32, said: &str| {
        let done = run(&folder, emulator, args);
        assert!(done.code == Some(code) && done.err.contains(said), "{}: {args}: {done:?}", emulator.kind);
    };
    ends(&format!("run wordcount damaged.gz -o {url}/out"), 3, "damaged.gz");
    assert!(list_all(&store, "").await.unwrap().is_empty(), "{}: a failed job leaves nothing", emulator.kind);
    ends(&format!("run wordcount in.txt -o {url}/out"), 0, "wrote 5 records in 1 part");
    ends(&format!("run wordcount in.txt -o {url}/out"), 5, "/out exists");
    let bucket = url.trim_end_matches("outputs");
    ends(&format!("run wordcount in.txt -o {bucket}"), 2, "name a folder in the bucket");
    ends(&format!("run wordcount in.txt --explain -o {url}/out"), 0, "");
    ends(&format!("run wordcount in.txt in.txt --overwrite -o {url}/out"), 0, "wrote 5 records");
    assert!(out(&folder, emulator, &format!("cat {url}/out")).contains("the\t6\n"));
    assert_eq!(list_all(&store, "").await.unwrap().len(), 2, "{}: the old part is deleted", emulator.kind);
    ends(&format!("run wordcount {url}/ --overwrite -o {url}/out"), 2, "which the job would replace");
    store.put(&name("notes/a"), Arc::new(b"a".to_vec())).await.unwrap();
    ends(&format!("run wordcount in.txt --overwrite -o {url}/notes"), 5, "is not the output of a job");
    ends(&format!("cat {url}/notes"), 1, "has no _SUCCESS");
    ends(&format!("run wordcount {url}/none/"), 1, &format!("{url}/none/: no objects to read"));
    ends(&format!("run wordcount {url}/a["), 2, "is not a valid pattern");
    ends(&format!("run wordcount in.txt -o {}", emulator.url("")), 2, "name a folder in the bucket");
    ends(&format!("run wordcount in.txt -o {url}/notes/a"), 2, "is a file, but an output is a folder");
    ends(&format!("run wordcount in.txt -o {url}/a[1]"), 0, "wrote 5 records");
    assert_eq!(out(&folder, emulator, &format!("cat {url}/a[1]")), COUNTS, "{}", emulator.kind);
    assert_eq!(out(&folder, emulator, &format!("run sort {url}/a[1] -q")), COUNTS, "{}", emulator.kind);
    let nowhere = url.replace("bucket", "nobucket");
    ends(&format!("run wordcount {nowhere}"), 1, "there is no such bucket");
    ends(&format!("cat {nowhere}/out"), 1, "there is no such bucket");
}
in_each_cloud!(outputs_in_buckets_are_complete_and_replaced_only_on_request);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs MinIO"]
async fn a_refusal_in_the_middle_of_a_job_is_not_taken_for_a_changed_object() {
    let emulator = Emulator::s3();
    let store = open(emulator, "refusal", emulator.address, limits());
    store.put(&name("in"), Arc::new(TEXT.as_bytes().to_vec())).await.unwrap();
    // Only the first request succeeds, which lists the object.
    let (through, _) = proxy::start(emulator.address, |request, earlier| {
        (request.method != "HEAD" || earlier > 0).then_some(Fault::Says(400, "ExpiredToken"))
    });
    let (folder, args) = (Folder::new(), format!("run wordcount {}/in", emulator.url("refusal")));
    let done = ended(folder.gristmill(&args).envs(emulator.variables(through)).output().unwrap());
    assert!(done.err.contains("the credentials have expired"), "{done:?}");
}

#[test]
fn a_reader_sees_one_version_of_a_table_whichever_download_of_its_manifest_meets_a_commit() {
    let emulator = Emulator::google();
    let table = format!("{}/table", emulator.url("growing"));
    let run = move |arguments: &str, through| {
        let folder = Folder::new();
        folder.file("in", "rye\n");
        let done = ended(folder.gristmill(arguments).envs(emulator.variables(through)).output().unwrap());
        assert_eq!(done.code, Some(0), "{arguments}: {done:?}");
        done.out
    };
    let append = format!("run sort in -o {table} --append -q");
    run(&append, emulator.address);

    for reader in [format!("cat {table}"), format!("run sort {table} -q")] {
        for download in 0..2 {
            let append = append.clone();
            let (through, _) = proxy::start(emulator.address, move |request, earlier| {
                if request.method == "GET" && request.target.ends_with("_SUCCESS") && earlier == download {
                    run(&append, emulator.address);
                }
                None
            });

            let before = run(&reader, emulator.address);
            let during = run(&reader, through);
            assert!(during == before || during == before + "rye\n", "{reader}: {during}");
        }
    }
}

#[test]
fn an_input_of_a_table_in_a_bucket_is_corrected_without_the_others() {
    let emulator = Emulator::google();
    let folder = Folder::new();
    let table = format!("{}/table", emulator.url("corrected"));
    let night = format!("run streaming -input in -mapper cat -reducer NONE -output {table} --append --only-new -q");
    let deleted = folder.file("in/a", "rye\n");
    folder.file("in/b", "otas\n");
    out(&folder, emulator, &night);
    out(&folder, emulator, &format!("table compact {table}"));

    std::fs::remove_file(deleted).unwrap();
    folder.file("in/b", "oats\nspelt\n");
    out(&folder, emulator, &format!("{night} --changed redo"));
    let rows = out(&folder, emulator, &format!("cat {table}"));
    assert_eq!(Vec::from_iter(rows.split_whitespace()), ["rye", "oats", "spelt"]);
}
