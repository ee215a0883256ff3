//! The auditor's guests: short-lived users with which it tests the rules for passwords, sessions, tokens, roles and
//! service accounts.

use std::time::Duration;

use futures_util::FutureExt as _;
use gristmill_cluster::control::rights::Caller;
use gristmill_cluster::node::master::Code::{Conflict, Denied, Invalid, Limit, NotFound, State, Unauthenticated};
use gristmill_proto::v1 as api;

use super::expect::As::{self, Me, ServiceAccount, Token};
use super::expect::{Checked, expect_same};
use super::requests::{Master, guard};
use super::session::Failed;
use super::{User, administrator, password_of};
use crate::causes::Cause;
use crate::marks::uses::CALLS;
use crate::runtime::now;

const DAY_S: u64 = 24 * 60 * 60;
/// The calls that need no login. `PERSONAL` lists those that need a login but no rights.
const PUBLIC: [&str; 5] = ["Access/Jwks", "Access/Login", "Access/Refresh", "Access/Register", "Access/Validate"];
const PERSONAL: [&str; 5] =
    ["Access/ChangePassword", "Access/Logout", "Access/WhoAmI", "Users/EndSession", "Users/Sessions"];
/// Masters must throttle logins within this many consecutive wrong passwords.
const GUESSES: usize = 6;
/// Shortest wait that a master imposes between two guesses, with any setting of its knobs.
const MIN_WAIT: Duration = Duration::from_millis(500);

fn login(user: &str, password: &str) -> api::LoginRequest {
    api::LoginRequest { user: user.into(), password: password.into(), label: "laptop".into() }
}

pub(super) fn new_user(name: &str, role: &str) -> api::AddUserRequest {
    let password = password_of(name);
    api::AddUserRequest { name: name.into(), role: role.into(), password, keep_password: true, ..Default::default() }
}

pub(super) fn change_of(name: &str) -> api::ChangeUserRequest {
    api::ChangeUserRequest { name: name.into(), ..Default::default() }
}

/// Builds a role that claims to be built in. Masters must ignore that claim.
pub(super) fn role(name: &str, rights: &[&str]) -> api::Role {
    api::Role { name: name.into(), rights: rights.iter().map(ToString::to_string).collect(), built_in: true }
}

impl User {
    pub(super) async fn host_guest(&mut self, name: &str) -> Checked {
        let visit = match self.roll(6) {
            0 => self.register(name).boxed(),
            1 => self.use_passwords(name).boxed(),
            2 => self.use_sessions(name).boxed(),
            3 => self.use_token(name).boxed(),
            4 => self.delegate(name).boxed(),
            _ => self.use_account(name).boxed(),
        };

        visit.await?;
        self.granted(&Me, api::RemoveUserRequest { name: name.into() }).await?;
        expect_same!(self, self.find(name).await?, None);
        Ok(())
    }

    /// Adds a user, and logs in as that user.
    pub(super) async fn log_in_new_user(&mut self, name: &str, role: &str) -> Checked<As> {
        self.granted(&Me, new_user(name, role)).await?;
        self.expect_audit("Users/Add", name);
        self.log_in_as(name, &password_of(name)).await
    }

    async fn log_in_as(&mut self, name: &str, password: &str) -> Checked<As> {
        Ok(Token(self.granted(&Me, login(name, password)).await?.access_token))
    }

    async fn find(&mut self, name: &str) -> Checked<Option<api::User>> {
        Ok(self.granted(&Me, api::ListUsersRequest { name: name.into(), ..Default::default() }).await?.users.pop())
    }

    async fn expect_ended(&mut self, caller: &As) -> Checked {
        self.refused(caller, Unauthenticated, api::WhoAmIRequest {}).await
    }

