//! Passwords, hashed with argon2id (RFC 9106) and stored as PHC strings. A check takes the same time whether or not
//! the user exists.

use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher as _, PasswordVerifier as _};
use argon2::{Algorithm, Argon2, Params, Version};

use super::Secret;

/// Allowed length of a password, in bytes. Shorter passwords are too easy to guess.
pub const BYTES: std::ops::RangeInclusive<usize> = 12..=1024;
/// Length of a generated password. Each character encodes 5 random bits, 120 in total.
pub const GENERATED_LENGTH: usize = 24;

/// Cost of hashing a password. A higher cost slows down brute-force guessing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    /// Memory in KiB, at least 8.
    pub memory_kib: u32,
    /// Number of passes over the memory, at least 1.
    pub passes: u32,
}

impl Default for Cost {
    /// The first argon2id setting below 20 MiB that is listed in OWASP's "Password Storage Cheat Sheet".
    fn default() -> Self {
        Self { memory_kib: 19 << 10, passes: 2 }
    }
}

impl Cost {
    fn argon2(self) -> Option<Argon2<'static>> {
        let lanes = 1;
        let default_output_length = None;
        let params = Params::new(self.memory_kib, self.passes, lanes, default_output_length).ok()?;
        Some(Argon2::new(Algorithm::Argon2id, Version::V0x13, params))
    }

    /// Whether argon2id supports this cost.
    pub fn is_possible(self) -> bool {
        self.argon2().is_some()
    }

    /// Whether a verifier was created with this cost.
    pub(crate) fn has_cost(self, verifier: &str) -> bool {
        let Ok(parsed) = PasswordHash::new(verifier) else { return false };
        Params::try_from(&parsed).is_ok_and(|params| {
            let has_one_lane = params.p_cost() == 1;
            params.m_cost() == self.memory_kib && params.t_cost() == self.passes && has_one_lane
        })
    }
}

/// Hashes a password with argon2id. Blocks the thread, for a time that depends on `cost`. Returns `None` if the cost is
/// not supported.
pub(crate) fn verifier(password: &Secret, salt: &[u8; 16], cost: Cost) -> Option<String> {
    let hashed = cost.argon2()?.hash_password_with_salt(password.expose().as_bytes(), salt);
    hashed.ok().map(|hashed| hashed.to_string())
}

/// Whether a password matches its verifier (stored hash). If the verifier is invalid, as for an unknown user, the
/// password is hashed anyway, so that the response time does not reveal whether the user exists.
pub(crate) fn is_right(password: &Secret, verifier: &str, cost: Cost) -> bool {
    let parsed = PasswordHash::new(verifier).ok().filter(|parsed| parsed.hash.is_some());
    match (parsed, cost.argon2()) {
        (Some(parsed), _) => Argon2::default().verify_password(password.expose().as_bytes(), &parsed).is_ok(),
        (None, Some(argon2)) => {
            let dummy_salt = [0; 16];
            let mut unused_hash = [0; 32];
            let _ = argon2.hash_password_into(password.expose().as_bytes(), &dummy_salt, &mut unused_hash);
            false
        }
        (None, None) => false,
    }
}

/// Encodes random bytes as a password of letters and digits, without characters that look alike.
pub fn generate_password(random: &[u8; GENERATED_LENGTH]) -> Secret {
    const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
    let letter = |byte: &u8| char::from(LETTERS[usize::from(byte % 32)]);
    random.iter().map(letter).collect::<String>().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHEAP: Cost = Cost { memory_kib: 8, passes: 1 };

    fn secret(text: &str) -> Secret {
        text.to_string().into()
    }

    #[test]
    fn a_password_matches_only_its_own_verifier() {
        let kept = verifier(&secret("correct horse"), &[7; 16], CHEAP).unwrap();
        assert!(kept.starts_with("$argon2id$v=19$m=8,t=1,p=1$"), "{kept}");
        assert!(is_right(&secret("correct horse"), &kept, CHEAP));
        assert!(!is_right(&secret("correct horsf"), &kept, CHEAP));
        assert!(!is_right(&secret(""), &kept, CHEAP));
        for none in ["", "$argon2id$v=19$m=8,t=1,p=1$BwcHBwcHBwcHBwcHBwcHBw", "plain"] {
            assert!(!is_right(&secret("correct horse"), none, CHEAP), "{none}");
        }
        assert_ne!(verifier(&secret("correct horse"), &[8; 16], CHEAP).unwrap(), kept, "the salt changes the verifier");
    }

    #[test]
    fn a_verifier_contains_its_cost() {
        let kept = verifier(&secret("correct horse"), &[7; 16], CHEAP).unwrap();
        assert!(CHEAP.has_cost(&kept) && !Cost::default().has_cost(&kept) && !CHEAP.has_cost("x"));
        assert!(Cost::default().is_possible() && !Cost { memory_kib: 1, passes: 0 }.is_possible());
    }

    #[test]
    fn generated_passwords_are_long_enough_and_alphanumeric() {
        let made = generate_password(&[255; GENERATED_LENGTH]);
        assert!(BYTES.contains(&made.expose().len()));
        assert!(made.expose().bytes().all(|b| b.is_ascii_alphanumeric()));
    }
}
