//! The administrator: creates the users and their role. While faults happen, it revokes access of one or all users and
//! restores it. It repeats each request until it is known to be carried out.

use std::time::Duration;

use gristmill_cluster::control::rights::{Rights, built_in};
use gristmill_cluster::node::master::Code;
use gristmill_proto::v1 as api;
use openraft_rt::AsyncRuntime as _;

use super::access::Revoked;
use super::expect::{As, Checked, expect_same};
use super::guests::{change_of, new_user};
use super::{User, Users, password_of, user_name};
use crate::causes::Cause;
use crate::cluster::FIRST_PASSWORD;
use crate::marks::sometimes;
use crate::random::{Stream, stream};
use crate::runtime::{SimRuntime, now, record};
use crate::store::UNREACHABLE;

/// The first user, which masters create in a new cluster.
pub(super) const NAME: &str = "admin";
/// Initial wait, after which the masters have usually created the `admin` user.
const INITIAL_WAIT: Duration = Duration::from_millis(700);
/// Name of the role that all users have.
pub(super) const ROLE: &str = "miller";
/// Default rights of `ROLE`, which include reading and writing any data.
const RIGHTS: [&str; 5] = ["jobs.submit", "jobs.read", "jobs.cancel", "data.read.any", "data.write.any"];
/// Narrower rights of `ROLE`, for runs whose inputs are in a shared folder or an attached bucket.
const CONFINED: [&str; 5] = ["jobs.submit", "jobs.read", "jobs.cancel", "data.read", "data.write"];
/// Rights of the role while it is restricted. Users must still see their jobs, or they would consider them lost.
const RESTRICTED: [&str; 1] = ["jobs.read"];
/// The role of demoted users. It can still see jobs.
const DEMOTED: &str = "reader";
/// Longest pause before the next revocation, in milliseconds.
const MAX_PAUSE_MS: u64 = 3_000;
/// Longest time until revoked access is restored, in milliseconds.
const MAX_REVOKED_MS: u64 = 3_000;
/// Longest pause before a failed request is repeated, in milliseconds.
const MAX_RETRY_PAUSE_MS: u64 = 300;
/// Upper bound on how late a request with an unknown outcome can take effect. It exceeds the longest pause of a node.
const MAX_LATE_EFFECT: Duration = Duration::from_secs(8);
/// Interval at which access is restored at the end of a run.
const INTERVAL: Duration = Duration::from_secs(3);

struct Administrator {
    me: User,
    names: Vec<String>,
    /// Whether an earlier request that restores access may still take effect.
    may_restore_late: bool,
}

/// Creates `count` users, then revokes and restores their access until the time `until`. After that, only restores it.
pub(super) async fn work(users: Users, count: u8, until: Duration) {
    let me = User::new(&users, NAME.into(), stream(users.seed, Stream::Administrator, 0));
    let mut administrator = Administrator { me, names: (0..count).map(user_name).collect(), may_restore_late: false };
    administrator.set_up().await;
    users.ledger().has_accounts = true;
    if users.workload.is_calm {
        return;
    }

    loop {
        administrator.me.pause_up_to_ms(MAX_PAUSE_MS).await;
        if administrator.may_restore_late {
            administrator.may_restore_late = false;
            // An earlier request to restore access may still be in flight. Wait for it, or it could undo the next
            // revocation.
            SimRuntime::sleep(MAX_LATE_EFFECT.min(until.saturating_sub(now()))).await;
        }

        if now() >= until {
            break;
        }
        administrator.revoke_something(until).await;
    }

    while users.ledger().busy > 0 {
        administrator.restore().await;
        SimRuntime::sleep(INTERVAL).await;
    }
}

impl Administrator {
    async fn set_up(&mut self) {
        SimRuntime::sleep(INITIAL_WAIT).await;
        self.replace_first_password().await;
        self.restore().await;
        if self.me.users.has_programs() && self.me.roll(2) == 0 {
            // Add a user whose prefix in the store cannot be listed. Its name sorts before the other users, which tests
            // that a sweep of expired files continues after an error.
            self.add(UNREACHABLE).await;
        }
    }