    /// Checks that a guest can register itself only while registration is enabled, and that it then has no rights.
    async fn register(&mut self, name: &str) -> Checked {
        let request = api::RegisterRequest { user: name.into(), password: password_of(name) };
        for registration in [false, true] {
            self.granted(&Me, api::AccessPolicy { registration }).await?;
            self.expect_audit("Users/SetPolicy", &format!("registration={registration}"));
            let policy = self.granted(&Me, api::PolicyRequest {}).await?;
            let answer = self.attempt(&Me, request.clone()).await?;
            // Retries during an outage of the store count towards the rate limit of registrations.
            if let Err((Limit, why)) = &answer
                && self.users.cluster.causes.touch_now(&[Cause::Store])
            {
                return Err(Failed::Never(Limit, why.clone()));
            }
            if self.is_undisturbed() {
                expect_same!(self, (policy.registration, answer.is_ok()), (registration, registration));
            }
        }

        let token = self.granted(&Me, login(name, &request.password)).await?.access_token;
        let authenticate = move |master: Master, _| {
            let token = token.clone();
            async move { master.authenticate(&token).await }
        };
        let guest = self.ask(authenticate).await?;

        let allowed =
            |caller| Vec::from_iter(CALLS.keys().map(String::as_str).filter(|call| guard(call, &caller).is_ok()));
        expect_same!(self, allowed(Caller::Nobody), PUBLIC);
        expect_same!(self, allowed(Caller::Node { master: true, worker: true }), PUBLIC);
        expect_same!(
            self,
            Vec::from_iter(allowed(Caller::User(guest)).into_iter().filter(|call| !PUBLIC.contains(call))),
            PERSONAL
        );
        Ok(())
    }

    async fn use_passwords(&mut self, name: &str) -> Checked {
        let request = api::AddUserRequest { password: String::new(), ..new_user(name, "user") };
        let first = self.granted(&Me, request).await?.password;
        let guest = self.log_in_as(name, &first).await?;
        let other = self.log_in_as(name, &first).await?;
        let second = password_of(name);
        self.refused(&guest, Denied, api::StatusRequest {}).await?;

        let change =
            |old: &str, new: &str| api::ChangePasswordRequest { old_password: old.into(), new_password: new.into() };
        self.refused(&guest, Invalid, change(&first, &first)).await?;
        self.refused(&guest, Invalid, change(&first, "short")).await?;
        self.granted(&guest, change(&first, &second)).await?;
        self.granted(&guest, api::StatusRequest {}).await?;
        self.expect_ended(&other).await?;
        self.refused(&guest, Unauthenticated, change(&first, &second)).await?;

        self.granted(&Me, api::ResetPasswordRequest { name: name.into(), password: first.clone() }).await?;
        self.expect_audit("Users/ResetPassword", name);
        self.expect_ended(&guest).await?;
        expect_same!(self, self.granted(&Me, login(name, &first)).await?.must_change, true);

        let mut times = vec![now()];

        for _ in 0..GUESSES {
            match self.attempt(&Me, login(name, &second)).await? {
                Err((Limit, _)) => return Ok(()),
                Err((Unauthenticated, _)) => self.expect_audited_refusal("Access/Login", name, name),
                answer => return self.expect(false, "an old password is not rejected", answer),
            }
            times.push(now());
        }

        // Guesses that are this far apart obey the limit, so the master is right to check them all.
        let has_waited = times.windows(3).any(|window| window[2] - window[0] >= MIN_WAIT);
        self.expect(has_waited || !self.is_undisturbed(), "passwords can be guessed without a limit", (name, times))
    }

