//! Users in a cluster of three masters: which calls each master accepts, and how soon it refuses revoked tokens. A
//! master may rely on its copy of the users for a second.

use std::time::{Duration, Instant, SystemTime};

use gristmill_cluster::auth::Secret;
use gristmill_cluster::auth::password::Cost;
use gristmill_cluster::auth::token::{Claims, SigningKey, sign};
use gristmill_cluster::control::rights::{Principal, Right};
use gristmill_cluster::node::env::Note;
use gristmill_cluster::node::master::{Accounts, ApiError, Code, MasterNode};
use gristmill_proto::internal::v1 as wire;
use gristmill_proto::v1 as api;
use gristmill_raft::runtime::AsyncRuntime as _;
use prost::Message as _;

use super::world::{CLUSTER, Cluster, Rt, Setup, World, run, until};

const FIRST: &str = "a password that is given";
const OTHER: &str = "another that replaces it";

fn accounts() -> Accounts {
    let password = Some(Secret::from(FIRST.to_string()));
    Accounts { cost: Cost { memory_kib: 8, passes: 1 }, first: true, password, password_file: None, reset: None }
}

fn code(e: &ApiError) -> Code {
    match e {
        ApiError::Refused { code, .. } => *code,
        ApiError::NotLeader { .. } => panic!("the master does not lead"),
    }
}

fn login(user: &str, password: &str) -> api::LoginRequest {
    api::LoginRequest { user: user.into(), password: password.into(), label: "test".into() }
}

async fn leader(cluster: &Cluster) -> &MasterNode<World> {
    &cluster.masters[cluster.leader().await]
}

/// Maximum age of a master's copy of the users, and the time limit for updating it.
const FRESH: Duration = Duration::from_secs(1);

/// Repeats a call if the master could not answer it in time because its threads were stalled.
async fn sure<T>(ask: impl AsyncFn() -> Result<T, ApiError>) -> Result<T, ApiError> {
    loop {
        let begun = Instant::now();
        match ask().await {
            Err(ApiError::Refused { code: Code::Unavailable, .. }) if begun.elapsed() >= FRESH => {}
            answer => return answer,
        }
    }
}

/// Waits until a master refuses a call with this code. The master must not accept a call made more than a second after
/// `since`.
async fn refuses<T>(since: Instant, with: Code, ask: impl AsyncFn() -> Result<T, ApiError>) {
    loop {
        let begun = Instant::now();
        match ask().await {
            Ok(_) => assert!(begun < since + FRESH, "accepted {:?} after the change", begun - since),
            Err(e) if code(&e) == with => return,
            Err(e) => assert_eq!(code(&e), Code::Unavailable, "{e}"),
        }
        Rt::sleep(Duration::from_millis(10)).await;
    }
}

/// A cluster of three masters, whose first user has logged in and changed the password.
async fn begun() -> (Cluster, Principal) {
    let cluster = Cluster::steady(3, accounts()).await;
    let admin = first(&cluster).await;
    (cluster, admin)
}

/// Logs in as the first user and changes the password.
async fn first(cluster: &Cluster) -> Principal {
    until(async || leader(cluster).await.login("here", login("admin", FIRST)).await.is_ok()).await;
    let tokens = leader(cluster).await.login("here", login("admin", FIRST)).await.unwrap();
    assert!(tokens.must_change);
    let master = leader(cluster).await;
    let fresh = sure(async || master.authenticate(&tokens.access_token).await).await.unwrap();
    assert!(fresh.must_change && fresh.rights.names().count() == 0, "the password must be changed first");
    let change = api::ChangePasswordRequest { old_password: FIRST.into(), new_password: OTHER.into() };
    master.change_password(&fresh, change).await.unwrap();
    let admin = sure(async || master.authenticate(&tokens.access_token).await).await.unwrap();
    assert!(admin.rights.has(Right::UsersManage) && &*admin.name == "admin");
    admin
}

