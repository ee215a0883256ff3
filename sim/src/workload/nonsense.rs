//! Requests that the cluster must reject, each with the right code. The auditor sends them.

use gristmill_cluster::node::master::Code::{self, Conflict, Invalid, NotFound, State};
use gristmill_proto::v1 as api;
use serde_json::{Map, json};

use super::expect::{As::Me, Checked};
use super::files::{FOREIGN_FOLDER, NOTES};
use super::guests::{change_of, new_user, role};
use super::{Submission, User, administrator};
use crate::causes::Cause;
use crate::cluster::POOL;

/// Length of a valid SHA-256 digest.
const DIGEST_BYTES: usize = 32;

type Spoil<T = api::JobSpec> = fn(&mut T);

fn app(spec: &mut api::JobSpec) -> &mut api::App {
    spec.app.get_or_insert_default()
}

fn add_file(spec: &mut api::JobSpec, path: &str, digest_bytes: usize, bytes: u64) {
    app(spec).files.push(api::AppFile { path: path.into(), digest: vec![0; digest_bytes].into(), bytes });
}

/// Gives a job the steps `a` and `b` over its input `in`, as the Python client does. `more` is a JSON object that
/// overrides fields of `b`.
fn describe_steps(spec: &mut api::JobSpec, more: &str) {
    let step =
        |name: &str, source: &str| json!({"name": name, "sources": [{"name": source, "maps": true}], "reduces": true});
    let mut last = step("b", "a");
    let more = serde_json::from_str::<Map<_, _>>(more).unwrap_or_default();
    for (field, value) in more {
        last[field] = value;
    }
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
    |spec| spec.checkpoint = "saved/../nonsense".into(),
    |spec| spec.checkpoint = ".gristmill/nonsense".into(),
    |spec| spec.inputs = vec!["in/[".into()],
    |spec| spec.phase = 3,
    |spec| {
        for n in 0..16 {
            *spec = api::JobSpec { output: format!("out/{n}"), then: Some(spec.clone().into()), ..spec.clone() }
        }
    },
    |spec| spec.requires = (0..17).map(|n| n.to_string()).collect(),
    |spec| app(spec).pushed = "n".repeat(76),
    |spec| app(spec).flags = vec![String::new(); 257],
    |spec| {
        add_file(spec, "twice", DIGEST_BYTES, 1);
        add_file(spec, "twice", DIGEST_BYTES, 1);
    },
    |spec| {
        for n in 0..513 {
            add_file(spec, &n.to_string(), DIGEST_BYTES, 1);
        }
    },
    |spec| {
        spec.append = true;
        spec.overwrite = true;
    },
    |spec| {
        spec.append = true;
        spec.replace_partitions = true;
    },
    |spec| {
        spec.append = true;
        spec.phase = api::Phase::Map.into();
    },
    |spec| spec.only_new = vec!["*".into()],
    |spec| spec.table = Some(api::TableChoices { mirror: Some(1), ..Default::default() }),
    |spec| spec.table = Some(api::TableChoices { mixes_inputs: true, ..Default::default() }),
    |spec| spec.table = Some(api::TableChoices { undo: Some(1), ..Default::default() }),
    |spec| spec.mark = "n".repeat(65),
    |spec| {
        spec.append = true;
        spec.only_new = vec!["nonsense".into()];
    },
    |spec| {
        spec.phase = api::Phase::Reduce.into();
        spec.inputs = vec![spec.inputs[0].clone(); 2];
    },
    |spec| spec.labels = [("n".repeat(64), String::new())].into(),
    |spec| spec.map_task_bytes = (16 << 30) + 1,
    |spec| spec.priority = 101,
    |spec| spec.priority = -101,
    |spec| spec.reducers = 10_001,
    |spec| spec.map_task_bytes = 1,
    |spec| spec.max_attempts = 17,
    |spec| spec.skip_bad_records = 100_001,
    |spec| spec.requires = vec![String::new()],
    |spec| spec.step_needs = vec![api::StepNeeds { step: "nonsense".into(), ..Default::default() }],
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
    |spec| add_file(spec, "short", DIGEST_BYTES - 1, 1),
    |spec| add_file(spec, "", DIGEST_BYTES, 1),
    |spec| add_file(spec, "large", DIGEST_BYTES, 257 << 20),
];

