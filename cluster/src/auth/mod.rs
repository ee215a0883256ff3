//! Passwords and tokens: pure functions over bytes and times. The replicated state holds users and sessions
//! (`control::accounts`). [`crate::control::rights`] maps each call to the right that it needs.
//!
//! Access tokens are JWTs, signed with Ed25519 only ([`token`]). Passwords are stored as argon2id verifiers
//! ([`password`]). Refresh tokens and machine tokens are random, and only their SHA-256 is stored ([`random_token`]).

pub(crate) mod attempts;
pub mod password;
pub mod random_token;
pub mod token;

use std::fmt;

use zeroize::Zeroizing;

/// A secret string. `Debug` does not print it, and its memory is overwritten on drop.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(Zeroizing::new(text))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_secrets() {
        assert_eq!(format!("{:?}", Some(Secret::from("word".to_string()))), "Some(Secret)");
    }
}
