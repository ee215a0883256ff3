//! Checks `hadoop` as scripts and mrjob use it: commands for files, and jobs with paths of HDFS. The expected lines are
//! those of Hadoop 3.

use std::os::unix::fs::symlink;

use regex::Regex;

use crate::program::{COUNTS, Ended, Folder, ended, folder, program};

impl Folder {
    /// Runs `hadoop` with space-separated arguments. The folder `hdfs` serves as HDFS.
    fn hadoop(&self, args: &str) -> Ended {
        let mut command = self.gristmill("hadoop");
        command.args(args.split_whitespace());
        self.in_hdfs(command)
    }

    fn in_hdfs(&self, mut command: std::process::Command) -> Ended {
        command.env("GRISTMILL_HDFS", self.path().join("hdfs")).env("USER", "ann").env_remove("HADOOP_USER_NAME");
        ended(command.env("TZ", "UTC").output().unwrap())
    }

    /// Like `hadoop`, for a command that must succeed. Returns what it printed.
    #[track_caller]
    fn hadoop_out(&self, args: &str) -> String {
        let ended = self.hadoop(args);
        assert_eq!((ended.code, ended.err.as_str()), (Some(0), ""), "{args}");
        ended.out
    }
}

#[test]
fn files_go_into_hdfs_and_back() {
    let f = folder();
    f.file("b.txt", "b\n");
    f.hadoop_out("fs -mkdir -p in/deep");
    f.hadoop_out("fs -put in.txt b.txt hdfs://node:9000/user/ann/in");
    assert_eq!(f.read("hdfs/user/ann/in/b.txt"), "b\n");
    assert_eq!(f.hadoop_out("fs -cat in/*.txt"), "b\n".to_string() + crate::program::TEXT);
    let listed = f.hadoop_out("fs -ls in");
    let lines: Vec<&str> = listed.lines().collect();
    assert_eq!(lines[0], "Found 3 items");
    let line = Regex::new(r"^-rw.{7}   1 \S+ \S+ +2 \d{4}-\d\d-\d\d \d\d:\d\d in/b\.txt$").unwrap();
    assert!(line.is_match(lines[1]), "{listed}");
    assert!(lines[2].starts_with("drwx") && lines[2].ends_with(" in/deep"), "{listed}");
    let paths = |args: &str| f.hadoop_out(args).split_whitespace().map(String::from).collect::<Vec<_>>();
    assert_eq!(
        paths("fs -ls -C -R /user"),
        ["/user/ann", "/user/ann/in", "/user/ann/in/b.txt", "/user/ann/in/deep", "/user/ann/in/in.txt"]
    );
    assert_eq!(paths("fs -ls -C hdfs:///user/ann/in/b*"), ["hdfs:///user/ann/in/b.txt"]);
    assert_eq!(paths("fs -du -s in"), ["30", "30", "in"]);
    assert_eq!(paths("fs -count in"), ["2", "2", "30", "in"]);
    f.hadoop_out("fs -getmerge -nl in all");
    assert_eq!(f.read("all"), format!("b\n\n{}\n", crate::program::TEXT));
    f.hadoop_out("fs -get in back");
    assert_eq!(f.names("back"), ["b.txt", "deep", "in.txt"]);
    f.hadoop_out("fs -mv in/b.txt in/deep");
    f.hadoop_out("fs -cp in/deep copy");
    assert_eq!(f.hadoop_out("fs -cat copy/b.txt"), "b\n");
    assert_eq!(f.hadoop_out("fs -rm -r in"), "Deleted in\n");
    assert_eq!(f.hadoop("fs -test -e in").code, Some(1));
}