async fn add(cluster: &Cluster, admin: &Principal, name: &str, role: &str) -> String {
    let request = api::AddUserRequest { name: name.into(), role: role.into(), inherit: true, ..Default::default() };
    let made = leader(cluster).await.add_user(admin, request).await.unwrap().password;
    let tokens = leader(cluster).await.login("here", login(name, &made)).await.unwrap();
    let fresh = sure(async || leader(cluster).await.authenticate(&tokens.access_token).await).await.unwrap();
    let change = api::ChangePasswordRequest { old_password: made, new_password: OTHER.into() };
    leader(cluster).await.change_password(&fresh, change).await.unwrap();
    tokens.access_token
}

#[test]
fn tokens_work_at_every_master_until_a_second_after_they_are_revoked() {
    run(async {
        let (cluster, admin) = begun().await;
        for (n, ends) in ["removed", "demoted", "disabled", "logged out", "ended"].into_iter().enumerate() {
            let name = format!("bob{n}");
            let token = add(&cluster, &admin, &name, "user").await;
            for master in &cluster.masters {
                let bob = sure(async || master.authenticate_fresh(&token).await).await.unwrap();
                assert!(*bob.name == name && bob.rights.has(Right::JobsSubmit), "{ends}");
                sure(async || master.check_still_valid(&bob).await).await.unwrap();
            }
            let bob = sure(async || leader(&cluster).await.authenticate(&token).await).await.unwrap();
            let master = leader(&cluster).await;
            let changed = api::ChangeUserRequest { name: name.clone(), ..Default::default() };
            match ends {
                "removed" => master.remove_user(&admin, name).await.unwrap(),
                "demoted" => {
                    let role = Some("reader".to_string());
                    drop(master.change_user(&admin, api::ChangeUserRequest { role, ..changed }).await.unwrap());
                }
                "disabled" => {
                    let disabled = Some(true);
                    drop(master.change_user(&admin, api::ChangeUserRequest { disabled, ..changed }).await.unwrap());
                }
                "logged out" => drop(master.logout(&bob, api::LogoutRequest { all: false }).await.unwrap()),
                _ => master.end_session(&admin, &format!("{:x}", bob.session)).await.unwrap(),
            }
            let revoked = Instant::now();
            println!("{ends}");
            for master in &cluster.masters {
                refuses(revoked, Code::Unauthenticated, async || master.authenticate(&token).await).await;
                assert!(sure(async || master.check_still_valid(&bob).await).await.is_err(), "{ends}");
            }
        }
    });
}

#[test]
fn master_without_a_quorum_authenticates_nobody() {
    run(async {
        // Create the users first: there are no elections before the second master joins.
        let mut cluster = Cluster::with(1, Setup { accounts: accounts(), ..Setup::default() }).await;
        let admin = first(&cluster).await;
        let token = add(&cluster, &admin, "bob", "user").await;
        cluster.join().await;
        cluster.join().await;
        let alone = loop {
            let alone = cluster.leader().await;
            until(async || cluster.masters[alone].authenticate(&token).await.is_ok()).await;
            cluster.cut_off(alone);
            // Another master may have been elected just before.
            if cluster.masters[alone].log().leadership().here {
                break alone;
            }
            cluster.heal();
        };
        let cut = Instant::now();
        refuses(cut, Code::Unavailable, async || cluster.masters[alone].authenticate(&token).await).await;
        // The other masters have a leader, which knows all users.
        until(async || cluster.leader().await != alone).await;
        until(async || leader(&cluster).await.authenticate(&token).await.is_ok()).await;
        until(async || leader(&cluster).await.login("here", login("bob", OTHER)).await.is_ok()).await;
        cluster.heal();
        until(async || cluster.masters[alone].authenticate(&token).await.is_ok()).await;
    });
}

