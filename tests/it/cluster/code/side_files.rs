//! User code that writes files besides plain parts, and map tasks with a fixed number of lines. A cluster must write
//! the same files as a local run.

use std::collections::BTreeMap;
use std::fs;

use crate::cluster::nodes::{Cluster, files, manifest, run_local};
use crate::program::{Folder, gzip};

/// Copies its input to a side file. A task's first attempt also writes an extra file, and then fails.
const LEAVE: &str = r#"#!/bin/sh
cd "$mapreduce_task_output_dir"
mkdir -p "$mapreduce_task_ismap"
tee "$mapreduce_task_ismap/$mapreduce_task_partition"
case $mapreduce_task_attempt_id in *_0|*_1) touch of-a-failed-attempt; exit 1; esac
"#;

const CITIES: &str = "\
def map(key, line):
    city, sold = line.split('\\t')
    yield city, int(sold)
def reduce(city, sold):
    return sum(sold)
";

fn cluster() -> Cluster {
    let cluster = Cluster::with(Folder::new(), 1, 1, "--processes isolated");
    cluster.folder.file("store/sales/a", "Oslo\t1\nRome\t2\nOslo\t3\n../up\t4\n");
    cluster.folder.file("store/sales/b", "Rome\t5\n");
    for (name, text) in [("leave.sh", LEAVE), ("cities.py", CITIES)] {
        cluster.folder.file(name, text);
        cluster.folder.file(&format!("store/{name}"), text);
    }
    cluster
}

/// Runs a job on the cluster and locally. Returns the files of its output except `_SUCCESS`, which must be the same.
fn output(cluster: &mut Cluster, job: &str, name: &str) -> Vec<(String, String)> {
    let id = cluster.submit(&format!("{job} -o out/{name}"));
    run_local(&cluster.folder, &format!("run {job} -o ../local/{name} -q"));
    cluster.complete(&id);
    let [submitted, local] = ["store/out", "local"].map(|place| {
        let folder = cluster.folder.path().join(place).join(name);
        let read = |file: std::path::PathBuf| {
            (file.strip_prefix(&folder).unwrap().display().to_string(), fs::read(&file).unwrap())
        };
        let mut all: BTreeMap<_, _> = files(&folder).into_iter().map(read).collect();
        all.remove("_SUCCESS");
        (manifest(&folder), all)
    });
    assert_eq!(submitted, local, "{job}");
    local.1.into_iter().map(|(name, bytes)| (name, String::from_utf8_lossy(&bytes).into_owned())).collect()
}

fn texts(files: &[(&str, &str)]) -> Vec<(String, String)> {
    files.iter().map(|(name, text)| (name.to_string(), text.to_string())).collect()
}

/// The error of a job that fails on the cluster and leaves no output.
fn failure(cluster: &mut Cluster, job: &str) -> String {
    let id = cluster.submit(&format!("{job} -o out/failed"));
    let watched = cluster.folder.run(&format!("job watch {id} --at {}", cluster.masters[0].address));
    assert!(watched.code != Some(0) && !cluster.folder.path().join("store/out/failed").exists(), "{watched:?}");
    watched.err
}

#[test]
fn files_of_successful_attempts_are_part_of_the_output() {
    let mut cluster = cluster();
    let all =
        output(&mut cluster, "streaming -input sales/b -mapper leave.sh -reducer leave.sh -file leave.sh", "left");
    assert_eq!(all, texts(&[("false/0", "Rome\t5\n"), ("part-00000", "Rome\t5\n"), ("true/0", "Rome\t5\n")]));
    cluster.folder.file("same.sh", "#!/bin/sh\ncat > $mapreduce_task_output_dir/same\n");
    let twice = failure(&mut cluster, "streaming -input sales/ -mapper same.sh -file same.sh");
    assert!(twice.contains("left the file same for the output, as another task did"), "{twice}");
    cluster.wait_until_cleared();
}

#[test]
fn each_key_gets_a_folder_with_its_values() {
    let mut cluster = cluster();
    let sums = output(&mut cluster, "python cities.py sales/ --split-by-key", "sums");
    assert_eq!(sums, texts(&[("%2E./up/part-00000", "4\n"), ("Oslo/part-00000", "4\n"), ("Rome/part-00000", "7\n")]));
    assert_eq!(cluster.folder.out("cat local/sums"), "4\n4\n7\n");
    let mapped = output(&mut cluster, "streaming -input sales/ -mapper cat -reducer NONE --split-by-key", "mapped");
    let of_maps = [("Oslo/part-00000", "1\n3\n"), ("Rome/part-00000", "2\n"), ("Rome/part-00001", "5\n")];
    assert_eq!(mapped[1..], texts(&of_maps));
    let job = "streaming -input sales/b -mapper cat -numReduceTasks 3 --split-by-key --compress gzip";
    let packed = output(&mut cluster, job, "packed");
    assert!(packed.len() == 1 && packed[0].0.starts_with("Rome/part-") && packed[0].0.ends_with(".gz"), "{packed:?}");
    assert_eq!(cluster.folder.out("cat store/out/packed"), "5\n");
    let streamed = cluster.folder.run("run python cities.py store/sales --split-by-key");
    assert!(streamed.code == Some(2) && streamed.err.contains("name an output with -o DIR"), "{streamed:?}");
}

#[test]
fn a_map_task_gets_its_number_of_lines() {
    let mut cluster = cluster();
    cluster.folder.file("store/lines/a", "\u{feff}one\r\ntwo\rthree\nfour\nfive");
    cluster.folder.file("store/lines/b", "");
    let job = "streaming -mapper cat -reducer NONE -inputformat NLineInputFormat \
        -D mapreduce.input.lineinputformat.linespermap=2 -input";
    let parts =
        [("part-00000", "0\tone\n8\ttwo\n"), ("part-00001", "12\tthree\n18\tfour\n"), ("part-00002", "23\tfive\n")];
    assert_eq!(output(&mut cluster, &format!("{job} lines/"), "lines"), texts(&parts));
    cluster.folder.file("store/packed", gzip(b"one\n"));
    let refused = failure(&mut cluster, &format!("{job} packed"));
    assert!(refused.contains("cannot be divided by lines"), "{refused}");
    cluster.folder.file("store/large", "a line\n".repeat(37 << 20));
    let refused = failure(&mut cluster, &format!("{job} large"));
    assert!(refused.contains("may read at most 256 MiB"), "{refused}");
}

/// Each file keeps its own process, variables and order of equal keys.
#[test]
#[ignore = "slow"]
fn small_files_share_map_tasks_and_give_the_same_output() {
    let mut cluster = cluster();
    for n in 0..520 {
        cluster.folder.file(&format!("store/small/{n:03}"), format!("header\nk\t{n}a\nk\t{n}b\nk\t{n}c"));
    }
    let script =
        "#!/bin/sh\necho $mapreduce_task_partition of $mapreduce_job_maps $map_input_length\nexec tail -n +2\n";
    for name in ["skip.sh", "store/skip.sh"] {
        cluster.folder.file(name, script);
    }
    let job = "streaming small/ -mapper skip.sh -reducer skip.sh -file skip.sh";
    let part = output(&mut cluster, job, "small").remove(0).1;
    assert!(part.starts_with("0 of 520\t\n") && part.contains("\n519 of 520 27\t\n"), "{part}");
    let id = cluster.ask("jobs -o name").out;
    let again = cluster.ask(&format!("debug-task {} map 259", id.trim())).out;
    assert!(again.starts_with("518 of 520 ") && again.contains("\n519 of 520 "), "{again}");
}