#[test]
fn errors_have_the_words_and_codes_of_hadoop() {
    let f = folder();
    f.hadoop_out("fs -put in.txt a");
    let missing = "No such file or directory\n";
    for (args, code, error) in [
        ("fs -ls none", 1, format!("ls: `none': {missing}")),
        ("fs -cat none* a", 1, format!("cat: `none*': {missing}")),
        ("fs -put in.txt a", 1, "put: `a': File exists\n".into()),
        ("fs -put in.txt no/a", 1, format!("put: `no/a': {missing}")),
        ("fs -put in.txt new/.", 1, format!("put: `new/.': {missing}")),
        ("fs -put none b", 1, format!("put: `none': {missing}")),
        ("fs -mkdir no/b", 1, format!("mkdir: `no/b': {missing}")),
        ("fs -mkdir a", 1, "mkdir: `a': Is not a directory\n".into()),
        ("fs -rm .", 1, "rm: `.': Is a directory\n".into()),
        ("fs -rm -f none", 0, String::new()),
        ("fs -test -d a", 1, String::new()),
        ("fs -test -s a", 0, String::new()),
        ("fs -cp . copy", 1, "cp: `.' to `copy': is a subdirectory of itself\n".into()),
        ("fs -touchz a", 1, "touchz: `a': Not a zero-length file\n".into()),
        ("fs -ls ftp://host/a", 1, "ls: No FileSystem for scheme \"ftp\"; use paths of HDFS, or file:///PATH\n".into()),
        (
            "fs -head",
            255,
            "-head: Not enough arguments: expected 1 but got 0\nUsage: hadoop fs [generic options] -head <file>\n"
                .into(),
        ),
        ("fs ls", 255, "ls: Unknown command\nDid you mean -ls?  This command begins with a dash.\n".into()),
    ] {
        let ended = f.hadoop(args);
        assert_eq!((ended.code, ended.err), (Some(code), error), "{args}");
    }
}

#[test]
fn nothing_outside_of_the_folder_for_hdfs_is_deleted() {
    let f = folder();
    f.hadoop_out("fs -mkdir /a");
    symlink(f.path(), f.path().join("hdfs/link")).unwrap();
    for args in ["-r /", "-r ../../..", "-r /../..", "-r /link/in.txt", "/link/../link/in.txt"] {
        assert_eq!(f.hadoop(&format!("fs -rm {args}")).code, Some(1), "{args}");
    }
    assert_eq!(f.hadoop_out("fs -rm -r /link /*"), "Deleted /link\nDeleted /a\nDeleted /tmp\nDeleted /user\n");
    assert_eq!(f.read("in.txt"), crate::program::TEXT);
}

#[test]
fn moved_folders_are_not_merged_and_their_links_are_not_followed() {
    let f = folder();
    f.file("kept/a", "a\n");
    f.file("moved/b", "b\n");
    symlink(f.path().join("kept"), f.path().join("moved/link")).unwrap();
    f.hadoop_out("fs -moveFromLocal moved in");
    assert_eq!(f.hadoop_out("fs -cat in/link/a in/b"), "a\nb\n");
    assert!(f.read("kept/a") == "a\n" && !f.path().join("moved").exists());
    f.file("moved/c", "c\n");
    f.hadoop_out("fs -mkdir in/moved");
    assert_eq!(f.hadoop("fs -moveFromLocal moved in").err, "moveFromLocal: `in/moved': File exists\n");
    assert_eq!(f.read("moved/c"), "c\n");
}

#[test]
fn relative_local_paths_are_compared_with_those_of_hdfs() {
    let f = folder();
    f.file("books/a", "a\n");
    f.hadoop_out("fs -mkdir in");
    let run = |folder: &str, args: &str| {
        let mut command = f.gristmill("hadoop");
        command.args(args.split_whitespace()).current_dir(f.path().join(folder));
        f.in_hdfs(command).err
    };
    assert_eq!(run("books", "fs -put . in"), "");
    assert_eq!(run("hdfs/user/ann/in", "fs -get in new"), "get: `in' to `new': is a subdirectory of itself\n");
    let merged = run("hdfs/user/ann/in/books", "fs -getmerge in/books a");
    assert_eq!(merged, "getmerge: `in/books/a' to `a': are identical\n");
    assert_eq!(f.read("hdfs/user/ann/in/books/a"), "a\n");
}

