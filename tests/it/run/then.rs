//! `run --then`: jobs that run one after the other on this machine.

use crate::program::{COUNTS, Ended, Folder, ended, folder};

/// Runs a word count, with temporary files in `tmp`, and these jobs after it. Checks that no temporary file is left.
fn run_then(f: &Folder, flags: &str, then: &[&str]) -> Ended {
    std::fs::create_dir_all(f.path().join("tmp")).unwrap();
    let mut command = f.gristmill(&format!("run wordcount in.txt --temp-dir tmp {flags}"));
    let done = ended(command.args(then.iter().flat_map(|job| ["--then", job])).output().unwrap());
    assert_eq!(f.names("tmp"), [""; 0]);
    done
}

#[test]
fn each_job_reads_the_result_of_the_one_before() {
    let f = folder();
    let done = run_then(&f, "", &["grep --lines 'd|t'", "sort --field 2:numeric:reverse"]);
    assert_eq!((&*done.out, &*done.err), ("the\t3\nand\t1\ncat\t1\ndog\t1\nend\t1\n", ""));
    let done = run_then(&f, "-o counts --reducers 2 --compress gzip", &["grep --lines e", "sort -o 'two words'"]);
    assert_eq!(f.read("two words/part-00000"), "end\t1\nthe\t3\n");
    assert_eq!(done.err.matches("wrote").count(), 2, "{}", done.err);
    assert_eq!(f.names("counts").len(), 3);
    // A job may name its own inputs, including the outputs of earlier jobs.
    assert_eq!(run_then(&f, "-o first", &["top --k 1 -o second", "sort first"]).out, COUNTS);
    let done = run_then(&f, "", &["sort first"]);
    assert!(done.code == Some(2) && done.err.contains("nothing reads the result before it"), "{done:?}");
}

#[cfg(feature = "scripts")]
#[test]
fn scripts_take_the_flags_of_hadoop() {
    let done = run_then(&folder(), "", &["streaming -mapper 'cut -f 2' -reducer 'wc -l' --no-trailing-tab"]);
    assert_eq!(done.out, "5\n", "{}", done.err);
}

#[test]
fn later_jobs_report_as_the_first_does() {
    let f = folder();
    assert_eq!(run_then(&f, "-q", &["sort -o quiet"]).err, "");
    let reports = run_then(&f, "--json --threads 3 -o a", &["sort", "distinct -o b"]).out;
    let reports: Vec<serde_json::Value> = reports.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let facts: Vec<_> = reports.iter().map(|report| (report["app"].as_str(), report["threads"].as_u64())).collect();
    assert_eq!(facts, [(Some("wordcount"), Some(3)), (Some("distinct"), Some(3))]);
    assert_eq!(run_then(&f, "--json -o c", &["sort"]).out, COUNTS);
    assert!(run_then(&f, "--explain", &["sort -o d"]).out.ends_with("then          sort -o d\n"));
}

#[test]
fn mistakes_in_any_job_are_found_before_the_first_runs() {
    let f = folder();
    f.file("taken/file", "");
    for (job, code, message) in [
        ("sort --fied 1", 2, "--then \"sort --fied 1\": unexpected argument '--fied'"),
        ("sort 'a", 2, "a quote is not closed"),
        ("grep (", 2, "pattern '('"),
        ("sort --then top", 2, "outside of the quoted arguments"),
        ("sort -o out", 2, "two jobs write to out"),
        ("sort -o taken", 5, "output taken exists"),
    ] {
        let done = run_then(&f, "-o out", &[job]);
        assert!(done.code == Some(code) && done.err.contains(message), "{job}: {done:?}");
        assert!(!f.path().join("out").exists(), "{job}");
    }
    assert_eq!(run_then(&f, "", &["sort --input-format fixed:1000", "top -o never"]).code, Some(3));
    assert!(!f.path().join("never").exists());
}
