//! The auditor makes the calls that users and the administrator do not: it reads histories, logs and the audit log, takes
//! backups, and manages guests, tokens, workers and pools. A call may fail. A wrong answer breaks invariant 22.

use std::sync::Arc;
use std::time::Duration;

use gristmill_cluster::control::limits::LEVEL;
use gristmill_cluster::node::backup;
use gristmill_cluster::node::master::Code;
use gristmill_engine::scratch::Memory;
use gristmill_proto::v1::{self as api, JobState, job_event::Kind};
use openraft_rt::AsyncRuntime as _;

use super::probes::Checked;
use super::session::{Failed, ask};
use super::{User, Users, administrator, audit_log};
use crate::causes::{Cause, OF_THE_LEADER};
use crate::cluster::POOL;
use crate::invariants::NEEDS_UPGRADE;
use crate::marks::sometimes;
use crate::random::{Stream, stream};
use crate::runtime::{SimRuntime, now};

/// Longest pause between two actions, in milliseconds.
const MAX_PAUSE_MS: u64 = 600;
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

/// Acts until the time `until`.
pub(super) async fn work(users: Users, until: Duration) {
    users.opened().await;
    let me = User::new(&users, administrator::NAME.into(), stream(users.seed, Stream::Auditor, 0));
    let mut auditor = Auditor { me, audit: Vec::new(), level: 1, round: 0 };
    while now() < until {
        auditor.round += 1;
        let action = auditor.me.roll(17);
        let done = match action {
            0 | 1 => auditor.read_job().await,
            2 => auditor.read_cluster().await,
            3 => auditor.read_audit().await,
            4 => auditor.host_guest().await,
            5 => auditor.use_token().await,
            6 => auditor.back_up().await,
            7..=9 => auditor.manage_workers().await,
            _ => auditor.me.send_nonsense(format!("nonsense{}", auditor.round)).await,
        };
        // A session may end in the middle of an action, and an old cluster lacks some calls.
        if let Err(Failed::Never(code, why)) = done
            && code != Code::Unauthenticated
            && !why.contains(NEEDS_UPGRADE)
        {
            let _ = auditor.me.expect(false, &format!("action {action} of the auditor is rejected"), (code, why));
        }
        auditor.me.pause(MAX_PAUSE_MS).await;
    }
}

impl Users {
    /// Prepares a new cluster from the latest backup, if there is one. For the end of a run.
    pub(crate) async fn restore(&self) {
        let world = &self.cluster.world(&self.cluster.machines[0], Arc::new(Memory::default()));
        let restored = async {
            let loaded = backup::load(world, &backup::find(world, backup::LATEST).await?).await?;
            Ok((loaded.info.applied, backup::begin_anew(world, loaded).await?.index))
        };
        let wrong = match restored.await {
            Ok((applied, index)) if applied < index => return sometimes("a backup is restored"),
            Err(backup::Error::None(_)) if !self.ledger().has_backup => return,
            Ok(_) => "a restored cluster would reuse the numbers of jobs".into(),
            Err(e) => format!("the latest backup cannot be restored: {e}"),
        };
        self.ledger().contradictions.push((22, wrong));
    }
}

impl Auditor {
    async fn read_job(&mut self) -> Checked {
        let known = Vec::from_iter(self.me.users.ledger().jobs.iter().map(|(id, job)| (id.clone(), job.state)));
        let Some((job, state)) = known.get(self.me.roll(known.len().max(1) as u64) as usize).cloned() else {
            return Ok(());
        };
        let events = ask!(self.me, [job], |master, who| master.events(&who, &job, 0).await)?;
        let has = |kind| events.iter().any(|event| event.kind() == kind);
        let is_whole = has(Kind::Submitted) && (state != JobState::Completed || has(Kind::Completed));
        self.me.expect(is_whole, &format!("job {job} lacks events"), &events)?;
        let task = ["", "map 0"][self.me.roll(2) as usize];
        let lines = ask!(self.me, [job], |master, _| master.logs(&job, task)?.next().await)?;
        self.me.expect(lines.iter().all(|line| line.task.contains(task)), "the log of map 0 has other lines", &lines)
    }

