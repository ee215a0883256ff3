//! The auditor makes the calls that users and the administrator do not: it reads histories, logs and the audit log, takes
//! backups, and manages guests, tokens, workers and pools. A call may fail. A wrong answer breaks invariant 22.

use std::time::Duration;

use gristmill_cluster::control::limits::LEVEL;
use gristmill_cluster::node::backup;
use gristmill_cluster::node::master::Code;
use gristmill_proto::v1::{self as api, JobState, job_event::Kind};
use openraft_rt::AsyncRuntime as _;

use super::session::{Failed, ask};
use super::{User, Users, administrator};
use crate::cluster::POOL;
use crate::marks::sometimes;
use crate::random::{Stream, stream};
use crate::runtime::{SimRuntime, now};

/// Longest pause between two actions, in milliseconds.
const MAX_PAUSE_MS: u64 = 1_000;
/// Time after which no master accepts a token that was ended, with a margin for the drift of clocks.
const TOKENS_END: Duration = Duration::from_millis(1_500);

struct Auditor {
    me: User,
    /// The audit log as it was last read.
    audit: Vec<api::AuditEvent>,
    /// The feature level as it was last read.
    level: u32,
    /// Number of the current action.
    round: u64,
}

type Checked = Result<(), Failed>;

/// Acts until the time `until`.
pub(super) async fn work(users: Users, until: Duration) {
    users.opened().await;
    let me = User::new(&users, administrator::NAME.into(), stream(users.seed, Stream::Auditor, 0));
    let mut auditor = Auditor { me, audit: Vec::new(), level: 1, round: 0 };
    while now() < until {
        auditor.round += 1;
        let _ = match auditor.me.roll(10) {
            0 | 1 => auditor.read_job().await,
            2 => auditor.read_cluster().await,
            3 => auditor.read_audit().await,
            4 => auditor.host_guest().await,
            5 => auditor.use_token().await,
            6 => auditor.back_up().await,
            7 => auditor.submit_nonsense().await,
            _ => auditor.manage_workers().await,
        };
        auditor.me.pause(MAX_PAUSE_MS).await;
    }
}

impl Users {
    /// Prepares a new cluster from the latest backup, if there is one. For the end of a run.
    pub(crate) async fn restore(&self) {
        let world = &self.cluster.world(&self.cluster.machines[0]);
        let restored = async {
            let loaded = backup::load(world, &backup::find(world, backup::LATEST).await?).await?;
            Ok((loaded.info.applied, backup::begin_anew(world, loaded).await?.index))
        };
        let wrong = match restored.await {
            Ok((applied, index)) if applied < index => return sometimes("a backup is restored"),
            Err(backup::Error::None(_)) => return,
            Ok(_) => "a restored cluster would reuse the numbers of jobs".into(),
            Err(e) => format!("the latest backup cannot be restored: {e}"),
        };
        self.ledger().contradictions.push((22, wrong));
    }
}

impl Auditor {
    fn expect(&self, holds: bool, what: &str, answer: impl std::fmt::Debug) -> Checked {
        if !holds {
            self.me.users.ledger().contradictions.push((22, format!("{what}: {answer:?}")));
        }
        Ok(())
    }

    async fn read_job(&mut self) -> Checked {
        let known = Vec::from_iter(self.me.users.ledger().jobs.iter().map(|(id, job)| (id.clone(), job.state)));
        let Some((job, state)) = known.get(self.me.roll(known.len().max(1) as u64) as usize).cloned() else {
            return Ok(());
        };
        let events = ask!(self.me, [job], |master, who| master.events(&who, &job, 0).await)?;
        let has = |kind| events.iter().any(|event| event.kind() == kind);
        let is_whole = has(Kind::Submitted) && (state != JobState::Completed || has(Kind::Completed));
        self.expect(is_whole, &format!("job {job} lacks events"), &events)?;
        let task = ["", "map 0"][self.me.roll(2) as usize];
        let lines = ask!(self.me, [job], |master, _| master.logs(&job, task)?.next().await)?;
        self.expect(lines.iter().all(|line| line.task.contains(task)), "the log of map 0 has other lines", &lines)
    }

