//! Tests the HTML of a job's page as text.

use gristmill_cluster::control::message::job_error;
use gristmill_engine::error::{Advice, Message};
use gristmill_proto::v1::job_error::Reason;
use gristmill_proto::v1::job_event::Kind;

use super::*;
use crate::trace::tests::ran;

fn job(spec: api::JobSpec) -> api::JobStatus {
    api::JobStatus { id: "c-7".into(), spec: Some(spec), ..Default::default() }
}

#[test]
fn the_command_submits_the_same_job_again() {
    let app = |name: &str, arguments: &[&str]| {
        Some(api::App {
            name: name.into(),
            arguments: arguments.iter().map(ToString::to_string).collect(),
            ..Default::default()
        })
    };
    let wordcount = api::JobSpec {
        app: app("wordcount", &[]),
        inputs: vec!["books/".into()],
        output: "out".into(),
        ..Default::default()
    };
    let pushed = api::App {
        pushed: "words@3".into(),
        name: "python".into(),
        arguments: ["--processes=2", "--k=9", "job.py"].map(String::from).into(),
        flags: vec!["--k=9".into()],
        ..Default::default()
    };
    for (spec, want) in [
        (wordcount.clone(), "gristmill submit wordcount -o out books/"),
        (
            api::JobSpec { reducers: 4, overwrite: true, compress: api::Compression::Zstd.into(), ..wordcount.clone() },
            "gristmill submit wordcount -o out --reducers 4 --compress zstd --overwrite books/",
        ),
        (
            api::JobSpec { app: app("grep", &["--lines", "--", "it's"]), ..wordcount.clone() },
            "gristmill submit grep --lines -o out -- \"it's\" books/",
        ),
        (api::JobSpec { app: Some(pushed), ..wordcount.clone() }, "gristmill submit words@3 --k=9 -o out books/"),
        (
            api::JobSpec {
                then: Some(Box::new(api::JobSpec {
                    app: app("top", &["--k=9"]),
                    output: "top".into(),
                    ..Default::default()
                })),
                ..wordcount
            },
            "gristmill submit wordcount -o out books/ --then 'top --k=9 -o top'",
        ),
    ] {
        assert_eq!(command(&job(spec)), want);
    }
}

#[test]
fn a_standalone_page_sends_no_requests_and_runs_only_its_own_script() {
    let events = [ran(Kind::Done, "map 0", 20, 30, 100), ran(Kind::Failed, "map 1", 20, 25, 0)].concat();
    let html = standalone_page(&job(api::JobSpec::default()), &Trace::of(&events));
    for asks in ["src=", "href=", "url(", "@import", "http://", "https://", "<form"] {
        assert!(!html.contains(asks), "{asks}");
    }
    let (_, rest) = html.split_once("<script type=\"module\">").unwrap();
    let script = rest.split("</script>").next().unwrap();
    let digest = STANDARD.encode(Sha256::digest(script.as_bytes()));
    assert!(
        html.contains(&format!("script-src &#39;sha256-{digest}&#39;"))
            || html.contains(&format!("script-src 'sha256-{digest}'"))
    );
    assert!(script.contains("timeline(canvas).add("), "{script}");
}

#[test]
fn a_page_words_advice_but_not_a_record_that_quotes_it() {
    let record = format!("it begins with {}", Advice::SkipBadRecords);
    let error = job_error(Reason::BadRecord, Message::advised(&record, Advice::SkipBadRecords), "");
    let page = |error| {
        let status = api::JobStatus { state: api::JobState::Failed.into(), error: Some(error), ..Default::default() };
        standalone_page(&status, &Trace::of(&[]))
    };

    let html = page(error.clone());
    assert!(html.contains(&format!("{record}; ")) && html.contains("in the form lets a job skip some"), "{html}");

    let of_earlier_release = page(api::JobError { fields: None, ..error.clone() });
    assert!(of_earlier_release.contains(&error.message), "{of_earlier_release}");
}

#[test]
fn attempts_are_encoded_as_numbers() {
    let status = api::JobStatus { submitted_ms: 10, ..Default::default() };
    let trace =
        Trace::of(&[&ran(Kind::Done, "map 3", 20, 30, 1)[..], &ran(Kind::Given, "reduce 0", 40, 40, 1)].concat());
    let data: serde_json::Value = serde_json::from_str(&tasks(&status, &trace, 0, 60, 0..2)).unwrap();
    let want = json!([0, 0, 1, 3, 1, 10, 20, 1, 0, 2, 0, 0, 30, -1]);
    assert_eq!((&data["attempts"], &data["workers"], &data["anew"]), (&want, &json!(["w"]), &json!(true)));
    assert_eq!((&data["now"], &data["ended"]), (&json!(50), &json!(-1)));
    let later: serde_json::Value = serde_json::from_str(&tasks(&status, &trace, 1, 60, 1..2)).unwrap();
    assert_eq!((&later["workers"], &later["anew"]), (&json!(null), &json!(false)));
}
