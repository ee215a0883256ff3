//! Requests that the cluster must reject, each with the right code. The auditor sends them.

use gristmill_cluster::control::rights::{Principal, built_in};
use gristmill_cluster::node::master::{ApiError, Code, MasterNode};
use gristmill_proto::v1 as api;
use serde_json::{Map, json};

use super::probes::Checked;
use super::session::ask;
use super::{User, administrator};
use crate::cluster::POOL;
use crate::world::World;

type Spoil = fn(&mut api::JobSpec);

fn app(spec: &mut api::JobSpec) -> &mut api::App {
    spec.app.get_or_insert_default()
}

fn add_file(spec: &mut api::JobSpec, path: &str, digest_bytes: usize, bytes: u64) {
    app(spec).files.push(api::AppFile { path: path.into(), digest: vec![0; digest_bytes].into(), bytes });
}

/// Gives a job the steps `a` and `b` over its input `in`, as a client of Python does. `more` has the fields of `b` that differ.
fn describe_steps(spec: &mut api::JobSpec, more: &str) {
    let step =
        |name: &str, source: &str| json!({"name": name, "sources": [{"name": source, "maps": true}], "reduces": true});
    let (mut last, more) = (step("b", "a"), serde_json::from_str::<Map<_, _>>(more).unwrap_or_default());
    more.into_iter().for_each(|(field, value)| last[field] = value);
    app(spec).steps = json!({"inputs": [{"name": "in"}], "steps": [step("a", "in"), last]}).to_string();
}