const JOB: &str = "-D mapreduce.job.reduces=1 -files count.sh -input in -output hdfs:///out/words -mapper ./count.sh";

/// A folder with `in.txt` in HDFS as `in`, and a mapper that counts words and reports a counter.
fn with_job() -> Folder {
    let f = folder();
    let count = "tr -s ' ' '\\n' | sort | uniq -c | awk '{print $2 \"\\t\" $1}'";
    f.file("count.sh", format!("#!/bin/sh\necho reporter:counter:Words,lines,2 >&2\n{count}\n"));
    f.hadoop_out("fs -put in.txt in");
    f
}

/// The setup script of mrjob creates a lock in `/tmp`, and some mappers call `hadoop fs`.
#[test]
fn tasks_may_write_to_the_temporary_folder_and_read_hdfs() {
    let f = with_job();
    let lock = format!("/tmp/lock.{}", std::process::id());
    f.file("lock.sh", format!("#!/bin/sh\nexec 9>>{lock} && cat && cat $GRISTMILL_HDFS/user/ann/in >/dev/null && echo $mapreduce_task_ismap >&9\n"));
    let job = "-files lock.sh -input in -output out -mapper lock.sh -reducer lock.sh";
    let ended = f.hadoop(&format!("jar streaming.jar {job}"));
    let tasks = std::fs::read_to_string(&lock);
    let _ = std::fs::remove_file(lock);
    assert_eq!((ended.code, tasks.unwrap_or_default().as_str()), (Some(0), "true\nfalse\n"), "{}", ended.err);
}

#[test]
fn jobs_read_and_write_hdfs_and_log_as_hadoop_does() {
    let f = with_job();
    let ended = f.hadoop(&format!("jar /opt/hadoop-streaming.jar {JOB}"));
    assert_eq!((ended.code, ended.out.as_str()), (Some(0), ""), "{}", ended.err);
    assert_eq!(f.read("hdfs/out/words/part-00000"), COUNTS);
    // `fs -cat` must not print the manifest in `_SUCCESS`.
    assert_eq!(f.hadoop_out("fs -cat /out/words/*"), COUNTS);
    f.hadoop_out("fs -touchz /out/words/_SUCCESS");
    f.hadoop_out("fs -getmerge /out/words words");
    assert_eq!(f.read("words"), COUNTS);
    assert_eq!(f.out("cat hdfs/out/words"), COUNTS);
    // Each log record begins with its time, level and class. mrjob appends any other line to the previous record.
    let begins = Regex::new(r"(?m)^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} (INFO|WARN|ERROR) \S+: ").unwrap();
    let records: Vec<&str> = begins.split(&ended.err).skip(1).map(str::trim_end).collect();
    let job = records.iter().find_map(|record| record.strip_prefix("Running job: ")).unwrap();
    assert!(Regex::new(r"^job_\d+_\d{4}$").unwrap().is_match(job), "{job}");
    let done = format!("Job {job} completed successfully");
    let [.., completed, counters, output] = records.as_slice() else { panic!("{records:?}") };
    assert_eq!((*completed, *output), (done.as_str(), "Output directory: hdfs:///out/words"));
    assert!(counters.starts_with("Counters: 5\n\tMap-Reduce Framework\n\t\tReduce input records=5\n"), "{counters}");
    assert!(counters.ends_with("\n\tWords\n\t\tlines=2"), "{counters}");
}