#[test]
fn sessions_can_be_refreshed_and_password_attempts_are_limited() {
    run(async {
        let (cluster, admin) = begun().await;
        let tokens = leader(&cluster).await.login("here", login("admin", OTHER)).await.unwrap();
        let refresh = |token: &str| api::RefreshRequest { refresh_token: token.into() };
        let next = leader(&cluster).await.refresh("here", refresh(&tokens.refresh_token)).await.unwrap();
        assert!(next.refresh_token != tokens.refresh_token && !next.must_change && next.user == "admin");
        sure(async || leader(&cluster).await.authenticate(&next.access_token).await).await.unwrap();
        for none in ["", "gmr_1_x", &next.access_token, &next.refresh_token.replace("gmr_", "gmt_")] {
            let refused = leader(&cluster).await.refresh("here", refresh(none)).await.unwrap_err();
            assert_eq!(code(&refused), Code::Unauthenticated, "{none}");
        }
        // Known and unknown users get the same message, after the same delay.
        let mut messages = Vec::new();
        for name in ["admin", "nobody"] {
            let begun = Instant::now();
            let refused = leader(&cluster).await.login("there", login(name, "a wrong password")).await.unwrap_err();
            assert!(begun.elapsed() >= Duration::from_millis(400));
            messages.push(refused.to_string());
        }
        assert_eq!(messages[0], messages[1]);
        // Each failed attempt doubles the delay before the next one. A stalled thread may outlast the first delays.
        let mut tries = 0;
        let wrong =
            async || leader(&cluster).await.login("there", login("admin", "a wrong password")).await.unwrap_err();
        while code(&wrong().await) != Code::Limit {
            tries += 1;
            assert!(tries < 12, "password attempts are limited");
        }
        let made = leader(&cluster).await.create_token(&admin, api::CreateTokenRequest::default()).await.unwrap();
        for master in &cluster.masters {
            let machine = sure(async || master.authenticate(&made.token).await).await.unwrap();
            assert!(&*machine.name == "admin" && machine.rights.has(Right::KeysRotate));
            let change = api::ChangePasswordRequest { old_password: OTHER.into(), new_password: FIRST.into() };
            if master.log().has_quorum() {
                assert_eq!(code(&master.change_password(&machine, change).await.unwrap_err()), Code::Denied);
            }
        }
    });
}

#[test]
fn revoked_signing_keys_invalidate_their_tokens() {
    run(async {
        let (cluster, admin) = begun().await;
        let token = add(&cluster, &admin, "bob", "user").await;
        let jwks = leader(&cluster).await.jwks();
        assert!(jwks.keys.len() == 1 && jwks.keys[0].alg == "EdDSA" && jwks.keys[0].x.len() == 43);
        let kid = leader(&cluster).await.rotate_keys(&admin, false).await.unwrap().kid;
        let tokens = leader(&cluster).await.login("here", login("bob", OTHER)).await.unwrap();
        for master in &cluster.masters {
            // One token is signed with the new key, which this master may not know yet, the other token with the old
            // key.
            sure(async || master.authenticate(&tokens.access_token).await).await.unwrap();
            sure(async || master.authenticate(&token).await).await.unwrap();
            assert!(master.jwks().keys.len() == 2 && master.jwks().keys.iter().any(|key| key.kid == kid));
        }
        leader(&cluster).await.rotate_keys(&admin, true).await.unwrap();
        let withdrawn = Instant::now();
        for master in &cluster.masters {
            refuses(withdrawn, Code::Unauthenticated, async || master.authenticate(&tokens.access_token).await).await;
        }
        // Sessions stay valid, and can still be exchanged for a new token.
        let refresh = api::RefreshRequest { refresh_token: tokens.refresh_token };
        let next = leader(&cluster).await.refresh("here", refresh).await.unwrap();
        for master in &cluster.masters {
            sure(async || master.authenticate(&next.access_token).await).await.unwrap();
        }
    });
}