    async fn read_cluster(&mut self) -> Checked {
        let (status, workers) = ask!(self.me, [], |master, _| {
            let _ = (master.metrics(), master.app_files().await?);
            Ok((master.status().await?, master.workers().await?.workers))
        })?;
        let before = std::mem::replace(&mut self.level, status.feature_level);
        self.me.expect((before..=LEVEL).contains(&self.level), "the feature level has fallen", &status)?;
        let exists =
            |worker: &api::Worker| self.me.users.cluster.workers().any(|machine| machine.address == worker.name);
        self.me.expect(workers.iter().all(exists), "a worker is listed that never ran", &workers)
    }

    async fn read_audit(&mut self) -> Checked {
        let all = ask!(self.me, [], |master, _| audit_log::read(&master).await)?;
        let before = std::mem::replace(&mut self.audit, all);
        let has_grown = self.audit.is_sorted_by(|a, b| a.id < b.id) && self.audit.starts_with(&before);
        self.me.expect(has_grown, "the audit log has lost or changed events", (&before, &self.audit))
    }

    /// Lets a guest register, gives it a new password and a new role, and removes both.
    async fn host_guest(&mut self) -> Checked {
        let name = format!("guest-{}", self.round);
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
        let is_complete =
            |user: &api::User| user.must_change && user.created_ms > 0 && user.prefix == format!("{name}/");
        let is_listed = listed.0.iter().any(|user| user.name == name && user.role == name && is_complete(user))
            && listed.1.registration;
        self.me.expect(is_listed, &format!("{name} is not listed"), &listed)?;
        self.me.expect_audit("Users/ResetPassword", &name);
        self.me.expect_audit("Users/Change", &format!("prefix=\"{name}/\" jobs=1 cores=1"));
        self.me.expect_audit("Users/SetPolicy", "registration=true");
        self.guess_password(&name).await?;
        self.use_account(&name).await?;
        let (in_use, roles) = ask!(self.me, [name], |master, who| {
            let in_use = master.remove_role(&who, name.clone()).await;
            master.remove_user(&who, name.clone()).await?;
            master.remove_role(&who, name).await?;
            Ok((in_use, master.roles().await?.roles))
        })?;
        self.me.expect(in_use.is_err(), "a role was removed while a user had it", &name)?;
        self.me.expect(roles.iter().all(|role| role.name != name), "a removed role is listed", &roles)
    }

    /// Logs in with the password that a guest had before it was reset.
    async fn guess_password(&mut self, name: &str) -> Checked {
        let request =
            api::LoginRequest { user: name.into(), password: format!("key of {name} itself"), label: String::new() };
        let is_accepted =
            ask!(self.me, [request], |master, _| Ok(master.login(&request.user.clone(), request).await.is_ok()))?;
        self.me.expect(!is_accepted, "an old password is accepted", name)
    }

    /// Binds a user to a service account, and disables it.
    async fn use_account(&mut self, name: &str) -> Checked {
        let (name, account) = (name.to_string(), format!("guests-1/{name}.a"));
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
        self.me.expect(
            *guest == name && !afterwards,
            "a service account has the wrong user, or outlives it",
            (guest, afterwards),
        )
    }

