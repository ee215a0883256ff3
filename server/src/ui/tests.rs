//! Tests the HTML of all pages as text.

use gristmill_proto::v1 as api;
use gristmill_proto::v1::job_event::Kind;

use super::*;
use crate::trace::Trace;
use crate::trace::tests::ran;

/// A name that tries to inject HTML.
const HOSTILE: &str = "<img src=x onerror=alert(1)>\"'></script><script>alert(2)</script>";

fn hostile() -> String {
    HOSTILE.into()
}

fn visitor() -> Visitor {
    let rights = ["jobs.submit", "jobs.cancel.any", "data.write.any", "cluster.read", "workers.drain", "workers.scale"];
    let rights = rights.into_iter().chain(["users.read", "users.manage"]).map(String::from).collect();
    Visitor { name: hostile(), rights, prefix: hostile(), session: true, form_key: hostile() }
}

fn hostile_job() -> api::JobStatus {
    let app = api::App { name: hostile(), arguments: vec![hostile()], ..Default::default() };
    let spec = api::JobSpec { app: Some(app), inputs: vec![hostile()], output: hostile(), ..Default::default() };
    api::JobStatus {
        id: hostile(),
        spec: Some(spec),
        principal: hostile(),
        counters: [(hostile(), 1)].into(),
        error: Some(api::JobError { message: hostile(), next_step: hostile(), ..Default::default() }),
        notices: vec![hostile()],
        heaviest: vec![api::HeavyKey { key: hostile().into(), values: 2, part: 0 }],
        output_records: 1,
        state: api::JobState::Completed.into(),
        ..Default::default()
    }
}

#[test]
fn names_from_users_are_escaped() {
    let (visitor, job) = (visitor(), hostile_job());
    let [_, failed] = ran(Kind::Failed, "map 1", 20, 25, 0);
    let lost = api::JobEvent { kind: Kind::WorkerLost.into(), what: hostile(), ..failed.clone() };
    let failed = api::JobEvent { detail: hostile(), worker: hostile(), ..failed };
    let trace = Trace::of(&[failed, lost]);
    let preview = job::Preview::Lines(hostile());
    let view = job::View {
        exception: None,
        job: &job,
        trace: &trace,
        now_ms: 90,
        visitor: Some(&visitor),
        preview: Some(&preview),
        command: None,
    };
    let files = api::ListDataResponse {
        files: vec![api::FileInfo { name: hostile(), ..Default::default() }],
        folders: vec![api::FolderInfo { name: format!("{HOSTILE}/"), ..Default::default() }],
        left_out: vec![hostile()],
        next_page_token: hostile(),
        output: String::new(),
    };
    let listing = data::Listing { folder: "", page: &files, is_first_page: true, table: None };
    let worker = api::Worker { name: hostile(), apps: vec![hostile()], state: hostile(), ..Default::default() };
    let pool = api::Pool { name: hostile(), notices: vec![hostile()], ..Default::default() };
    let line = api::LogLine { line: hostile(), worker: hostile(), task: hostile(), ..Default::default() };
    let user = api::User { name: hostile(), role: hostile(), prefix: hostile(), ..Default::default() };
    let role = api::Role { name: hostile(), ..Default::default() };
    let refused = access::RefusedUser { name: HOSTILE, role: HOSTILE, reason: HOSTILE, would_inherit: true };
    let master = api::MasterStatus { address: hostile(), ..Default::default() };
    let form = submit::Form { flags: hostile(), inputs: hostile(), output: hostile(), ..Default::default() };
    let app = api::AppInfo { name: hostile(), ..Default::default() };
    let pushed = api::PushedApp { name: hostile(), ..Default::default() };
    let jobs = api::ListJobsResponse { jobs: vec![job.clone()], next_page_token: hostile() };
    let wanted = jobs::JobFilter { user: hostile(), search: hostile(), state: hostile(), ..Default::default() };
    for (page, sections) in [
        ("job", job::sections(&view)),
        ("jobs", jobs::sections(&jobs, &wanted, 9)),
        ("data", data::sections(&listing, &visitor)),
        ("file", data::view(HOSTILE, HOSTILE, false)),
        ("log", log::sections(&job, HOSTILE, &[line], 3, &visitor)),
        ("workers", cluster::workers(&[worker], &[pool], &visitor)),
        ("cluster", cluster::cluster(&api::ClusterStatus { masters: vec![master], ..Default::default() })),
        ("tasks", job::attempts::tasks(&job, &trace, HOSTILE, trace.latest_ms(), &visitor)),
        ("segments", job::attempts::segments(&job, &trace, &visitor)),
        ("users", access::users(&[user], &[role], &visitor)),
        ("add", vec![("add", access::add_user(&[], &visitor, Some(&refused)))]),
        ("password", access::new_password(HOSTILE, HOSTILE)),
        ("login", access::login(HOSTILE, HOSTILE, Some(HOSTILE))),
        ("submit", submit::sections(&form, &[app], &[pushed], &visitor, Some(HOSTILE))),
        ("refused", vec![("refused", trouble(HOSTILE, HOSTILE, HOSTILE))]),
    ] {
        let html = Page::fixed(HOSTILE, "", sections).html(&visitor);
        assert!(html.contains("&lt;img src=x"), "{page} does not show the name");
        for broken in ["<img", "<script>", "\"'>"] {
            assert!(!html.contains(broken), "{page} contains {broken}: {html}");
        }
    }
    let alone = job::standalone_page(&job, &trace);
    assert!(!alone.contains("<img") && !alone.contains("<script>"));
}

#[test]
fn only_permitted_actions_are_offered() {
    let reader = Visitor { name: "ann".into(), rights: vec!["jobs.read".into()], ..Visitor::default() };
    let job = api::JobStatus { principal: "bob".into(), state: api::JobState::Mapping.into(), ..Default::default() };
    let shown = |visitor: &Visitor| {
        let view = job::View {
            exception: None,
            job: &job,
            trace: &Trace::default(),
            now_ms: 9,
            visitor: Some(visitor),
            preview: None,
            command: None,
        };
        Page::fixed("", "/ui/", job::sections(&view)).html(visitor)
    };
    let owner = Visitor { name: "bob".into(), rights: vec!["jobs.cancel".into()], ..Visitor::default() };
    for (visitor, offers) in [(&reader, false), (&owner, true), (&visitor(), true)] {
        assert_eq!(shown(visitor).contains("/cancel"), offers, "{visitor:?}");
    }
    assert!(!shown(&reader).contains("/ui/users") && shown(&visitor()).contains("/ui/users"));
}

#[test]
fn durations_and_addresses_are_formatted() {
    for (ms, text) in
        [(7, "7 ms"), (1_250, "1.2 s"), (61_000, "1 min 1 s"), (3_700_000, "1 h 1 min"), (90_000_000, "1 d 1 h")]
    {
        assert_eq!(duration(ms), text);
    }
    assert_eq!(encoded("a b/\u{e9}&c"), "a%20b%2F%C3%A9%26c");
    let wanted = jobs::JobFilter { state: "failed".into(), user: "a&b".into(), ..Default::default() };
    assert_eq!(wanted.query("12"), "state=failed&user=a%26b&page=12");
    assert_eq!(wanted.states(), [api::JobState::Failed]);
    assert!(jobs::JobFilter { state: "x".into(), ..wanted }.states().is_empty());
    assert_eq!(["a", "a/", "a/b", "a/b/", "a/b/c"].map(data::parent), ["", "", "a/", "a/", "a/b/"]);
}
