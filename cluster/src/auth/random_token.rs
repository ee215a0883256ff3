//! Random tokens of a session: refresh tokens ("gmr_…") and machine tokens ("gmt_…").
//!
//! A token is the session's number and 32 random bytes. The state stores only the SHA-256 of the random bytes. Unlike a
//! password, they cannot be guessed, so a slow hash is not needed. The prefix lets secret scanners find leaked tokens.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use super::Secret;

/// Maximum length of a token, in bytes.
const MAX_LENGTH: usize = 128;

/// Purpose of a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A refresh token, which a login session exchanges for new access tokens.
    Refresh,
    Machine,
}

impl Kind {
    const fn prefix(self) -> &'static str {
        match self {
            Self::Refresh => "gmr_",
            Self::Machine => "gmt_",
        }
    }
}

/// Creates the token of a session.
pub fn make(kind: Kind, session: u64, random: &Zeroizing<[u8; 32]>) -> Secret {
    format!("{}{session:x}_{}", kind.prefix(), URL_SAFE_NO_PAD.encode(**random)).into()
}

/// Whether a text has the prefix of this kind.
pub(crate) fn has_kind(kind: Kind, text: &str) -> bool {
    text.starts_with(kind.prefix())
}

/// The session and the digest of a token; `None` if the text is not a token of this kind.
pub fn read(kind: Kind, text: &str) -> Option<(u64, [u8; 32])> {
    if text.len() > MAX_LENGTH {
        return None;
    }

    let (session_hex, encoded) = text.strip_prefix(kind.prefix())?.split_once('_')?;
    let decoded = Zeroizing::new(URL_SAFE_NO_PAD.decode(encoded).ok()?);
    let random = Zeroizing::new(<[u8; 32]>::try_from(&decoded[..]).ok()?);
    let session = u64::from_str_radix(session_hex, 16).ok()?;
    Some((session, digest(&random)))
}

/// SHA-256 of a token's random part. The state stores this digest, never the token.
pub fn digest(random: &Zeroizing<[u8; 32]>) -> [u8; 32] {
    Sha256::digest(**random).into()
}

/// Compares two digests in constant time.
pub(crate) fn same(left: &[u8], right: &[u8]) -> bool {
    left.len() == 32 && left.ct_eq(right).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_tokens_are_parsed_and_malformed_tokens_rejected() {
        let random = Zeroizing::new([9; 32]);
        let made = make(Kind::Machine, 0x2f, &random);
        assert!(made.expose().starts_with("gmt_2f_"), "{}", made.expose());
        assert_eq!(read(Kind::Machine, made.expose()), Some((0x2f, digest(&random))));
        assert_eq!(read(Kind::Refresh, made.expose()), None);
        for wrong in ["", "gmt_", "gmt_2f", "gmt_2f_AAAA", "gmt_zz_CQkJ", &format!("{}A", made.expose())] {
            assert_eq!(read(Kind::Machine, wrong), None, "{wrong}");
        }
        assert!(same(&digest(&random), &digest(&random)) && !same(&digest(&random), &[0; 32]) && !same(&[], &[]));
    }
}
