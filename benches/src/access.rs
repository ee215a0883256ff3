//! Authentication: a master checks a token before each call. Measures a session token that was checked before, a new
//! one, and the token of a machine.

use criterion::Criterion;
use gristmill_cluster::auth::random_token;
use gristmill_cluster::auth::token::{Claims, SigningKey, sign};
use gristmill_cluster::bench::Checks;
use gristmill_cluster::control::rights::SYSTEM;
use gristmill_cluster::control::state::State;
use gristmill_proto::internal::v1 as wire;
use prost::Message as _;
use wire::command::Action;
use zeroize::Zeroizing;

const CLUSTER: u64 = 7;
const NOW_MS: u64 = 1_800_000_000_000;
const DAY_MS: u64 = 86_400_000;

/// A state with this many users, each with a session and a machine token. Also returns both tokens of the last user.
fn state(users: u64) -> (State, String, String) {
    let mut state = State::default();
    let mut index = 0;
    let mut commit = |action: Action| {
        index += 1;
        let principal = SYSTEM.to_string();
        let action = Some(action);
        let command = wire::Command { now_ms: NOW_MS, principal, level: 1, action, ..Default::default() };
        state.apply(index, &command.encode_to_vec()).expect("the command is valid");
        index
    };

    commit(Action::InitCluster(wire::InitCluster { cluster: CLUSTER, level: 1 }));
    let key = SigningKey::new(&Zeroizing::new([1; 32])).expect("the seed gives a key");
    let mut key_record = Some(wire::SigningKeyRecord {
        kid: "k".into(),
        secret: key.secret.to_vec().into(),
        public: key.public.into(),
        ..Default::default()
    });

    let random = Zeroizing::new([2; 32]);
    let mut bearer = String::new();
    let mut machine = String::new();
    for n in 0..users {
        let user = wire::UserRecord { name: format!("user{n}"), role: "user".into(), ..Default::default() };
        // Only the first user brings the signing key.
        let first_key = key_record.take();
        commit(Action::AddUser(wire::AddUser { user: Some(user), key: first_key, ..Default::default() }));
        for is_machine in [false, true] {
            let session = wire::SessionRecord {
                user: format!("user{n}"),
                token: is_machine,
                secret: random_token::digest(&random).to_vec().into(),
                expires_ms: NOW_MS + DAY_MS,
                ..Default::default()
            };
            let id = commit(Action::OpenSession(wire::OpenSession { session: Some(session), verifier: String::new() }));
            let claims = Claims::new(CLUSTER, &format!("user{n}"), "user", id, NOW_MS / 1000);
            if is_machine {
                machine = random_token::make(random_token::Kind::Machine, id, &random).expose().to_string();
            } else if n + 1 == users {
                bearer = sign(&claims, "k", &key.secret).expect("the claims can be signed").expose().to_string();
            }
        }
    }
    (state, bearer, machine)
}

pub(crate) fn benches(criterion: &mut Criterion) {
    let users = if crate::input::is_tiny() { 20 } else { 10_000 };
    let (state, bearer, machine) = state(users);
    let mut group = criterion.benchmark_group("access");
    let known = Checks::default();
    assert!(known.check(&state, &bearer, NOW_MS) > 0);
    assert!(known.check(&state, &machine, NOW_MS) > 0);

    group.bench_function("token/seen", |bencher| bencher.iter(|| known.check(&state, &bearer, NOW_MS)));
    group.bench_function("token/new", |bencher| {
        bencher.iter_with_setup(Checks::default, |fresh| fresh.check(&state, &bearer, NOW_MS));
    });
    group.bench_function("token/machine", |bencher| bencher.iter(|| known.check(&state, &machine, NOW_MS)));
    group.finish();
}