    async fn use_token(&mut self) -> Checked {
        let role = ["", "reader"][self.me.roll(2) as usize];
        let (made, me, keys) = ask!(self.me, [], |master, who| {
            let wanted = api::CreateTokenRequest { role: role.into(), label: "audit".into(), ..Default::default() };
            Ok((master.create_token(&who, wanted).await?, master.who_am_i(&who), master.jwks().keys))
        })?;
        self.me.expect_audit("Users/CreateToken", &me.user);
        self.me.expect(!keys.is_empty() && me.user == self.me.name, "the auditor is somebody else", (&me, keys))?;
        let (request, session) = (api::ValidateRequest { token: made.token }, made.session);
        let (valid, sessions, may_breed) = ask!(self.me, [request], |master, who| {
            let as_token = master.authenticate(&request.token).await?;
            let may_breed = master.create_token(&as_token, api::CreateTokenRequest::default()).await.is_ok();
            Ok((master.validate(request).await?, master.sessions(&who, "").await?.sessions, may_breed))
        })?;
        let has_role = valid.role == if role.is_empty() { &me.role } else { role } && !valid.rights.is_empty();
        let is_listed = |one: &api::Session| {
            (&one.id, one.token, &*one.label, &*one.role, one.expires_ms)
                == (&session, true, "audit", role, made.expires_ms)
        };
        let is_right = valid.user == me.user && has_role && valid.expires_ms > 0 && sessions.iter().any(is_listed);
        self.me.expect(
            !may_breed && (is_right || !valid.active),
            "a token is not as it was made",
            (&valid, &sessions),
        )?;
        ask!(self.me, [session], |master, who| master.end_session(&who, &session).await)?;
        SimRuntime::sleep(TOKENS_END).await;
        let valid = ask!(self.me, [request], |master, _| master.validate(request).await)?;
        self.me.expect(!valid.active, "a token is valid after its end", &valid)
    }

    async fn back_up(&mut self) -> Checked {
        let request = api::BackupRequest { keep: 2, ..Default::default() };
        let (taken, listed) = ask!(self.me, [request], |master, who| Ok((
            master.backup(&who, request).await?,
            master.backups().await?.backups
        )))?;
        self.me.users.ledger().has_backup = true;
        let is_described = taken.applied > 0 && taken.bytes > 0 && taken.time_ms > 0 && taken.feature_level > 0;
        let has_kept_two =
            listed.len() <= 2 || self.me.users.cluster.causes.any(&[Cause::Store, Cause::Master, Cause::Silence]);
        self.me.expect(
            listed.contains(&taken) && is_described && has_kept_two,
            "the backups are listed wrongly",
            (taken, listed),
        )
    }

    /// Drains a worker, or changes the pool.
    async fn manage_workers(&mut self) -> Checked {
        let (worker, choice) = (format!("w{}", 1 + self.me.roll(8)), self.me.roll(4));
        let pools = match ask!(self.me, [], |master, _| master.pools().await) {
            Err(Failed::Never(Code::State, _)) if choice == 0 => {
                let cluster = &self.me.users.cluster;
                cluster.causes.add(Cause::Drain);
                cluster
                    .workers()
                    .filter(|one| one.address == worker)
                    .for_each(|one| cluster.causes.allow_exit(one.node));
                let drained = ask!(self.me, [worker], |master, who| master.drain(&who, &worker).await);
                return if matches!(drained, Err(Failed::Never(Code::NotFound, _))) { Ok(()) } else { drained };
            }
            Err(Failed::Never(Code::State, _)) => return Ok(()),
            pools => pools?,
        };
        let causes = self.me.users.cluster.causes.clone();
        causes.add(Cause::Drain);
        let set = api::SetPoolRequest { name: POOL.into(), reset: true, ..Default::default() };
        let pool = ask!(self.me, [worker, set], |master, who| match choice {
            0 => {
                let pool = master.set_pool(&who, set).await?.name;
                master.add_workers(&who, &api::AddWorkersRequest { pool, count: 1 }).await
            }
            1 => master.remove_worker(&who, &worker).await,
            2 => master.set_pool(&who, api::SetPoolRequest { max: Some(1), idle_ms: Some(100), ..set }).await,
            _ => master.set_pool(&who, set).await,
        });
        let pool = match pool {
            // The worker may be gone, and a new leader knows no pools at first.
            Err(Failed::Never(Code::NotFound | Code::State, _))
                if choice == 1 || pools.is_empty() || causes.any(&OF_THE_LEADER) =>
            {
                return Ok(());
            }
            pool => pool?,
        };
        self.me.expect(choice == 1 || pool.set == (choice != 3), "a pool hides whether it was set", &pool)?;
        self.me.expect(choice != 0 || (1..=pool.max).contains(&pool.min), "a pool lacks its added worker", &pool)?;
        self.me.expect(
            choice != 2 || (pool.max, pool.idle_ms) == (1, 100),
            "a pool lacks its new limit",
            (pools, &pool),
        )
    }
}
