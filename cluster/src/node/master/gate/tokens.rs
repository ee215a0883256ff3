//! Looks up the user who owns a token, in this master's copy of the state.
//!
//! Each signature is verified once, and the claims are cached by the token's digest. The session, the user and the
//! signing key can change, so they are looked up on every call.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

use crate::auth::random_token;
use crate::auth::token::{self, Claims, Refusal, Verified};
use crate::control::rights::Principal;
use crate::control::state::State;
use gristmill_engine::knob;

/// Maximum number of tokens in each of the cache's two generations.
const MAX_TOKENS: usize = 20_000;

/// Why a token is rejected.
#[derive(Debug)]
pub(crate) enum Rejection {
    /// This master's state may be out of date, so a master with a newer state might accept the token.
    MayBeOutdated(String),
    /// Every master would reject the token.
    Final(String),
}

/// Verified tokens by digest, in two generations. The older generation is dropped when the newer one is full.
#[derive(Default)]
struct VerifiedTokens {
    new: BTreeMap<[u8; 32], Verified>,
    old: BTreeMap<[u8; 32], Verified>,
}

impl VerifiedTokens {
    fn get(&mut self, digest: &[u8; 32]) -> Option<Verified> {
        if let Some(verified) = self.new.get(digest) {
            return Some(verified.clone());
        }
        let verified = self.old.remove(digest)?;
        self.put(*digest, verified.clone());
        Some(verified)
    }

    fn put(&mut self, digest: [u8; 32], verified: Verified) {
        if self.new.len() >= knob!(MAX_TOKENS, 1, 4) {
            self.old = std::mem::take(&mut self.new);
        }
        self.new.insert(digest, verified);
    }
}

/// Cache of verified tokens.
#[derive(Default)]
pub(crate) struct Tokens(Mutex<VerifiedTokens>);

impl Tokens {
    /// The user who owns this token, according to `state`. `wall_ms` is this machine's clock; the cluster's time is
    /// used instead if it is later.
    pub(crate) fn owner_of(&self, state: &State, bearer: &str, wall_ms: u64) -> Result<Principal, Rejection> {
        let access = state.access();
        let now_ms = wall_ms.max(state.now_ms());
        if random_token::has_kind(random_token::Kind::Machine, bearer) {
            let foreign = || Rejection::Final("the token was not issued by this cluster".into());
            let (session, digest) = random_token::read(random_token::Kind::Machine, bearer).ok_or_else(foreign)?;
            let ended = |_| {
                Rejection::MayBeOutdated(
                    "the token has expired or was revoked, or was not issued by this cluster".into(),
                )
            };
            return access.principal_of_token(session, &digest, now_ms).map_err(ended);
        }

        let claims = self.claims(state, bearer, now_ms)?;
        // A token may look not yet valid because the signing master's clock is ahead. Treat that as possibly outdated:
        // this master's time catches up once it applies the command that created the session.
        claims.check_validity(now_ms / 1000).map_err(|why| match why {
            Refusal::Early => Rejection::MayBeOutdated(why.to_string()),
            _ => Rejection::Final(why.to_string()),
        })?;

        let principal = access.principal(claims.session().unwrap_or_default(), now_ms);
        let principal = principal.map_err(|_| Rejection::MayBeOutdated("the session has ended".into()))?;
        if *principal.name != *claims.sub {
            return Err(Rejection::Final(Refusal::Foreign.to_string()));
        }

        let expires_ms = principal.expires_ms.min(claims.exp.saturating_mul(1000));
        Ok(Principal { expires_ms, ..principal })
    }

    /// The claims of a token, if its signature is valid.
    fn claims(&self, state: &State, bearer: &str, now_ms: u64) -> Result<Claims, Rejection> {
        let digest: [u8; 32] = Sha256::digest(bearer).into();
        let cache = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = cache().get(&digest);
        if let Some(Verified { kid, claims }) = cached {
            // The cached verification holds only as long as the signing key is still valid.
            return match state.access().public_key(&kid, now_ms) {
                Some(_) => Ok(claims),
                None => Err(Rejection::MayBeOutdated(Refusal::Key.to_string())),
            };
        }

        let key = |kid: &str| state.access().public_key(kid, now_ms).map(Bytes::copy_from_slice);
        let verified = token::verified(bearer, state.cluster(), key).map_err(|why| match why {
            Refusal::Key => Rejection::MayBeOutdated(why.to_string()),
            _ => Rejection::Final(why.to_string()),
        })?;
        cache().put(digest, verified.clone());
        Ok(verified.claims)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_in_use_stays_verified_while_others_are_dropped() {
        let verified = Verified { kid: "key".into(), claims: Claims::new(1, "ann", "user", 1, 0) };
        let digest = |n: usize| Sha256::digest(n.to_le_bytes()).into();
        let mut tokens = VerifiedTokens::default();
        for n in 0..=2 * MAX_TOKENS {
            tokens.put(digest(n), verified.clone());
            assert!(tokens.get(&digest(0)).is_some(), "after {n} others");
        }
        assert_eq!(tokens.get(&digest(1)), None);
    }
}