    fn rights(&self) -> &'static [&'static str] {
        if self.me.users.workload.root.is_empty() { &RIGHTS } else { &CONFINED }
    }

    /// Replaces the initial password of `admin`, which masters require before they allow other requests.
    async fn replace_first_password(&mut self) {
        let new = password_of(NAME);
        self.me.password = FIRST_PASSWORD.into();
        self.me.other_password = Some(new.clone());

        // The login's `must_change` shows whether an earlier attempt has already changed the password.
        while self.me.credentials().await.must_change {
            let old_password = FIRST_PASSWORD.into();
            let new_password = new.clone();
            let request = api::ChangePasswordRequest { old_password, new_password };
            match self.me.call(request).await {
                Ok(_) => self.me.password.clone_from(&new),
                Err(_) => self.me.pause_up_to_ms(MAX_RETRY_PAUSE_MS).await,
            }
            self.me.credentials = None;
        }

        self.me.other_password = None;
        self.me.expect_audit("Access/ChangePassword", NAME);
    }

    /// Restores the role and all users.
    async fn restore(&mut self) {
        let mut is_outcome_known = self.put_role(self.rights()).await;
        for name in self.names.clone() {
            is_outcome_known &= self.add(&name).await;
            is_outcome_known &= self.set_role_and_enable(&name).await;
        }
        self.may_restore_late |= !is_outcome_known;
        self.me.users.ledger().locked_out.clear();
    }

    async fn revoke_something(&mut self, until: Duration) {
        let number = self.me.roll(self.names.len() as u64) as usize;
        let Some(name) = self.names.get(number).cloned() else { return };
        self.me.users.cluster.causes.add(Cause::Access);
        let is_outcome_known = match self.me.roll(7) {
            0 => self.demote(&name, until).await,
            1 => self.disable(&name, until).await,
            2 => self.remove(&name, until).await,
            3 => self.restrict_role(until).await,
            4 => self.end_session(&name).await,
            5 => self.withdraw_keys().await,
            _ => {
                let _ = self.rotate_keys().await;
                return;
            }
        };
        self.may_restore_late |= !is_outcome_known;
    }

    async fn demote(&mut self, name: &str, until: Duration) -> bool {
        let begun = now();
        self.set_role(name, DEMOTED).await;
        sometimes("a user is demoted");
        record(format!("{name} is demoted"));
        self.me.expect_audit("Users/Change", &format!("{name} role={DEMOTED:?}"));
        self.record_revocation(Some(name), Revoked::Sessions, begun);
        self.record_revocation(Some(name), Revoked::RightsBut(built_in(DEMOTED).unwrap_or_default()), begun);
        self.wait(until).await;
        let begun = now();
        self.me.users.ledger().record_restored(name);
        let is_outcome_known = self.set_role(name, ROLE).await;
        record(format!("{name} is promoted"));

        // Every change of role ends the user's sessions.
        self.record_revocation(Some(name), Revoked::Sessions, begun);
        is_outcome_known
    }

    async fn disable(&mut self, name: &str, until: Duration) -> bool {
        let begun = self.lock_out(name);
        self.set_disabled(name, true).await;
        record(format!("{name} is disabled"));
        self.me.expect_audit("Users/Change", &format!("{name} disabled=true"));
        self.stay_revoked(name, begun, until).await;
        let is_outcome_known = self.set_disabled(name, false).await;
        self.me.users.ledger().locked_out.remove(name);
        record(format!("{name} is enabled"));
        is_outcome_known
    }

    async fn remove(&mut self, name: &str, until: Duration) -> bool {
        let begun = self.lock_out(name);
        self.me.users.cluster.causes.add(Cause::Removal);
        self.me.until_done(Some(Code::NotFound), api::RemoveUserRequest { name: name.into() }).await;
        record(format!("{name} is removed"));
        self.me.expect_audit("Users/Remove", name);
        let _ = self.try_namesake(name).await;
        self.stay_revoked(name, begun, until).await;
        let is_outcome_known = self.add(name).await;
        self.me.users.ledger().locked_out.remove(name);
        sometimes("a removed user is added again");
        record(format!("{name} is added again"));
        is_outcome_known
    }

    /// Checks that a new user cannot get the name of a removed one who has submitted a job.
    async fn try_namesake(&mut self, name: &str) -> Checked {
        let has_job = self.me.users.ledger().jobs.values().any(|job| job.user == name);
        if !has_job {
            return Ok(());
        }

        let namesake = api::AddUserRequest { prefix: "namesake/".into(), ..new_user(name, ROLE) };
        let answer = self.me.attempt(&As::Me, namesake).await?;
        self.me.expect(answer.is_err(), "a new user gets the jobs of a removed one", name)
    }

    /// Marks a simulated user as locked out, so that it tries to log in less often. Returns the current time.
    fn lock_out(&self, name: &str) -> Duration {
        self.me.users.ledger().locked_out.insert(name.into());
        now()
    }

    /// Records that a user was removed or disabled, waits for a random time, and then records that the user is about to
    /// be restored.
    async fn stay_revoked(&mut self, name: &str, begun: Duration, until: Duration) {
        self.record_revocation(Some(name), Revoked::Sessions, begun);
        self.record_revocation(Some(name), Revoked::User, begun);
        self.wait(until).await;
        self.me.users.ledger().record_restored(name);
    }

    /// Restricts the role's rights for a while. Its users stay logged in.
    async fn restrict_role(&mut self, until: Duration) -> bool {
        let begun = now();
        self.put_role(&RESTRICTED).await;
        record(format!("role {ROLE} loses rights"));
        self.me.expect_audit("Users/PutRole", ROLE);
        let remaining = Rights::of(RESTRICTED).unwrap_or_default();
        for name in &self.names {
            self.record_revocation(Some(name), Revoked::RightsBut(remaining), begun);
        }

        self.wait(until).await;
        for name in &self.names {
            self.me.users.ledger().record_restored(name);
        }

        let is_outcome_known = self.put_role(self.rights()).await;
        record(format!("role {ROLE} has all its rights again"));
        is_outcome_known
    }

    /// Ends a user's newest session.
    async fn end_session(&mut self, name: &str) -> bool {
        let listed = self.me.call(api::SessionsRequest { user: name.into() }).await;
        let newest = listed.ok().and_then(|mut listed| listed.sessions.pop());
        let Some(id) = newest.map(|session| session.id) else { return true };
        let Ok(number) = u64::from_str_radix(&id, 16) else { return true };
        let begun = now();
        self.me.until_done(Some(Code::NotFound), api::EndSessionRequest { session: id }).await;
        record(format!("a session of {name} is ended"));
        self.record_revocation(Some(name), Revoked::Session(number), begun);
        true
    }

    /// Revokes all keys, so that all existing tokens are rejected.
    async fn withdraw_keys(&mut self) -> bool {
        let begun = now();
        self.me.users.cluster.causes.add(Cause::Keys);
        self.me.until_done(None, api::RotateKeysRequest { at_once: true }).await;
        sometimes("all signing keys are revoked");
        record("all signing keys are revoked");
        self.record_revocation(None, Revoked::Keys, begun);
        true
    }

    /// Adds a new signing key. The request is allowed to fail, because the cluster may have too many keys already.
    async fn rotate_keys(&mut self) -> Checked {
        let new = self.me.call(api::RotateKeysRequest { at_once: false }).await?.kid;
        record("a new key signs tokens");
        self.me.expect_audit("Users/RotateKeys", &new);
        let keys = self.me.granted(&As::Me, api::KeysRequest {}).await?.keys;
        let signing_keys = keys.iter().filter(|key| key.expires_ms == 0 && key.created_ms > 0);
        let signing: Vec<_> = signing_keys.map(|key| &key.kid).collect();
        expect_same!(self.me, signing.len(), 1);
        let public = self.me.granted(&As::Me, api::JwksRequest {}).await?.keys;
        if self.me.is_undisturbed() && !self.me.users.cluster.causes.touch_now(&[Cause::Clock]) {
            expect_same!(self.me, (signing, keys.len() > 1, public.len()), (vec![&new], true, keys.len()));
        }
        Ok(())
    }

    async fn put_role(&mut self, rights: &[&str]) -> bool {
        let rights = rights.iter().copied().map(String::from).collect();
        let role = api::Role { name: ROLE.into(), rights, built_in: false };
        self.me.until_done(None, role).await
    }

    async fn add(&mut self, name: &str) -> bool {
        let jobs = self.me.users.ledger().quota as u32;
        let cores = self.me.users.cluster.cores;
        let submissions_a_minute = self.me.users.ledger().rate as u32;
        let quota = api::Quota { jobs, cores, submissions_a_minute, stored_bytes: 0 };

        let request = api::AddUserRequest {
            name: name.to_string(),
            role: ROLE.into(),
            password: password_of(name),
            keep_password: true,
            // A removed user returns to the same files and jobs.
            inherit: true,
            quota: if quota == api::Quota::default() { None } else { Some(quota) },
            ..Default::default()
        };
        self.me.until_done(Some(Code::Conflict), request).await
    }

    async fn set_role(&mut self, name: &str, role: &str) -> bool {
        self.change(api::ChangeUserRequest { role: Some(role.into()), ..change_of(name) }).await
    }

    async fn set_disabled(&mut self, name: &str, disabled: bool) -> bool {
        self.change(api::ChangeUserRequest { disabled: Some(disabled), ..change_of(name) }).await
    }

    async fn set_role_and_enable(&mut self, name: &str) -> bool {
        self.change(api::ChangeUserRequest { role: Some(ROLE.into()), disabled: Some(false), ..change_of(name) }).await
    }

    /// Changes a user. The user may be missing, because an earlier request to remove it may take effect late.
    async fn change(&mut self, request: api::ChangeUserRequest) -> bool {
        self.me.until_done(Some(Code::NotFound), request).await
    }

    fn record_revocation(&self, user: Option<&str>, revoked: Revoked, begun: Duration) {
        self.me.users.ledger().record_revocation(user, revoked, begun);
    }

    /// Waits for a random time, but not beyond the time `until`.
    async fn wait(&mut self, until: Duration) {
        let away = Duration::from_millis(100 + self.me.roll(MAX_REVOKED_MS));
        SimRuntime::sleep(away.min(until.saturating_sub(now()))).await;
    }
}