/// mrjob's `mapper_raw` calls `hadoop` this way.
#[test]
fn tasks_call_hadoop_through_a_link() {
    let f = with_job();
    f.file("map.sh", "#!/bin/sh\nhadoop fs -copyToLocal hdfs:///user/ann/in copy && wc -l < copy\n");
    std::fs::create_dir(f.path().join("bin")).unwrap();
    symlink(program(), f.path().join("bin/hadoop")).unwrap();
    let mut command = f.gristmill("hadoop jar streaming.jar -input in -output /out -mapper map.sh");
    // Cargo puts the program's folder in `LD_LIBRARY_PATH`, which would make that folder readable in the sandbox.
    command.env("PATH", format!("{}/bin:/usr/bin:/bin", f.path().display())).env_remove("LD_LIBRARY_PATH");
    let ended = f.in_hdfs(command);
    assert_eq!(ended.code, Some(0), "{}", ended.err);
    assert_eq!(f.read("hdfs/out/part-00000"), "2\t\n");
}

#[test]
fn configuration_files_are_local_files() {
    let f = with_job();
    let file = f.file("job.xml", "<configuration><property name='mapred.reduce.tasks' value='2'/></configuration>");
    let job = "-input in -output /out/words -mapper cat";
    let ended = f.hadoop(&format!("jar streaming.jar -conf file://{} {job}", file.display()));
    assert_eq!(ended.code, Some(0), "{}", ended.err);
    assert_eq!(f.names("hdfs/out/words"), ["_SUCCESS", "part-00000", "part-00001"]);
}

#[test]
fn failed_jobs_end_as_in_hadoop() {
    let f = with_job();
    f.file("count.sh", "#!/bin/sh\necho no luck >&2\nexit 7\n");
    let failed = f.hadoop(&format!("streaming {JOB} -D mapreduce.map.maxattempts=1"));
    let (code, log) = (failed.code, failed.err);
    let task = Regex::new(r"(?m)Task Id : attempt_\d+_\d{4}_m_000000_0, Status : FAILED\nno luck\nError: .*7").unwrap();
    assert!(code == Some(1) && task.is_match(&log), "{code:?}: {log}");
    assert!(log.ends_with(" ERROR streaming.StreamJob: Job not successful!\nStreaming Command Failed!\n"), "{log}");
    f.hadoop_out("fs -mkdir -p /out/words");
    for (args, code, error) in [
        (JOB, 5, "Error Launching job : "),
        ("-input none -output o -mapper cat", 5, "Error Launching job : "),
        ("-input in -mapper cat", 1, "-output is missing"),
        ("-output o -mapper cat", 1, "-input is missing"),
        ("-input in -o o -mapper cat", 1, "unexpected argument '-o' found"),
        ("-input in -output o more -mapper cat", 1, "unexpected argument more"),
        ("-input in -output / -mapper cat", 1, "the root folder cannot be changed"),
    ] {
        let ended = f.hadoop(&format!("jar streaming.jar {args}"));
        assert_eq!(ended.code, Some(code), "{args}: {}", ended.err);
        assert!(ended.err.contains(error) && ended.err.ends_with("\nStreaming Command Failed!\n"), "{}", ended.err);
    }
    let other = f.hadoop("jar hadoop-mapreduce-examples.jar pi 2 2");
    assert_eq!(other.code, Some(255));
    assert!(other.err.starts_with("Not a valid JAR: hadoop-mapreduce-examples.jar: only jobs of Hadoop Streaming"));
}

#[test]
fn a_link_named_after_a_program_of_hadoop_is_that_program() {
    let f = folder();
    std::fs::create_dir(f.path().join("bin")).unwrap();
    for name in ["bin/hadoop", "bin/hdfs"] {
        symlink(program(), f.path().join(name)).unwrap();
        let run = |args: &[&str]| {
            let mut command = f.command(f.path().join(name));
            command.args(args);
            f.in_hdfs(command)
        };
        assert!(run(&["version"]).out.starts_with("Hadoop 3."));
        assert_eq!(run(&["dfs", "-ls", "-C", "/"]).out, "/tmp\n/user\n");
    }
}
