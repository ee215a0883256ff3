//! Invariant 16: Revoked access ends. One second after a revocation is acknowledged, no master accepts a revoked token.
//! Logins and refreshes of revoked sessions fail at once.

use std::time::Duration;

use super::{FinishedRun, Violation, violation};
use crate::plan::DRIFT;
use crate::workload::{AcceptedAccess, Credential, Revocation, Revoked};

/// How long a revoked token may still be accepted. A master checks tokens against state that is up to one second old by
/// its own clock. On the slowest simulated clock, that second lasts 10/9 s, and 10 µs are added for rounding. Network
/// delays need no margin: a request arrives after it was sent, and a revocation takes effect before it is acknowledged.
const MARGIN: Duration = Duration::from_micros(1_000_000 * 1_000_000 / (1_000_000 - DRIFT as u64) + 10);

pub(super) fn check(run: &FinishedRun<'_>) -> Vec<Violation> {
    let ledger = run.users.ledger();
    ledger.revocations.iter().filter_map(|revocation| check_revocation(revocation, &ledger.accesses)).collect()
}

/// Finds the first access that was accepted in spite of a revocation.
fn check_revocation(revocation: &Revocation, accesses: &[AcceptedAccess]) -> Option<Violation> {
    let access = accesses.iter().find(|access| is_late(access, revocation))?;
    Some(violation(16, format!("revoked credentials were accepted: {access:?}, {revocation:?}")))
}

fn is_late(access: &AcceptedAccess, revocation: &Revocation) -> bool {
    let Revocation { user, revoked, begun, acknowledged, undone } = revocation;
    // Tokens get a margin, because any master may check them against slightly stale state. Logins and refreshes get
    // none: they go through the log, which orders them after any acknowledged revocation.
    let from = match access.credential {
        Credential::Token(_) => *acknowledged + MARGIN,
        Credential::Refresh | Credential::Password => *acknowledged,
    };
    let is_other_user = user.as_ref().is_some_and(|user| *user != access.user);
    if access.asked <= from || is_other_user {
        return false;
    }

    // Credentials issued after the revocation began may belong to a new session, which the revocation does not affect.
    let is_before = access.since < *begun;
    let is_revoked = undone.is_none_or(|undone| access.answered < undone);
    match (revoked, access.credential) {
        (Revoked::Sessions, Credential::Token(_) | Credential::Refresh) | (Revoked::Keys, Credential::Token(_)) => {
            is_before
        }
        (Revoked::Session(session), Credential::Token(_) | Credential::Refresh) => access.session == *session,
        (Revoked::RightsBut(remaining), Credential::Token(rights)) => is_revoked && !remaining.contain(rights),
        (Revoked::User, _) => is_revoked,
        (Revoked::Keys | Revoked::RightsBut(_), Credential::Refresh) | (_, Credential::Password) => false,
    }
}

#[cfg(test)]
mod tests {
    use gristmill_cluster::control::rights::Rights;

    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A revocation that began and was acknowledged at these times, in ms, and was undone at 9 s.
    fn revoked(revoked: Revoked, begun: u64, acknowledged: u64) -> Revocation {
        let user = (revoked != Revoked::Keys).then(|| "ann".to_string());
        Revocation { user, revoked, begun: ms(begun), acknowledged: ms(acknowledged), undone: Some(ms(9_000)) }
    }

    /// An access at `asked` with credentials issued at `since`, both in ms.
    fn access(credential: Credential, since: u64, asked: u64) -> AcceptedAccess {
        let (since, asked, answered) = (ms(since), ms(asked), ms(asked + 10));
        AcceptedAccess { user: "ann".into(), credential, session: 7, since, asked, answered }
    }

    fn broken(revocation: &Revocation, access: AcceptedAccess) -> Option<u8> {
        check_revocation(revocation, &[access]).map(|found| found.invariant)
    }

    const TOKEN: Credential = Credential::Token(Rights::ALL);

    #[test]
    fn old_tokens_are_valid_for_one_second_by_any_clock() {
        for ended in [revoked(Revoked::Sessions, 1_000, 1_500), revoked(Revoked::Keys, 1_000, 1_500)] {
            assert_eq!(broken(&ended, access(TOKEN, 900, 2_611)), None);
            assert_eq!(broken(&ended, access(TOKEN, 900, 2_612)), Some(16));
            assert_eq!(broken(&ended, access(TOKEN, 900, 20_000)), Some(16), "ended sessions stay ended");
            assert_eq!(broken(&ended, access(TOKEN, 1_000, 20_000)), None, "the token may belong to a new session");
            assert_eq!(broken(&ended, access(Credential::Password, 900, 5_000)), None);
        }
        let of_bob = AcceptedAccess { user: "bob".into(), ..access(TOKEN, 900, 5_000) };
        assert_eq!(broken(&revoked(Revoked::Sessions, 1_000, 1_500), of_bob.clone()), None);
        assert_eq!(broken(&revoked(Revoked::Keys, 1_000, 1_500), of_bob), Some(16));
    }

    #[test]
    fn ended_sessions_cannot_be_refreshed() {
        let all = revoked(Revoked::Sessions, 1_000, 1_500);
        assert_eq!(broken(&all, access(Credential::Refresh, 900, 1_500)), None);
        assert_eq!(broken(&all, access(Credential::Refresh, 900, 1_501)), Some(16));
        assert_eq!(broken(&revoked(Revoked::Keys, 1_000, 1_500), access(Credential::Refresh, 900, 5_000)), None);
        let one = revoked(Revoked::Session(7), 1_000, 1_500);
        assert_eq!(
            broken(&one, access(Credential::Refresh, 1_200, 1_501)),
            Some(16),
            "also if the refresh token is new"
        );
        assert_eq!(broken(&one, access(TOKEN, 1_200, 2_700)), Some(16));
        assert_eq!(broken(&revoked(Revoked::Session(8), 1_000, 1_500), access(TOKEN, 900, 5_000)), None);
    }

    #[test]
    fn restored_users_and_rights_are_accepted_again() {
        let gone = revoked(Revoked::User, 1_000, 1_500);
        assert_eq!(broken(&gone, access(Credential::Password, 1_500, 1_500)), None);
        assert_eq!(broken(&gone, access(Credential::Password, 1_501, 1_501)), Some(16));
        assert_eq!(broken(&gone, access(TOKEN, 2_000, 5_000)), Some(16));
        assert_eq!(broken(&gone, access(Credential::Password, 8_995, 8_995)), None, "the user may be restored by now");
        assert_eq!(broken(&Revocation { undone: None, ..gone }, access(Credential::Password, 9_500, 9_500)), Some(16));
        let less = revoked(Revoked::RightsBut(Rights::default()), 1_000, 1_500);
        assert_eq!(broken(&less, access(TOKEN, 2_000, 5_000)), Some(16), "also if the token is new");
        assert_eq!(broken(&less, access(Credential::Token(Rights::default()), 900, 5_000)), None);
        assert_eq!(broken(&less, access(TOKEN, 900, 9_000)), None);
        assert_eq!(broken(&less, access(Credential::Refresh, 900, 5_000)), None, "fewer rights do not end a session");
    }
}