    async fn read_cluster(&mut self) -> Checked {
        let (status, workers) = ask!(self.me, [], |master, _| {
            let _ = (master.metrics(), master.app_files().await?);
            Ok((master.status().await?, master.workers().await?.workers))
        })?;
        let before = std::mem::replace(&mut self.level, status.feature_level);
        self.expect((before..=LEVEL).contains(&self.level), "the feature level has fallen", &status)?;
        let exists =
            |worker: &api::Worker| self.me.users.cluster.workers().any(|machine| machine.address == worker.name);
        self.expect(workers.iter().all(exists), "a worker is listed that never ran", &workers)
    }

    async fn read_audit(&mut self) -> Checked {
        let mut all = Vec::<api::AuditEvent>::new();
        loop {
            let from = all.last().map_or(0, |last| last.id + 1);
            let more = ask!(self.me, [], |master, _| master.audit(from).await)?;
            if more.is_empty() {
                break;
            }
            all.extend(more);
        }
        let before = std::mem::replace(&mut self.audit, all);
        let has_grown = self.audit.is_sorted_by(|a, b| a.id < b.id) && self.audit.starts_with(&before);
        self.expect(has_grown, "the audit log has lost or changed events", (&before, &self.audit))
    }

    /// Lets a guest register, gives it a new password and a new role, and removes both.
    async fn host_guest(&mut self) -> Checked {
        let name = format!("guest{}", self.round);
        let listed = ask!(self.me, [name], |master, who| {
            master.set_policy(&who, api::AccessPolicy { registration: true }).await?;
            master
                .register_user(
                    &name,
                    api::RegisterRequest { user: name.clone(), password: format!("key of {name} itself") },
                )
                .await?;
            master.reset_password(&who, api::ResetPasswordRequest { name: name.clone(), ..Default::default() }).await?;
            master
                .put_role(&who, api::Role { name: name.clone(), rights: vec!["jobs.read".into()], built_in: false })
                .await?;
            let (role, prefix) = (Some(name.clone()), Some(format!("{name}/")));
            let quota = Some(api::Quota { jobs: 1, cores: 1, ..Default::default() });
            master
                .change_user(&who, api::ChangeUserRequest { name, role, prefix, quota, ..Default::default() })
                .await?;
            Ok((master.users(&api::ListUsersRequest::default()).await?.users, master.policy().await?))
        })?;
        let is_listed = listed.0.iter().any(|user| user.name == name && user.role == name) && listed.1.registration;
        self.expect(is_listed, &format!("{name} is not listed"), &listed)?;
        self.use_account(&name).await?;
        let (in_use, roles) = ask!(self.me, [name], |master, who| {
            let in_use = master.remove_role(&who, name.clone()).await;
            master.remove_user(&who, name.clone()).await?;
            master.remove_role(&who, name).await?;
            Ok((in_use, master.roles().await?.roles))
        })?;
        self.expect(in_use.is_err(), "a role was removed while a user had it", &name)?;
        self.expect(roles.iter().all(|role| role.name != name), "a removed role is listed", &roles)
    }

    /// Binds a user to a service account, and disables it.
    async fn use_account(&mut self, name: &str) -> Checked {
        let (name, account) = (name.to_string(), format!("guests/{name}"));
        let (guest, afterwards) = ask!(self.me, [name, account], |master, who| {
            let service_account = Some(account.clone());
            master
                .change_user(&who, api::ChangeUserRequest { name: name.clone(), service_account, ..Default::default() })
                .await?;
            let guest = master.authenticate_account_anew(&account).await?;
            master.is_still_here(&who).await?;
            master
                .change_user(&who, api::ChangeUserRequest { name, disabled: Some(true), ..Default::default() })
                .await?;
            let is_accepted =
                master.authenticate_account_anew(&account).await.is_ok() || master.is_still_here(&guest).await.is_ok();
            Ok((guest.name, is_accepted))
        })?;
        self.expect(
            *guest == name && !afterwards,
            "a service account has the wrong user, or outlives it",
            (guest, afterwards),
        )
    }

