//! How much jobs fetch from a bucket: each byte about once, in few requests, whatever the format.

use super::{Emulator, proxy};
use crate::process::Process;
use crate::program::{Folder, ended, gzip};

/// Drains the recorded requests. For objects below `in/`, returns the number of requests, HEADs and requested bytes.
fn fetched(seen: &proxy::Seen) -> (usize, usize, u64) {
    let mut requests = std::mem::take(&mut *seen.lock().unwrap());
    requests.retain(|(request, _)| request.path().contains("/in/"));
    let ranges =
        requests.iter().filter_map(|(request, _)| request.header("range")?.strip_prefix("bytes=")?.split_once('-'));
    let bytes = ranges.map(|(first, last)| last.parse::<u64>().unwrap() + 1 - first.parse::<u64>().unwrap()).sum();
    (requests.len(), requests.iter().filter(|(request, _)| request.method == "HEAD").count(), bytes)
}

#[test]
#[ignore = "needs MinIO"]
fn jobs_fetch_only_the_ranges_that_they_read() {
    let s3 = Emulator::s3();
    let (folder, url) = (Folder::new(), s3.url("ranges"));
    let rows = |row: &dyn Fn(u64) -> String| (0..40_000).map(|n| row(n * 7919 % 40_009)).collect::<String>();
    let lines = rows(&|n| format!("{n} {:x<200}\n", ""));
    folder.file("in/lines", &lines);
    folder.file("in/packed", gzip(lines.as_bytes()));
    folder.file("in/rows", format!("id,text\n{}", rows(&|n| format!("{n},\"a \"\"b\"\"\n{:x<200}\"\n", ""))));
    folder.file("in/elements", rows(&|n| format!("<p id=\"{n}\">\n{:x<200}</p>\n", "")));
    (0..300).for_each(|n| drop(folder.file(&format!("in/small/{n}"), format!("{n}\n"))));
    let mut jobs = vec![
        ("sort in/lines", 1.1),
        ("distinct in/packed", 1.1),
        ("distinct in/small/", 1.0),
        ("distinct --input-format xml:p in/elements", 1.1),
        // Each task also reads the header, and looks for quotes before its range.
        ("distinct --input-format csv in/rows", 1.3),
    ];
    if cfg!(feature = "parquet") {
        folder.out("run distinct in/lines --reducers 1 --output-format parquet -o in/table");
        jobs.push(("distinct in/table/part-00000.parquet", 1.1));
    }
    let (through, seen) = proxy::start(s3.address, |_, _| None);
    // Without a cache, one worker fetches as much as many do.
    let mut serve =
        folder.gristmill(&format!("serve --data data --store {url} --listen 127.0.0.1:0 --no-login --input-cache 1"));
    serve.envs(s3.variables(through));
    let mut node = Process::of(serve, folder.path().join("log"));
    let at = node.ready();
    node.says("registered as worker");
    folder.out(&format!("data put in in --at {at}"));
    for (n, (job, most)) in jobs.into_iter().enumerate() {
        let input = job.rsplit(' ').next().unwrap();
        // Each task checks once that its inputs have not changed.
        let (size, checks) = match input.ends_with('/') {
            true => (1090, 305),
            false => (folder.path().join(input).metadata().unwrap().len(), 15),
        };
        fetched(&seen);
        folder.out(&format!("submit {job} --reducers 2 --map-task-size 1MiB -o out/{n} --at {at}"));
        let (_, heads, bytes) = fetched(&seen);
        assert!(
            heads < checks && (size / 2..=(size as f64 * most) as u64).contains(&bytes),
            "{job}: {heads}, {bytes} of {size}"
        );
        folder.out(&format!("data get out/{n}/ got/{n} --at {at}"));
        folder.out(&format!("run {job} --reducers 2 -o ref/{n}"));
        for part in ["part-00000", "part-00001"] {
            assert!(
                folder.read(&format!("got/{n}/{part}")) == folder.read(&format!("ref/{n}/{part}")),
                "{job}: {part}"
            );
        }
    }
    // Even with this little memory, sampling must not fetch the whole input a second time.
    let mut run =
        folder.gristmill(&format!("run sort {url}/in/lines --reducers 2 --memory 32MiB --threads 1 -o local"));
    assert_eq!(ended(run.envs(s3.variables(through)).output().unwrap()).code, Some(0));
    let (requests, _, bytes) = fetched(&seen);
    assert!(requests < 150 && bytes < lines.len() as u64 * 11 / 10, "{requests} requests, {bytes} bytes");
    assert!(folder.read("local/part-00001") == folder.read("ref/0/part-00001"));
}