    async fn use_sessions(&mut self, name: &str) -> Checked {
        let guest = self.log_in_new_user(name, "user").await?;
        let first = self.granted(&Me, login(name, &password_of(name))).await?;
        let refresh = |tokens: &api::TokenResponse| api::RefreshRequest { refresh_token: tokens.refresh_token.clone() };

        // A refresh token can be used twice in a row, because the answer to its first use may have been lost.
        self.granted(&Me, refresh(&first)).await?;
        let second = self.granted(&Me, refresh(&first)).await?;
        let third = self.granted(&Me, refresh(&second)).await?;
        self.refused(&Me, Unauthenticated, refresh(&first)).await?;

        let other = Token(third.access_token);
        let who = self.granted(&other, api::WhoAmIRequest {}).await?;
        expect_same!(self, (&*who.user, &*who.role, who.expires_ms), (name, "user", third.expires_ms));

        let sessions = self.granted(&guest, api::SessionsRequest::default()).await?.sessions;
        let current = sessions.iter().find(|session| session.id == who.session);
        let listed =
            current.map(|session| (&*session.label, session.expires_ms, session.expires_ms - session.created_ms));
        expect_same!(
            self,
            (sessions.len(), listed),
            (2, Some(("laptop", third.session_expires_ms, 14 * DAY_S * 1000)))
        );

        let session = self.granted(&Me, api::WhoAmIRequest {}).await?.session;
        self.refused(&guest, NotFound, api::EndSessionRequest { session }).await?;
        self.refused(&guest, Denied, api::SessionsRequest { user: self.name.clone() }).await?;

        if self.roll(2) == 0 {
            self.granted(&guest, api::EndSessionRequest { session: who.session }).await?;
            self.granted(&guest, api::StatusRequest {}).await?;
        } else {
            expect_same!(self, self.granted(&guest, api::LogoutRequest { all: true }).await?.sessions, 2);
        }
        self.expect_ended(&other).await
    }

    async fn use_token(&mut self, name: &str) -> Checked {
        let guest = self.log_in_new_user(name, "user").await?;
        let (ttl_s, lasts_s) = self.choose(&[(0, 30 * DAY_S), (20 * DAY_S, 20 * DAY_S), (u64::MAX, 366 * DAY_S)]);
        let (role, rights) = self.choose(&[("", 9), ("reader", 1)]);
        let request = api::CreateTokenRequest { role: role.into(), label: "nightly".into(), ttl_s };
        let made = self.granted(&guest, request.clone()).await?;
        let machine = Token(made.token.clone());
        let validate = api::ValidateRequest { token: made.token };
        let valid = self.granted(&Me, validate.clone()).await?;
        expect_same!(
            self,
            (valid.active, &*valid.user, valid.rights.len(), valid.expires_ms),
            (true, name, rights, made.expires_ms)
        );

        let sessions = self.granted(&Me, api::SessionsRequest { user: name.into() }).await?.sessions;
        let [login, token] = &sessions[..] else { return self.expect(false, "a token is not listed", sessions) };
        expect_same!(
            self,
            (&token.id, token.token, &*token.label, &*token.role),
            (&made.session, true, "nightly", role)
        );
        if self.is_undisturbed() && !self.users.cluster.causes.touch_now(&[Cause::Clock]) {
            expect_same!(self, (token.expires_ms - token.created_ms).div_ceil(1000), lasts_s);
        }

        let change = api::ChangePasswordRequest { old_password: password_of(name), new_password: password_of("thief") };
        self.refused(&machine, Denied, change).await?;
        self.refused(&machine, Denied, request).await?;
        self.refused(&machine, Denied, api::LogoutRequest { all: true }).await?;
        self.refused(&machine, NotFound, api::EndSessionRequest { session: login.id.clone() }).await?;

        self.granted(&machine, api::EndSessionRequest { session: made.session }).await?;
        self.expect_ended(&machine).await?;
        let valid = self.granted(&Me, validate).await?;
        self.expect(!valid.active || !self.is_undisturbed(), "a token is valid after its end", valid)
    }