/// Changes that make a new user invalid.
const INVALID_USERS: &[(Code, Spoil<api::AddUserRequest>)] = &[
    (Invalid, |new| new.name = "Upper".into()),
    (Invalid, |new| new.name = "1st".into()),
    (Invalid, |new| new.name = "a b".into()),
    (Invalid, |new| new.name = "system".into()),
    (Invalid, |new| new.name = "n".repeat(65)),
    (Conflict, |new| new.name = administrator::NAME.into()),
    (NotFound, |new| new.role = "nonsense".into()),
    (Invalid, |new| new.password = "short".into()),
    (Invalid, |new| new.prefix = "new/../".into()),
    (Invalid, |new| new.prefix = "new".into()),
    (Invalid, |new| new.prefix = ".new/".into()),
    (Invalid, |new| new.prefix = "n/".repeat(257)),
    (Invalid, |new| new.prefix = "shared/new/".into()),
    (Conflict, |new| new.prefix = "admin/new/".into()),
    (Invalid, |new| new.service_account = "new".into()),
    (Invalid, |new| new.service_account = "new/-new".into()),
    (Invalid, |new| new.service_account = "new-/new".into()),
    (Invalid, |new| new.service_account = "New/new".into()),
    (Invalid, |new| new.service_account = "n".repeat(64) + "/new"),
];

impl User {
    /// Sends an invalid job, an invalid user and one other request, as the administrator.
    pub(super) async fn send_nonsense(&mut self, key: &str) -> Checked {
        let valid = Submission::new(self.users.workload.plain(), "out/nonsense".into())
            .reading(self.users.workload.root)
            .spec();
        let mut spec = valid.clone();
        let mut user = new_user("new", "");
        let submit = |key: &str, spec| api::SubmitRequest { key: key.into(), spec: Some(spec) };
        let spoil_job = self.choose(INVALID_JOBS);
        spoil_job(&mut spec);
        self.refused(&Me, Invalid, submit(key, spec)).await?;

        let (code, spoil) = self.choose(INVALID_USERS);
        spoil(&mut user);
        self.refused(&Me, code, user).await?;

        let me = change_of(administrator::NAME);
        let nonsense = "nonsense".to_string();
        let name = self.choose(&["latest", ".hidden", "a/b", "20260213T101500.123Z-7", &"n".repeat(65)]).into();
        let key = self.choose(&["", &"n".repeat(129)]).to_string();
        match self.roll(24) {
            0 => self.refused(&Me, Conflict, role("admin", &["jobs.read"])).await,
            1 => self.refused(&Me, Invalid, role("new", &["nonsense"])).await,
            2 => self.refused(&Me, NotFound, api::RemoveRoleRequest { name: "reader".into() }).await,
            3 => self.refused(&Me, State, api::RemoveUserRequest { name: me.name }).await,
            4 => self.refused(&Me, State, api::ChangeUserRequest { disabled: Some(true), ..me }).await,
            5 => self.refused(&Me, State, api::ChangeUserRequest { role: Some("user".into()), ..me }).await,
            6 => self.refused(&Me, NotFound, api::DrainRequest { worker: nonsense }).await,
            7 => self.refused(&Me, NotFound, api::RemoveWorkerRequest { worker: nonsense }).await,
            8 => self.refused(&Me, Invalid, api::AddWorkersRequest { pool: POOL.into(), count: 0 }).await,
            9 => self.refused(&Me, NotFound, api::CreateTokenRequest { role: nonsense, ..Default::default() }).await,
            10 => self.refused(&Me, NotFound, api::GetJobRequest { job: u64::MAX.to_string() }).await,
            11 => self.refused(&Me, Invalid, api::ListJobsRequest { page_token: nonsense, ..Default::default() }).await,
            12 => self.refused(&Me, Invalid, submit(&key, valid)).await,
            13 => self.refused(&Me, NotFound, api::RemoveUserRequest { name: nonsense }).await,
            14 => {
                self.refused(&Me, NotFound, api::ChangeUserRequest { disabled: Some(true), ..change_of(&nonsense) })
                    .await
            }
            15 => self.refused(&Me, NotFound, api::ResetPasswordRequest { name: nonsense, ..Default::default() }).await,
            16 => self.refused(&Me, NotFound, api::ChangeUserRequest { role: Some(nonsense), ..me }).await,
            17..21 => self.overwrite_files(valid).await,
            _ => self.refused(&Me, Invalid, api::BackupRequest { name, keep: 0 }).await,
        }
    }

    /// Checks that a job cannot overwrite a file, or a folder that is not a job's output. Skipped once the store has
    /// had a fault, because the job may then be accepted and only fail later.
    async fn overwrite_files(&mut self, valid: api::JobSpec) -> Checked {
        let has_faults = |user: &Self| user.users.cluster.causes.touch_now(&[Cause::Store]);
        if has_faults(self) {
            return Ok(());
        }

        let output = self.choose(&[NOTES, FOREIGN_FOLDER]).into();
        let spec = Some(api::JobSpec { output, overwrite: true, ..valid });
        let answer = self.attempt(&Me, api::SubmitRequest { key: "foreign".into(), spec }).await;
        if !matches!(answer, Ok(Err((Code::Output, _)))) && has_faults(self) {
            self.users.ledger().max_unknown_jobs += 1;
            return Ok(());
        }

        let answer = answer?;
        self.expect(matches!(answer, Err((Code::Output, _))), "a job may overwrite other files", answer)
    }
}