    async fn use_token(&mut self) -> Checked {
        let (made, me) = ask!(self.me, [], |master, who| {
            let _ = (master.keys().await?, master.jwks());
            Ok((master.create_token(&who, api::CreateTokenRequest::default()).await?, master.who_am_i(&who)))
        })?;
        let (request, session) = (api::ValidateRequest { token: made.token }, made.session);
        let valid = ask!(self.me, [request], |master, _| master.validate(request).await)?;
        self.expect(!valid.active || valid.role == me.role, "a token has another role than its user", &valid)?;
        ask!(self.me, [session], |master, who| master.end_session(&who, &session).await)?;
        SimRuntime::sleep(TOKENS_END).await;
        let valid = ask!(self.me, [request], |master, _| master.validate(request).await)?;
        self.expect(!valid.active, "a token is valid after its end", &valid)
    }

    async fn back_up(&mut self) -> Checked {
        let request = api::BackupRequest { keep: 2, ..Default::default() };
        let (taken, listed) = ask!(self.me, [request], |master, who| Ok((
            master.backup(&who, request).await?,
            master.backups().await?.backups
        )))?;
        self.expect(listed.iter().any(|backup| backup.name == taken.name), "a new backup is not listed", &listed)
    }

    async fn submit_nonsense(&mut self) -> Checked {
        let mut spec = self.me.users.workload.draw(&mut self.me.random, "nonsense", false).spec();
        match self.me.roll(8) {
            0 => spec.output = "out/../nonsense".into(),
            1 => spec.output = ".gristmill/nonsense".into(),
            2 => spec.app.get_or_insert_default().name = "nonsense".into(),
            3 => spec.app.get_or_insert_default().arguments.push("--nonsense".into()),
            4 => spec.format = "nonsense".into(),
            5 => spec.keep_steps = "kept/nonsense".into(),
            6 => spec.then = Some(Box::new(api::JobSpec { then: None, ..spec.clone() })),
            _ => spec.priority = 101,
        }
        let request = api::SubmitRequest { key: format!("nonsense{}", self.round), spec: Some(spec) };
        let accepted = ask!(self.me, [request], |master, who| master.submit(&who, request).await)?;
        self.expect(false, "an invalid job is accepted", (accepted, request))
    }

    /// Drains a worker, or changes the pool.
    async fn manage_workers(&mut self) -> Checked {
        let (worker, choice) = (format!("w{}", 1 + self.me.roll(8)), self.me.roll(4));
        let pools = match ask!(self.me, [], |master, _| master.pools().await) {
            Err(Failed::Never(Code::State, _)) if choice == 0 => {
                return ask!(self.me, [worker], |master, who| master.drain(&who, &worker).await);
            }
            pools => pools?,
        };
        let set = api::SetPoolRequest { name: POOL.into(), reset: true, ..Default::default() };
        let pool = ask!(self.me, [worker, set], |master, who| match choice {
            0 => {
                let pool = master.set_pool(&who, set).await?.name;
                master.add_workers(&who, &api::AddWorkersRequest { pool, count: 1 }).await
            }
            1 => master.remove_worker(&who, &worker).await,
            2 => master.set_pool(&who, api::SetPoolRequest { max: Some(1), idle_ms: Some(100), ..set }).await,
            _ => master.set_pool(&who, set).await,
        })?;
        self.expect(choice != 2 || pool.max == 1, "a pool lacks its new limit", (pools, &pool))
    }
}
