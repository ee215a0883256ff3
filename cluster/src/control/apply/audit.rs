//! The audit log: what users changed, and which requests were refused.
//!
//! Every command that a user issues creates an event, whether it succeeds or not. [`wire::NoteAudit`] adds events for
//! actions that bypass the replicated log, such as file changes, and for requests that were refused before they reached
//! the log. Events contain names, never secrets.

use gristmill_proto::internal::v1 as wire;
use gristmill_proto::internal::v1::command::Action;
use gristmill_proto::internal::v1::reply::Outcome;
use gristmill_proto::v1 as api;

use super::{ACCEPTED, ApplyContext};
use crate::control::accounts::{Access, EVENTS_OF_A_COMMAND};
use crate::control::ids::job_name;
use crate::control::limits;
use crate::control::refusal::Decision;
use crate::control::rights::SYSTEM;
use crate::control::task::truncate;

/// The action name and the target that the audit log records for a command; `None` if the command is not audited.
pub(super) fn audited(cluster: u64, action: &Action) -> Option<(&'static str, String)> {
    let job = |job: u64| job_name(cluster, job);
    Some(match action {
        Action::SubmitJob(submit) => {
            let output = submit.spec.as_ref().map(|spec| spec.output.clone());
            ("Jobs/Submit", output.unwrap_or_default())
        }
        Action::RetryJob(retry) => ("Jobs/Retry", job(retry.job)),
        Action::CancelJob(cancel) => ("Jobs/Cancel", job(cancel.job)),
        Action::DrainWorker(drain) => ("Cluster/Drain", drain.incarnation.to_string()),
        // `LearnPool` is not audited, since the leader itself proposes it.
        Action::SetPool(set) => ("Pools/Set", changed_pool(set)),
        Action::AddUser(add) => {
            let name = add.user.as_ref().map(|user| user.name.clone()).unwrap_or_default();
            (if add.registers { "Access/Register" } else { "Users/Add" }, name)
        }
        Action::ChangeUser(change) if change.same_password => return None,
        Action::ChangeUser(change) => match (&change.verifier, change.must_change) {
            (Some(_), Some(true)) => ("Users/ResetPassword", change.name.clone()),
            (Some(_), _) => ("Access/ChangePassword", change.name.clone()),
            _ => ("Users/Change", changed_user(change)),
        },
        Action::RemoveUser(remove) => ("Users/Remove", remove.name.clone()),
        Action::OpenSession(open) => {
            let session = open.session.as_ref();
            let user = session.map(|session| session.user.clone()).unwrap_or_default();
            let token = session.is_some_and(|session| session.token);
            (if token { "Users/CreateToken" } else { "Access/Login" }, user)
        }
        Action::EndSessions(end) if end.session == 0 => ("Access/Logout", end.user.clone()),
        Action::EndSessions(end) => ("Users/EndSession", format!("{} {:x}", end.user, end.session)),
        Action::PutRole(role) => ("Users/PutRole", format!("{}: {}", role.name, role.rights.join(" "))),
        Action::RemoveRole(role) => ("Users/RemoveRole", role.name.clone()),
        Action::RotateKeys(rotate) => {
            let kid = rotate.key.as_ref().map(|key| key.kid.clone());
            ("Users/RotateKeys", kid.unwrap_or_default())
        }
        Action::SetPolicy(policy) => ("Users/SetPolicy", format!("registration={}", policy.registration)),
        _ => return None,
    })
}

fn changed_pool(pool: &wire::SetPool) -> String {
    let setting = |name: &str, value: Option<u64>| value.map(|value| format!(" {name}={value}"));
    let min = pool.min.map(u64::from);
    let max = pool.max.map(u64::from);
    let settings = [setting("min", min), setting("max", max), setting("idle_ms", pool.idle_ms)];
    with_settings(&pool.name, settings)
}

fn changed_user(change: &wire::ChangeUser) -> String {
    let role = change.role.as_ref().map(|role| format!(" role={role:?}"));
    let disabled = change.disabled.map(|disabled| format!(" disabled={disabled}"));
    let prefix = change.prefix.as_ref().map(|prefix| format!(" prefix={prefix:?}"));
    let account = change.service_account.as_ref().map(|account| format!(" service_account={account:?}"));
    let quota = change.quota.map(|quota| {
        let api::Quota { jobs, cores, stored_bytes, submissions_a_minute } = quota;
        format!(" jobs={jobs} cores={cores} stored_bytes={stored_bytes} submissions_a_minute={submissions_a_minute}")
    });
    with_settings(&change.name, [role, disabled, prefix, account, quota])
}

/// `name`, followed by the settings that are present.
fn with_settings(name: &str, settings: impl IntoIterator<Item = Option<String>>) -> String {
    let mut text = name.to_string();
    for setting in settings.into_iter().flatten() {
        text.push_str(&setting);
    }
    text
}

impl Access {
    /// Records a user's command and its outcome.
    pub(super) fn audit_command(&mut self, cx: &ApplyContext, action: &str, target: String, outcome: &Outcome) {
        let refused = match outcome {
            Outcome::Refused(refusal) => refusal.message.clone(),
            _ => String::new(),
        };

        // The system principal proposes logins, because the user has no session yet. Leave `user` empty in that case:
        // `target` names who logged in.
        let user = if *cx.principal == *SYSTEM { String::new() } else { cx.principal.to_string() };
        self.note(bounded(api::AuditEvent {
            id: cx.index.saturating_mul(EVENTS_OF_A_COMMAND),
            time_ms: cx.now_ms,
            user,
            session: if cx.session == 0 { String::new() } else { format!("{:x}", cx.session) },
            from: cx.from.to_string(),
            action: action.to_string(),
            target,
            refused,
            times: 1,
        }));
    }

    pub(super) fn note_audit(&mut self, cx: &ApplyContext, note: wire::NoteAudit) -> Decision<Outcome> {
        let first_id = cx.index.saturating_mul(EVENTS_OF_A_COMMAND);
        let events = note.events.into_iter().take(limits::AUDIT_EVENTS);
        for (offset, event) in (0..).zip(events) {
            let id = first_id.saturating_add(offset);
            self.note(bounded(api::AuditEvent { id, times: event.times.max(1), ..event }));
        }
        Ok(ACCEPTED)
    }

    pub(super) fn archive_audit(&mut self, upto: u64) -> Decision<Outcome> {
        while let Some(&(oldest, _)) = self.audit.get_min() {
            if oldest > upto {
                break;
            }
            self.audit.remove(&oldest);
        }
        Ok(ACCEPTED)
    }
}

/// Truncates the string fields of an event to their maximum lengths.
pub(crate) fn bounded(event: api::AuditEvent) -> api::AuditEvent {
    let short = |text| truncate(text, limits::LONG_NAME_BYTES);
    api::AuditEvent {
        user: short(event.user),
        session: short(event.session),
        from: short(event.from),
        action: short(event.action),
        target: truncate(event.target, limits::AUDIT_BYTES),
        refused: truncate(event.refused, limits::AUDIT_BYTES),
        ..event
    }
}