    /// Checks that a guest who manages users and roles can grant and revoke only the rights that it has itself.
    async fn delegate(&mut self, name: &str) -> Checked {
        let manager = role(name, &["users.manage", "roles.manage"]);
        self.granted(&Me, manager.clone()).await?;
        let guest = self.log_in_new_user(name, name).await?;
        let admin = || change_of(administrator::NAME);

        for change in [
            api::ChangeUserRequest { role: Some("admin".into()), ..change_of(name) },
            api::ChangeUserRequest { prefix: Some("elsewhere/".into()), ..change_of(name) },
            api::ChangeUserRequest { role: Some(name.into()), ..admin() },
            api::ChangeUserRequest { disabled: Some(true), ..admin() },
            api::ChangeUserRequest { quota: Some(Default::default()), ..admin() },
            api::ChangeUserRequest { service_account: Some("guests/thief".into()), ..admin() },
        ] {
            self.refused(&guest, Denied, change).await?;
        }

        self.refused(&guest, Denied, new_user("thief", "user")).await?;
        self.refused(&guest, Denied, role(name, &["audit.read"])).await?;
        self.refused(&guest, Denied, api::RemoveUserRequest { name: admin().name }).await?;
        self.refused(&guest, Denied, api::ResetPasswordRequest { name: admin().name, password: String::new() }).await?;
        let session = self.granted(&Me, api::WhoAmIRequest {}).await?.session;
        self.refused(&guest, Denied, api::EndSessionRequest { session }).await?;
        self.refused(&Me, State, api::RemoveRoleRequest { name: name.into() }).await?;

        let listed = |answer: api::RolesResponse| answer.roles.into_iter().find(|role| role.name == name);
        expect_same!(
            self,
            listed(self.granted(&Me, api::RolesRequest {}).await?),
            Some(api::Role { built_in: false, ..manager })
        );

        self.granted(&guest, api::ChangeUserRequest { role: Some(String::new()), ..change_of(name) }).await?;
        self.granted(&Me, api::RemoveRoleRequest { name: name.into() }).await?;
        self.expect_audit("Users/RemoveRole", name);
        expect_same!(self, listed(self.granted(&Me, api::RolesRequest {}).await?), None);
        Ok(())
    }

    /// Adds a guest with all optional settings, including a service account, and then changes them all.
    async fn use_account(&mut self, name: &str) -> Checked {
        let settings = |n: u32| {
            let quota = api::Quota { jobs: n, cores: n + 1, stored_bytes: 1 << n, submissions_a_minute: n + 2 };
            (Some(quota), format!("teams/{n}/{name}/"), format!("guests-{n}/{name}.a"))
        };
        let (quota, old_prefix, old_account) = settings(1);
        let request = api::AddUserRequest {
            quota,
            prefix: old_prefix.clone(),
            service_account: old_account.clone(),
            ..new_user(name, "user")
        };
        self.granted(&Me, request).await?;

        let old = ServiceAccount(old_account.clone());
        let who = self.granted(&old, api::WhoAmIRequest {}).await?;
        expect_same!(
            self,
            (&*who.user, who.quota, who.prefix, &*who.session, who.expires_ms),
            (name, quota, old_prefix, "", 0)
        );
        self.refused(&old, Denied, api::CreateTokenRequest::default()).await?;
        let thief = api::AddUserRequest { service_account: old_account, ..new_user("thief", "") };
        self.refused(&Me, Conflict, thief).await?;

        let guest = self.log_in_as(name, &password_of(name)).await?;
        let (quota, prefix, account) = settings(2);
        let new = ServiceAccount(account.clone());
        let change =
            api::ChangeUserRequest { quota, prefix: Some(prefix), service_account: Some(account), ..change_of(name) };
        let changed = self.granted(&Me, change).await?;
        self.expect_audit("Users/Change", &format!("{name}.a\" jobs=2 cores=3"));
        expect_same!(self, self.find(name).await?, Some(changed.clone()));
        expect_same!(
            self,
            ((changed.quota, changed.prefix, changed.service_account), changed.created_ms > 0),
            (settings(2), true)
        );

        self.expect_ended(&old).await?;
        self.expect_ended(&guest).await?;
        self.granted(&new, api::StatusRequest {}).await?;
        self.granted(&Me, api::ChangeUserRequest { disabled: Some(true), ..change_of(name) }).await?;
        self.expect_ended(&new).await?;

        let mut request = api::ListUsersRequest { page_size: 1, ..Default::default() };
        let mut names = Vec::new();

        while names.is_empty() || !request.page_token.is_empty() {
            let page = self.granted(&Me, request.clone()).await?;
            self.expect(page.users.len() <= 1, "a page of users is too long", &page)?;
            names.extend(page.users.into_iter().map(|user| user.name));
            request.page_token = page.next_page_token;
        }

        let is_right = names.is_sorted_by(|a, b| a < b) && names.contains(&changed.name);
        self.expect(is_right, "the users are listed wrongly", names)
    }
}