#[test]
fn users_cannot_access_jobs_of_other_users_and_followers_record_audit_events() {
    run(async {
        let (cluster, admin) = begun().await;
        let _worker = cluster.work("w1", 1);
        cluster.put("ann/in/1", "corn rye\n").await;
        let ann = add(&cluster, &admin, "ann", "user").await;
        let bob = add(&cluster, &admin, "bob", "user").await;
        let (ann, bob) = {
            let master = leader(&cluster).await;
            let who = async |token: &str| sure(async || master.authenticate(token).await).await.unwrap();
            (who(&ann).await, who(&bob).await)
        };
        let spec = |input: &str, output: &str| {
            let app = Some(api::App { name: "wordcount".into(), ..Default::default() });
            api::JobSpec { app, inputs: vec![input.into()], output: output.into(), ..Default::default() }
        };
        let submit = |who: &Principal, key: &str, spec: api::JobSpec| {
            let (who, request) = (who.clone(), api::SubmitRequest { key: key.into(), spec: Some(spec) });
            let cluster = &cluster;
            async move { leader(cluster).await.submit(&who, request).await }
        };
        for (input, output) in
            [("ann/in/", "bob/out"), ("bob/in/", "ann/out"), ("*/in/1", "bob/out"), ("shared/", "out")]
        {
            let refused = submit(&bob, "k", spec(input, output)).await.unwrap_err();
            assert_eq!(code(&refused), Code::Denied, "{input} {output}");
        }
        for (input, why) in [("bob/in/[", "'bob/in/[' is not a valid pattern"), ("bob//in", "two in a row")] {
            let refused = submit(&bob, "k", spec(input, "bob/out")).await.unwrap_err();
            assert!(code(&refused) == Code::Invalid && refused.to_string().contains(why), "{refused}");
        }
        let chained = api::JobSpec { then: Some(Box::new(spec("", "ann/x"))), ..spec("bob/in/", "bob/out") };
        assert_eq!(code(&submit(&bob, "k", chained).await.unwrap_err()), Code::Denied);
        until(async || leader(&cluster).await.workers().await.is_ok_and(|found| !found.workers.is_empty())).await;
        let job = submit(&ann, "k", spec("ann/in/", "ann/out")).await.unwrap().job;
        let master = leader(&cluster).await;
        assert_eq!(code(&master.job(&bob, &job).await.unwrap_err()), Code::NotFound);
        assert_eq!(code(&master.events(&bob, &job, 0).await.unwrap_err()), Code::NotFound);
        assert_eq!(code(&master.cancel(&bob, &job, String::new()).await.unwrap_err()), Code::NotFound);
        assert_eq!(code(&master.retry(&bob, &job, "r".into()).await.unwrap_err()), Code::NotFound);
        assert!(master.jobs(&bob, &api::ListJobsRequest::default()).await.unwrap().jobs.is_empty());
        assert_eq!(master.jobs(&ann, &api::ListJobsRequest::default()).await.unwrap().jobs.len(), 1);
        assert_eq!(master.job(&admin, &job).await.unwrap().principal, "ann");
        let reader = add(&cluster, &admin, "eve", "reader").await;
        let master = leader(&cluster).await;
        let reader = sure(async || master.authenticate(&reader).await).await.unwrap();
        assert_eq!(code(&master.cancel(&reader, &job, String::new()).await.unwrap_err()), Code::Denied);
        // Audit events of a follower reach the log as well.
        let other = cluster.masters.iter().position(|master| !master.log().has_quorum()).unwrap();
        cluster.masters[other].audit_action(&ann, "Data/Put", "ann/in/2");
        until(async || {
            let events = leader(&cluster).await.audit(&admin, 0).await.unwrap_or_default();
            events.iter().any(|event| event.action == "Data/Put" && event.target == "ann/in/2" && event.user == "ann")
        })
        .await;
        assert_eq!(cluster.noted("m0", |note| matches!(note, Note::FirstUser { password_file: Some(_), .. })), 0);
    });
}