/// Changes that make a job invalid.
const INVALID_JOBS: &[Spoil] = &[
    |spec| spec.output = "out/../nonsense".into(),
    |spec| spec.output = "out/./nonsense".into(),
    |spec| spec.output = "out//nonsense".into(),
    |spec| spec.output = format!("out{}", "/n".repeat(512)),
    |spec| spec.output = ".gristmill/nonsense".into(),
    |spec| spec.inputs.clear(),
    |spec| spec.format = "nonsense".into(),
    |spec| spec.encoding = "nonsense".into(),
    |spec| spec.keep_steps = "kept/nonsense".into(),
    |spec| spec.input_names = vec!["nonsense".into()],
    |spec| spec.then = Some(Box::new(api::JobSpec { then: None, ..spec.clone() })),
    |spec| spec.then = Some(Box::new(api::JobSpec { output: format!("{}/below", spec.output), ..spec.clone() })),
    |spec| spec.priority = 101,
    |spec| spec.priority = -101,
    |spec| spec.reducers = 10_001,
    |spec| spec.map_task_bytes = 1,
    |spec| spec.max_attempts = 17,
    |spec| spec.skip_bad_records = 100_001,
    |spec| spec.requires = vec![String::new()],
    |spec| spec.labels = [(String::new(), String::new())].into(),
    |spec| spec.labels = [("long".into(), "n".repeat(256))].into(),
    |spec| spec.labels = (0..33).map(|n| (n.to_string(), String::new())).collect(),
    |spec| app(spec).name = "nonsense".into(),
    |spec| app(spec).build = "n".repeat(65),
    |spec| app(spec).arguments.push("--nonsense".into()),
    |spec| app(spec).flags = vec!["n".repeat(70_000)],
    |spec| describe_steps(spec, r#"{"name": "a"}"#),
    |spec| describe_steps(spec, r#"{"name": "-b"}"#),
    |spec| describe_steps(spec, r#"{"name": "b/c"}"#),
    |spec| describe_steps(spec, r#"{"sources": []}"#),
    |spec| describe_steps(spec, r#"{"sources": [{"name": "in", "maps": true}]}"#),
    |spec| describe_steps(spec, r#"{"sources": [{"name": "a", "maps": true}, {"name": "c", "maps": true}]}"#),
    |spec| describe_steps(spec, r#"{"sources": [{"name": "a", "maps": true}, {"name": "a", "maps": true}]}"#),
    |spec| describe_steps(spec, r#"{"sources": [{"name": "a", "maps": true}, {"name": "in", "maps": false}]}"#),
    |spec| describe_steps(spec, r#"{"repeat": {"most": 0}}"#),
    |spec| {
        describe_steps(
            spec,
            r#"{"repeat": {"most": 2}, "sources": [{"name": "a", "maps": true}, {"name": "in", "maps": true}]}"#,
        )
    },
    |spec| describe_steps(spec, r#"{"join": "inner"}"#),
    |spec| add_file(spec, "short", 31, 1),
    |spec| add_file(spec, "", 32, 1),
    |spec| add_file(spec, "large", 32, 257 << 20),
];

/// Number of the calls in [`invalid_call`].
const INVALID_CALLS: u64 = 28;

impl User {
    /// Sends one of the requests, as the administrator.
    pub(super) async fn send_nonsense(&mut self, key: String) -> Checked {
        let test = self.users.workload.plain();
        let (mut spec, call) = (super::Submission::new(test, "out/nonsense".into()).spec(), self.roll(INVALID_CALLS));
        if self.roll(2) == 0 {
            let spoil = self.roll(INVALID_JOBS.len() as u64);
            INVALID_JOBS[spoil as usize](&mut spec);
            let request = api::SubmitRequest { key, spec: Some(spec) };
            let answer = ask!(self, [request], |master, who| master.submit(&who, request).await);
            return self.expect_refusal(Code::Invalid, &format!("invalid job {spoil}"), answer);
        }
        let (code, answer) = ask!(self, [spec], |master, who| match invalid_call(call, &master, who, spec).await {
            (code, Err(ApiError::Refused { code: got, .. })) if got == code => Ok((code, None)),
            (_, Err(e @ (ApiError::NotLeader { .. } | ApiError::Refused { code: Code::Unavailable, .. }))) => Err(e),
            (_, Err(e @ ApiError::Refused { code: Code::Unknown | Code::Denied | Code::Unauthenticated, .. })) =>
                Err(e),
            (code, answer) => Ok((code, Some(answer))),
        })?;
        self.expect(answer.is_none(), &format!("invalid call {call} is not rejected as {code:?}"), answer)
    }
}

/// Makes a call. Returns the code with which it must be rejected, and its answer.
async fn invalid_call(
    number: u64,
    master: &MasterNode<World>,
    admin: Principal,
    spec: api::JobSpec,
) -> (Code, Result<(), ApiError>) {
    let add = async |name: &str, change: fn(&mut api::AddUserRequest)| {
        let mut request = api::AddUserRequest { name: name.into(), ..Default::default() };
        change(&mut request);
        master.add_user(&admin, request).await.map(drop)
    };
    let put_role = async |name: &str, right: &str| {
        master.put_role(&admin, api::Role { name: name.into(), rights: vec![right.into()], built_in: false }).await
    };
    let me = api::ChangeUserRequest { name: administrator::NAME.into(), ..Default::default() };
    let stranger = |role| Principal {
        prefix: "in/".into(),
        ..Principal::with("stranger", role, built_in(role).unwrap_or_default())
    };
    let submit = async |who: Principal, spec| {
        master.submit(&who, api::SubmitRequest { key: "nonsense".into(), spec: Some(spec) }).await.map(drop)
    };
    match number {
        0 => (Code::Invalid, add("Upper", |_| {}).await),
        1 => (Code::Invalid, add("1st", |_| {}).await),
        2 => (Code::Invalid, add("a b", |_| {}).await),
        3 => (Code::Invalid, add("system", |_| {}).await),
        4 => (Code::Invalid, add(&"n".repeat(65), |_| {}).await),
        5 => (Code::Conflict, add(administrator::NAME, |_| {}).await),
        6 => (Code::NotFound, add("new", |new| new.role = "nonsense".into()).await),
        7 => (Code::Invalid, add("new", |new| new.password = "short".into()).await),
        8 => (Code::Invalid, add("new", |new| new.prefix = "new/../".into()).await),
        9 => (Code::Invalid, add("new", |new| new.prefix = "new".into()).await),
        10 => (Code::Invalid, add("new", |new| new.prefix = ".new/".into()).await),
        11 => (Code::Invalid, add("new", |new| new.prefix = "shared/new/".into()).await),
        12 => (Code::Conflict, add("new", |new| new.prefix = "admin/new/".into()).await),
        13 => (Code::Invalid, add("new", |new| new.service_account = "new".into()).await),
        14 => (Code::Invalid, add("new", |new| new.service_account = "new/-new".into()).await),
        15 => (Code::Invalid, add("new", |new| new.service_account = "New/new".into()).await),
        16 => (Code::Conflict, put_role("admin", "jobs.read").await),
        17 => (Code::Invalid, put_role("new", "nonsense").await),
        18 => (Code::NotFound, master.remove_role(&admin, "reader".into()).await),
        19 => (Code::State, master.remove_user(&admin, me.name).await),
        20 => (
            Code::State,
            master.change_user(&admin, api::ChangeUserRequest { disabled: Some(true), ..me }).await.map(drop),
        ),
        21 => (
            Code::Denied,
            master
                .change_user(&stranger("user"), api::ChangeUserRequest { role: Some("user".into()), ..me })
                .await
                .map(drop),
        ),
        22 => (Code::Denied, master.sessions(&stranger("user"), &me.name).await.map(drop)),
        23 => (Code::NotFound, master.end_session(&stranger("user"), &format!("{:x}", admin.session)).await),
        24 => (Code::Denied, submit(stranger("user"), spec).await),
        25 => (
            Code::Denied,
            submit(stranger("user"), api::JobSpec { inputs: vec!["out/".into()], output: "in/new".into(), ..spec })
                .await,
        ),
        26 => (Code::NotFound, master.drain(&admin, "nonsense").await),
        _ => (
            Code::Invalid,
            master.add_workers(&admin, &api::AddWorkersRequest { pool: POOL.into(), count: 0 }).await.map(drop),
        ),
    }
}
