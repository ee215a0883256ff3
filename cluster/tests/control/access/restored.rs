//! Which accounts a restored cluster gets: those of the backup, or those of a later copy.

use super::*;

/// The copy of the accounts, as it is read from the store.
fn stored_copy(state: &State) -> State {
    let bytes = state.copy_accounts().snapshot().collect::<Vec<_>>().concat();
    State::restore(&mut &bytes[..]).unwrap()
}

fn restored(backup: &State, copy: Option<State>) -> State {
    let mut state = backup.clone();
    state.restore_accounts(copy, Some(key("spare")));
    state
}

fn kids(state: &State) -> Vec<&str> {
    state.access().keys(state.now_ms()).map(|key| key.kid.as_str()).collect()
}

#[test]
fn the_newer_of_backup_and_copy_has_the_accounts() {
    let (mut world, session) = begun();
    let token = opened(&mut world, "ann", true);
    let earlier = world.state().clone();
    let revoke = wire::EndSessions { session: token, user: "ann".into() };
    accepted(ask(&mut world, ("ann", session), Action::EndSessions(revoke)));
    let later = world.state().clone();

    for (backup, copied) in [(&earlier, &later), (&later, &earlier)] {
        let state = restored(backup, Some(stored_copy(copied)));
        assert_eq!(state.access(), later.access());
        assert!(is_here(&state, session) && !is_here(&state, token));
    }
}

#[test]
fn a_copy_cannot_sign_so_a_later_key_is_replaced() {
    let (mut world, session) = begun();
    let backup = world.state().clone();
    let rotate = wire::RotateKeys { key: Some(key("k2")), at_once: false };
    accepted(ask(&mut world, ("ann", session), Action::RotateKeys(rotate)));

    let copy = stored_copy(world.state());
    assert!(copy.access().keys(copy.now_ms()).all(|key| key.secret.is_empty()));
    let state = restored(&backup, Some(copy));
    assert_eq!(state.access().signing_key().unwrap().kid, "spare");
    assert_eq!(kids(&state), ["k1", "k2", "spare"], "tokens that the others have signed stay valid");
}

#[test]
fn without_a_copy_only_users_and_passwords_stay() {
    let (mut world, session) = begun();
    let token = opened(&mut world, "ann", true);

    let state = restored(world.state(), None);
    assert!(!is_here(&state, session) && !is_here(&state, token));
    assert_eq!(kids(&state), ["spare"]);
    assert_eq!(state.access().user("ann"), world.state().access().user("ann"));
}