/// The test adds a signing key to the cluster, so that it can sign tokens with any claims.
#[test]
fn token_with_a_valid_signature_needs_correct_claims() {
    run(async {
        let (cluster, admin) = begun().await;
        let key = SigningKey::new(&[3; 32].into()).unwrap();
        let record = wire::SigningKeyRecord {
            kid: "known".into(),
            secret: key.secret.to_vec().into(),
            public: key.public.clone().into(),
            ..Default::default()
        };
        let rotate = wire::RotateKeys { key: Some(record), at_once: false };
        let action = Some(wire::command::Action::RotateKeys(rotate));
        let command = wire::Command { principal: "system".into(), level: 1, action, ..Default::default() };
        leader(&cluster).await.log().propose(command.encode_to_vec()).await.unwrap();

        let bob = add(&cluster, &admin, "bob", "user").await;
        let bob = sure(async || leader(&cluster).await.authenticate(&bob).await).await.unwrap();
        let now_s = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
        let good = Claims::new(CLUSTER, "bob", "user", bob.session, now_s);
        let signed = |claims: &Claims, kid: &str| sign(claims, kid, &key.secret).unwrap();
        for master in &cluster.masters {
            let owner_of = async |claims: Claims, kid: &str| {
                let token = signed(&claims, kid);
                match sure(async || master.authenticate(token.expose()).await).await {
                    Ok(who) => format!("{} {}", who.name, who.rights.has(Right::UsersManage)),
                    Err(e) => e.to_string().split(';').next().unwrap().to_string(),
                }
            };
            assert_eq!(owner_of(good.clone(), "known").await, "bob false");
            assert_eq!(
                owner_of(Claims { role: "admin".into(), ..good.clone() }, "known").await,
                "bob false",
                "the role comes from the state, not from the token"
            );
            let foreign = "the token was not issued by this cluster";
            for (claims, why) in [
                (Claims { exp: now_s - 1, ..good.clone() }, "the token has expired"),
                (Claims { exp: now_s, ..good.clone() }, "the token has expired"),
                (Claims { nbf: now_s + 3600, ..good.clone() }, "the token is not valid yet"),
                (Claims { aud: "another".into(), ..good.clone() }, foreign),
                (Claims { iss: "gristmill/0000000000000001".into(), ..good.clone() }, foreign),
                (Claims { sub: "admin".into(), ..good.clone() }, foreign),
                (Claims { sid: format!("{:x}", bob.session + 1), ..good.clone() }, "the session has ended"),
                (Claims { sid: "x".into(), ..good.clone() }, "the session has ended"),
            ] {
                assert_eq!(owner_of(claims.clone(), "known").await, why, "{claims:?}");
            }
            let other = owner_of(good.clone(), "unknown").await;
            assert_eq!(other, "the token was not issued by this cluster: its key is not known");
        }
    });
}

#[test]
fn service_account_acts_as_its_user_at_every_master() {
    run(async {
        let (cluster, admin) = begun().await;
        add(&cluster, &admin, "bob", "user").await;
        let change = async |change: api::ChangeUserRequest| {
            let change = api::ChangeUserRequest { name: "bob".into(), ..change };
            drop(leader(&cluster).await.change_user(&admin, change).await.unwrap());
        };
        let account =
            |account: &str| api::ChangeUserRequest { service_account: Some(account.into()), ..Default::default() };
        let refused = sure(async || cluster.masters[0].authenticate_account("batch/bob").await).await.unwrap_err();
        assert!(code(&refused) == Code::Unauthenticated && refused.to_string().contains("batch/bob"), "{refused}");
        change(account("batch/bob")).await;
        for master in &cluster.masters {
            // The account was bound a moment ago. A master that does not know the binding yet must update its copy
            // first.
            let bob = sure(async || master.authenticate_account("batch/bob").await).await.unwrap();
            assert!(&*bob.name == "bob" && bob.rights.has(Right::JobsSubmit) && bob.is_account());
            sure(async || master.check_still_valid(&bob).await).await.unwrap();
        }
        let master = leader(&cluster).await;
        let bob = sure(async || master.authenticate_account_anew("batch/bob").await).await.unwrap();
        let refused = master.create_token(&bob, api::CreateTokenRequest::default()).await.unwrap_err();
        assert!(code(&refused) == Code::Denied && refused.to_string().contains("cannot create tokens"), "{refused}");
        let password = api::ChangePasswordRequest { old_password: OTHER.into(), new_password: FIRST.into() };
        assert_eq!(code(&master.change_password(&bob, password).await.unwrap_err()), Code::Denied);
        let session = master.login("here", login("bob", OTHER)).await.unwrap();
        assert_eq!(master.logout(&bob, api::LogoutRequest { all: true }).await.unwrap().sessions, 0);
        sure(async || master.authenticate_fresh(&session.access_token).await).await.unwrap();
        assert_eq!(master.who_am_i(&bob).session, "");
        // Disabling the user or binding another account takes effect within a second, even for running calls.
        let disabled = |disabled| api::ChangeUserRequest { disabled: Some(disabled), ..Default::default() };
        for (ends, again) in [(disabled(true), disabled(false)), (account("batch/other"), account("batch/bob"))] {
            change(ends).await;
            let revoked = Instant::now();
            for master in &cluster.masters {
                refuses(revoked, Code::Unauthenticated, async || master.authenticate_account("batch/bob").await).await;
                assert!(sure(async || master.check_still_valid(&bob).await).await.is_err());
            }
            change(again).await;
        }
    });
}
