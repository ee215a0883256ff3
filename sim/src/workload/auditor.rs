//! The auditor makes the API calls that neither the users nor the administrator make. Here it reads histories, logs and
//! the audit log, and takes backups. Its other actions are in `guests`, `workers`, `nonsense` and `trespass`. Any call
//! may fail, but a wrong answer breaks invariant 22.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use gristmill_cluster::control::limits::LEVEL;
use gristmill_cluster::node::backup;
use gristmill_cluster::node::master::Code;
use gristmill_engine::scratch::Memory;
use gristmill_proto::v1::{self as api, JobState, job_event::Kind};

use super::expect::{As::Me, Checked, expect_same};
use super::{AcceptedAccess, Revocation, Revoked, User, Users, administrator};
use crate::causes::{Cause, NODE_FAULTS};
use crate::cluster::CLUSTER;
use crate::marks::sometimes;
use crate::random::{Stream, stream};
use crate::runtime::now;

/// Longest pause between two actions, in milliseconds.
const MAX_PAUSE_MS: u64 = 800;

struct Auditor {
    me: User,
    /// The audit log as it was last read.
    audit: Vec<api::AuditEvent>,
    /// The feature level as it was last read.
    level: u32,
}

/// Runs the auditor, which performs random actions until the time `until`.
pub(super) async fn work(users: Users, until: Duration) {
    users.await_accounts().await;
    let me = User::new(&users, administrator::NAME.into(), stream(users.seed, Stream::Auditor, 0));
    let mut auditor = Auditor { me, audit: Vec::new(), level: 1 };
    for round in (0..).take_while(|_| now() < until) {
        // A failed action may still take effect later, so each round uses its own names.
        let name = &format!("guest-{round}");
        let action = match auditor.me.roll(20) {
            0..3 => auditor.read_job().boxed(),
            3 => auditor.read_cluster().boxed(),
            4 => auditor.read_audit().boxed(),
            5 | 6 => auditor.back_up(name).boxed(),
            7..10 => auditor.me.host_guest(name).boxed(),
            10..14 => auditor.me.manage_workers().boxed(),
            14 => auditor.me.trespass(name).boxed(),
            _ => auditor.me.send_nonsense(name).boxed(),
        };

        let _ = action.await;
        auditor.me.pause_up_to_ms(MAX_PAUSE_MS).await;
    }
}

impl Users {
    /// Checks at the end of a run that a new cluster can be prepared from the latest backup, if there is one.
    pub(crate) async fn restore(&self) {
        let world = &self.cluster.world(&self.cluster.machines[0], Arc::new(Memory::default()));
        let restored = async {
            let latest = backup::find(world, backup::LATEST).await?;
            let loaded = backup::load(world, &latest).await?;
            let applied = loaded.info.applied;
            let restored = backup::start_new_cluster(world, loaded).await?;
            self.check_nothing_is_revived(|session| restored.state.access().session(session).is_some());
            Ok((applied, restored.index))
        };
        let wrong = match restored.await {
            Ok((applied, index)) if applied < index => return sometimes("a backup is restored"),
            Err(backup::Error::None(_)) if !self.ledger().has_backup => return,
            Ok(_) => "a restored cluster would reuse the numbers of jobs".into(),
            Err(e) => format!("the latest backup cannot be restored: {e}"),
        };
        self.ledger().contradictions.push((22, wrong));
    }

    /// Checks that a restored cluster lacks each session whose end was acknowledged while no fault happened.
    fn check_nothing_is_revived(&self, has_session: impl Fn(u64) -> bool) {
        let mut ledger = self.ledger();
        let faults = [Cause::Master, Cause::Silence, Cause::Store];
        let is_revived = |revocation: &&Revocation| {
            let has_ended = |access: &&AcceptedAccess| match revocation.revoked {
                Revoked::Session(session) => access.session == session,
                Revoked::Sessions => revocation.user.as_ref() == Some(&access.user) && access.since < revocation.begun,
                _ => false,
            };
            let is_disturbed = self.cluster.causes.touch(&faults, revocation.begun, revocation.acknowledged);
            !is_disturbed && ledger.accesses.iter().filter(has_ended).any(|access| has_session(access.session))
        };

        if let Some(revocation) = ledger.revocations.iter().find(is_revived) {
            let wrong = format!("a restore revives a session: {revocation:?}");
            ledger.contradictions.push((22, wrong));
        }
    }
}

