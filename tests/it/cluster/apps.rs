//! Runs every app on a cluster, over every kind of input. The output must equal that of a local run, byte for byte.
//! Apps with user code are in `usercode`.

use super::nodes::{Cluster, manifest, parts, run_local, texts};
use crate::program::{Folder, gzip};

/// Each job: an app, its inputs and its flags. The test adds `-o`.
const JOBS: [&str; 25] = [
    "wordcount books/ --reducers 3",
    "wordcount books/ --reducers 1 --ignore-case --input-format lines",
    "wordcount books/ packed/ --reducers 5 --unicode --compress zstd",
    "wordcount books/*.txt --reducers 17 --input-format whole",
    "grep gr[a-z]+s books/ --reducers 2",
    "grep gr[a-z]+s books/ --reducers 3 --lines",
    "grep corn books/ packed/ --reducers 2 --lines --with-filename --compress gzip",
    "sort books/ --reducers 4 --key 1-3",
    "sort books/ packed/ --reducers 3 --reverse --compress zstd",
    "sort rows.bin --reducers 4 --key 1-8 --input-format fixed:20",
    "sort names.nul --reducers 2 --input-format nul --unique",
    "sort table.tsv --reducers 3 --field 2 --numeric",
    "index books/ packed/ --reducers 3",
    "index books/ --reducers 4 --ids --compress gzip",
    "reverse-links books/ --reducers 3",
    "reverse-links books/0.txt books/1.txt --reducers 2 --input-format whole",
    "term-vector books/ --reducers 3",
    "term-vector books/ packed/ --reducers 2 --terms 3",
    "top books/ --reducers 1 --k 5",
    "top books/ packed/ --reducers 1 --k 1000 --compress zstd",
    "distinct books/ --reducers 3 --count",
    "distinct names.nul --reducers 5 --input-format nul",
    "distinct notes.csv --reducers 2 --input-format csv",
    "sort notes.csv --reducers 3 --header --input-format csv",
    "distinct pages.xml --reducers 2 --input-format xml:page",
];

/// Writes the inputs of [`JOBS`]: plain and compressed text, records of fixed length, and NUL- and tab-separated ones.
fn inputs(folder: &Folder) {
    texts(folder, 12_000);
    let many = crate::program::many_words();
    folder.file("store/packed/a.txt.gz", gzip(many.as_bytes()));
    folder.file("store/packed/b.txt.zst", zstd::encode_all(many.as_bytes(), 1).unwrap());
    let notes = |n: u64| format!("{n},\"note {n}\n{}\n\"\n", "more, ".repeat(n as usize % 9));
    folder.file("store/notes.csv", "id,note\n".to_string() + &(0..20_000).map(notes).collect::<String>());
    let pages = |n: u64| format!("<page id='{n}'>\n{}</page>\n", "text\n".repeat(n as usize % 9));
    folder.file("store/pages.xml", (0..20_000).map(pages).collect::<String>());
    let scattered = |n: u64| n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
    folder.file("store/rows.bin", (0..24_000).map(|n| format!("{:020x}", scattered(n))).collect::<String>());
    folder
        .file("store/names.nul", (0..20_000).map(|n| format!("name {}\n\0", scattered(n % 7_000))).collect::<String>());
    folder.file(
        "store/table.tsv",
        (0..20_000).map(|n| format!("row{n}\t{}\tx\n", scattered(n) % 5_000)).collect::<String>(),
    );
}

#[test]
fn every_app_writes_the_same_output_as_a_local_run() {
    let mut cluster = Cluster::of(3, 4);
    inputs(&cluster.folder);
    let submit = |(n, job)| (cluster.submit(&format!("{job} --map-task-size 200KiB -o out/{n}")), job);
    let jobs: Vec<_> = crate::share::share(JOBS).into_iter().enumerate().map(submit).collect();
    for (n, (job, what)) in jobs.iter().enumerate() {
        run_local(&cluster.folder, &format!("run {what} -q -o ../ref/{n}"));
        cluster.complete(job);
        let at = |place: &str| cluster.folder.path().join(format!("{place}/{n}"));
        let (got, want) = (at("store/out"), at("ref"));
        assert!(parts(&got) == parts(&want), "the output of {what} differs from a local run");
        assert_eq!(manifest(&got), manifest(&want), "{what}");
    }
    let told = cluster.ask("jobs -o name").out;
    assert_eq!(told.lines().count(), jobs.len());
    cluster.wait_until_cleared();
}

/// Reminds the author of a new app to add jobs to [`JOBS`].
#[test]
fn every_app_is_tested_by_at_least_two_jobs() {
    let help = Folder::new().out("run --help");
    let apps = help
        .split("\nApps:\n")
        .nth(1)
        .expect("the help must list the apps")
        .lines()
        .take_while(|line| !line.trim().is_empty());
    let mut seen = 0;
    // Apps with user code are tested in `usercode` and `mrjob`.
    let elsewhere = |app: &&str| !["help", "mrjob", "python", "streaming", "wasm"].contains(app);
    for app in apps.filter_map(|line| line.split_whitespace().next()).filter(elsewhere) {
        let tested = JOBS.iter().filter(|job| job.split(' ').next() == Some(app)).count();
        assert!(tested >= 2, "JOBS has {tested} jobs of {app}");
        seen += 1;
    }
    assert!(seen >= 8, "{help}");
}
