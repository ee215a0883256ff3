//! `submit` accepts each flag of `run`, or rejects it with a reason.

use std::collections::BTreeSet;

use regex::Regex;
use serde_json::json;

use super::Both;
use crate::program::{COUNTS, Folder, TEXT};

/// The flags of `run` that `submit` refuses, with values.
const REFUSED: [&str; 6] = ["--chunk-size=1MiB", "--explain", "--memory=1g", "--temp-dir=.", "--threads=2", "--ui"];

/// Reminds the author of a new `run` flag to add it to `submit` too.
#[test]
fn submit_has_every_flag_of_run_or_refuses_it_with_the_reason() {
    let (folder, flag) = (Folder::new(), Regex::new(r"(?m)^(?:  -\w, | {6})--[\w-]+").unwrap());
    let flags = |command: &str, app: &str| -> BTreeSet<String> {
        flag.find_iter(&folder.out(&format!("{command} {app} -h"))).map(|flag| flag.as_str().trim().into()).collect()
    };
    let refused = Vec::from_iter(REFUSED.into_iter().filter(|flag| cfg!(feature = "ui") || *flag != "--ui"));
    let names = Vec::from_iter(refused.iter().filter_map(|flag| flag.split('=').next()));
    for app in ["wordcount", "sort", "python", "streaming", "mrjob"] {
        assert_eq!(Vec::from_iter(flags("run", app).difference(&flags("submit", app))), names, "{app}");
    }
    for (flag, name) in refused.iter().zip(names) {
        let done = folder.run(&format!("submit wordcount in -o out {flag} --at 127.0.0.1:9"));
        assert!(
            done.code == Some(2) && done.err.contains(&format!("{name} does not apply to a cluster: ")),
            "{done:?}"
        );
    }
}

#[test]
fn submit_obeys_the_flags_about_inputs_and_reports() {
    let both = Both::new();
    both.file("in", TEXT);
    both.file("list", "in\n");
    let done = both.ask("submit wordcount --inputs-from list -o quiet -q --sync --then 'top -o top'");
    assert_eq!((done.code, &*done.out, &*done.err), (Some(0), "", ""));
    assert_eq!(both.ask("cat quiet").out, COUNTS);
    let done = both.ask("submit wordcount none -o none -q");
    assert!(done.code == Some(1) && done.err.contains("matches none"), "{done:?}");
    for (flags, shown) in [("", true), ("--progress never", false), ("--progress always -q", true)] {
        let done = both.ask(&format!("submit wordcount in -o shown --overwrite {flags}"));
        assert_eq!((done.code, done.err.contains("map 1/1")), (Some(0), shown), "{flags}: {done:?}");
    }
    both.file("list.json", r#"[{"rye": 1}, {"oats": 2}]"#);
    let local = both.json("run wordcount --input-format json list.json -o json --json");
    let done = both.ask("submit wordcount --input-format json list.json -o json --json --overwrite");
    let report: serde_json::Value = serde_json::from_str(&done.out).unwrap();
    assert!(done.err.is_empty() && report["notes"] != json!([]) && report["job"] == both.latest()["id"], "{done:?}");
    for (name, value) in
        report.as_object().unwrap().iter().filter(|(name, _)| !["job", "seconds"].contains(&name.as_str()))
    {
        assert_eq!(*value, local[name], "{name}");
    }
    assert_eq!(both.json("submit wordcount in -o detached --json --detach"), json!({"job": both.latest()["id"]}));
}