impl Auditor {
    async fn read_job(&mut self) -> Checked {
        let known = Vec::from_iter(self.me.users.ledger().jobs.iter().map(|(id, job)| (id.clone(), job.state)));
        let index = self.me.roll(known.len().max(1) as u64) as usize;
        let Some((job, state)) = known.get(index).cloned() else {
            return Ok(());
        };
        let status = self.me.granted(&Me, api::GetJobRequest { job: job.clone() }).await?;
        let events = self.me.granted(&Me, api::HistoryRequest { job: job.clone(), from_ms: 0 }).await?;
        let has = |kind| events.iter().any(|event| event.kind() == kind);
        let lacks_end = state == JobState::Completed && !has(Kind::Completed);
        let is_whole = has(Kind::Submitted) && !lacks_end;
        self.me.expect(is_whole, &format!("job {job} lacks events"), &events)?;
        let task = self.me.choose(&["", "map 0", "reduce 0", "survey"]);
        let request = api::LogsRequest { job: job.clone(), task: task.into(), follow: false };
        let lines = self.me.granted(&Me, request).await?.concat();
        let has_only_task = lines.iter().all(|line| line.task.contains(task));
        self.me.expect(has_only_task, "the log of one task has other lines", &lines)?;
        let needed = self.me.ask(|master, _| async move { master.app_files().await }).await?;

        // The job's number alone also works as its id.
        let number = job.rsplit('-').next().unwrap_or_default();
        let later = self.me.granted(&Me, api::GetJobRequest { job: number.into() }).await?;
        let was_open_throughout = later == status && status.state() < JobState::Completed;
        if was_open_throughout && self.me.is_undisturbed() {
            let runs = status.steps.is_empty() && status.maps.is_some_and(|maps| maps.running > 0);
            // The history omits the attempt of a lost worker until the attempt's end is committed to the log.
            let may_lack = !runs || self.me.users.cluster.causes.touch_now(&NODE_FAULTS);
            self.me.expect(may_lack || has(Kind::Given), "a history lacks the attempts that run", &events)?;
            let mut files = status.spec.iter().flat_map(|spec| &spec.app).flat_map(|app| &app.files);
            self.me.expect(files.all(|file| needed.contains(&file.digest)), "a job's files are not kept", job)?;
        }
        Ok(())
    }

    async fn read_cluster(&mut self) -> Checked {
        let status = self.me.granted(&Me, api::StatusRequest {}).await?;
        let before = std::mem::replace(&mut self.level, status.feature_level);
        self.me.expect((before..=LEVEL).contains(&self.level), "the feature level has fallen", &status)
    }

    /// Reads the audit log from its beginning, or from a known event on.
    async fn read_audit(&mut self) -> Checked {
        let starts_halfway = self.me.roll(2) == 1;
        let start = if starts_halfway { self.audit.len() / 2 } else { 0 };
        let known = self.audit.split_off(start);
        let from = self.audit.last().map_or(0, |last| last.id + 1);
        let events = self.me.granted(&Me, api::AuditRequest { from, ..Default::default() }).await?;
        self.audit.extend_from_slice(&events);
        let has_grown = self.audit.is_sorted_by(|a, b| a.id < b.id) && events.starts_with(&known);
        self.me.expect(has_grown, "the audit log has lost or changed events", (known, events))
    }

    async fn back_up(&mut self, name: &str) -> Checked {
        let (name, keep) = if self.me.roll(3) == 0 { (name, 0) } else { ("", 2) };
        let request = api::BackupRequest { name: name.into(), keep };
        let before = self.me.granted(&Me, api::BackupsRequest {}).await?.backups;
        let taken = match self.me.attempt(&Me, request.clone()).await? {
            // An earlier try created a backup of this name, but the store's answer was lost.
            Err((Code::Conflict, _)) if self.me.users.cluster.causes.touch_now(&[Cause::Store]) => return Ok(()),
            taken => taken.map_err(|refusal| self.me.unexpected("a backup", &request, refusal))?,
        };

        self.me.users.ledger().has_backup = true;
        let is_described = taken.applied > 0 && taken.bytes > 0 && taken.time_ms > 0 && taken.feature_level > 0;
        let is_named =
            taken.name.ends_with(name) && taken.cluster == format!("{CLUSTER:016x}") && !taken.version.is_empty();
        self.me.expect(is_described && is_named, "a backup is described wrongly", &taken)?;
        let listed = self.me.granted(&Me, api::BackupsRequest {}).await?.backups;
        let counts = |backups: &[api::BackupInfo]| {
            let named = backups.iter().filter(|backup| backup.name.contains("guest")).count();
            (named, backups.len() - named)
        };

        // A knob may cap the list at 8 backups, so only shorter lists are known to be complete.
        let is_complete = listed.len() < 8;
        if is_complete && self.me.is_undisturbed() && !self.me.users.cluster.causes.touch_now(&[Cause::Store]) {
            let (named, timed) = counts(&before);
            let expected = if keep == 0 { (named + 1, timed) } else { (named, 2.min(timed + 1)) };
            expect_same!(self.me, counts(&listed), expected);
            self.me.expect(listed.contains(&taken), "a backup is not listed", (taken, listed))?;
        }
        if keep == 0 { self.me.refused(&Me, Code::Conflict, request).await } else { Ok(()) }
    }
}
