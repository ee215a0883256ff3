//! Stories in which credentials are revoked while they are issued or used.

use gristmill_cluster::node::master::Code;
use gristmill_proto::v1 as api;

use super::sleep_ms;
use crate::causes::Cause;
use crate::sweep::Scenario;
use crate::workload::expect::As::{Me, Token};
use crate::workload::guests::change_of;
use crate::workload::{Stage, User};

const HOUR_MS: i64 = 60 * 60 * 1000;
const DAY_MS: i64 = 24 * HOUR_MS;

const NEW_PASSWORD: &str = "a password of its own";
const RESET_PASSWORD: &str = "a password of the administrator";

pub(super) fn all() -> Vec<Scenario> {
    vec![login(), refresh(), machine_token(), password_reset(), expiry()]
}

/// A thief logs in with a password that its owner changes. The thief's session must not outlive the change.
fn login() -> Scenario {
    let story = |stage: Stage| async move {
        let mut owner = stage.user(0).await;
        let mut thief = stage.visitor(0);
        thief.hint = stage.cluster.leader();
        owner.other_password = Some(NEW_PASSWORD.into());
        let change =
            api::ChangePasswordRequest { old_password: owner.password.clone(), new_password: NEW_PASSWORD.into() };

        stage.begin();
        stage.cluster.causes.add(Cause::Access);
        let changing = stage.race(async move { owner.until_done(Some(Code::Unauthenticated), change).await });
        thief.log_in().await;
        changing.await;
        stage.end();

        if let Some(credentials) = thief.credentials.take() {
            thief.try_revoked(credentials).await;
        }
    };
    Scenario::new("login", story)
}

/// A user refreshes a session, and the administrator demotes the user. Neither the old nor the new tokens may survive.
fn refresh() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.user(0).await;
        let mut administrator = stage.administrator().await;
        let demotion = api::ChangeUserRequest { role: Some("reader".into()), ..change_of(&user.name) };

        stage.begin();
        stage.cluster.causes.add(Cause::Access);
        let demoting = stage.race(async move { administrator.until_done(None, demotion).await });
        user.refresh().await;
        demoting.await;

        if let Some(credentials) = user.credentials.take() {
            user.try_revoked(credentials).await;
        }
    };
    Scenario::new("refresh", story).reaches("a session is refreshed")
}

/// A thief creates a machine token with a stolen session, and the owner logs out everywhere.
fn machine_token() -> Scenario {
    let story = |stage: Stage| async move {
        let mut administrator = stage.administrator().await;
        let promotion = api::ChangeUserRequest { role: Some("user".into()), ..change_of("user0") };
        administrator.until_done(None, promotion).await;
        let mut owner = stage.user(0).await;
        let mut thief = stage.user(0).await;
        let mut stolen = thief.credentials().await;

        stage.begin();
        stage.cluster.causes.add(Cause::Access);
        let logging_out = stage.race(async move { owner.until_done(None, api::LogoutRequest { all: true }).await });
        let created = administrator.attempt(&Token(stolen.token.clone()), api::CreateTokenRequest::default()).await;
        logging_out.await;
        stage.end();

        if let Ok(Ok(created)) = created {
            stolen.token = created.token;
            thief.try_revoked(stolen).await;
        }
    };
    Scenario::new("machine-token", story)
}

/// A thief changes a stolen password, and the administrator resets it. The reset must win.
fn password_reset() -> Scenario {
    let story = |stage: Stage| async move {
        let mut administrator = stage.administrator().await;
        let mut resetter = stage.administrator().await;
        let mut thief = stage.user(0).await;
        let stolen = Token(thief.credentials().await.token);
        let change =
            api::ChangePasswordRequest { old_password: thief.password.clone(), new_password: NEW_PASSWORD.into() };
        let reset = api::ResetPasswordRequest { name: thief.name.clone(), password: RESET_PASSWORD.into() };

        stage.begin();
        let resetting = stage.race(async move { resetter.until_done(None, reset).await });
        let _ = administrator.attempt(&stolen, change).await;
        resetting.await;
        stage.end();

        let login = api::LoginRequest { user: thief.name, password: RESET_PASSWORD.into(), label: String::new() };
        let refusal = administrator.insist(&Me, login).await.err();
        stage.expect(16, "the refusal of a login with the password of the last reset", refusal, None);
    };
    Scenario::new("password-reset", story)
}

/// Weeks pass. An access token, a refresh token that was used before, a machine token and a session each end in time.
fn expiry() -> Scenario {
    let story = |stage: Stage| async move {
        let mut user = stage.administrator().await;
        let login =
            api::LoginRequest { user: user.name.clone(), password: user.password.clone(), label: String::new() };
        let refresh = |tokens: &api::TokenResponse| api::RefreshRequest { refresh_token: tokens.refresh_token.clone() };
        let Ok(kept) = user.insist(&Me, login.clone()).await else { return };
        let Ok(stolen) = user.insist(&Me, login).await else { return };
        let Ok(renewed) = user.insist(&Me, refresh(&stolen)).await else { return };
        let for_two_days = api::CreateTokenRequest { ttl_s: 2 * DAY_MS as u64 / 1000, ..Default::default() };
        let Ok(machine) = user.insist(&Me, for_two_days).await else { return };

        stage.let_pass(DAY_MS).await;
        stage.expect(16, "an access token works after a day", user.accepts(&kept.access_token).await, false);
        stage.expect(16, "a machine token works before its end", user.accepts(&machine.token).await, true);
        for tokens in [&stolen, &renewed] {
            let is_refreshed = user.insist(&Me, refresh(tokens)).await.is_ok();
            stage.expect(16, "a session is refreshed after an old refresh token has returned", is_refreshed, false);
        }

        stage.let_pass(DAY_MS + HOUR_MS).await;
        stage.expect(16, "a machine token works after its end", user.accepts(&machine.token).await, false);
        let refreshed = user.insist(&Me, refresh(&kept)).await;
        stage.expect(16, "the refusal to refresh a session after two days", refreshed.as_ref().err(), None);

        stage.let_pass(12 * DAY_MS).await;
        let is_refreshed = user.insist(&Me, refresh(&refreshed.unwrap_or_default())).await.is_ok();
        stage.expect(16, "a session is refreshed after two weeks", is_refreshed, false);
    };
    Scenario::new("expiry", story)
}

impl Stage {
    /// Moves all wall clocks forward.
    async fn let_pass(&self, ms: i64) {
        self.cluster.causes.add(Cause::Clock);
        for machine in &self.cluster.machines {
            machine.step_wall(ms);
        }
        sleep_ms(1_000).await;
    }
}

impl User {
    /// Whether the leader accepts a token.
    async fn accepts(&mut self, token: &str) -> bool {
        self.insist(&Token(token.into()), api::WhoAmIRequest {}).await.is_ok()
    }
}
