//! Access tokens: JWTs (RFC 7519) that are signed with Ed25519 (RFC 8037) only.
//!
//! `jsonwebtoken` encodes and decodes them, `ring` signs and verifies. No other algorithm is installed, so a token
//! with another algorithm is rejected before any key is used. `Claims::check_validity` checks the validity period.

use std::sync::Once;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result as Signed, new_error};
use jsonwebtoken::signature::{Error as Unsigned, Signer, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation, decode, decode_header, encode};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::Secret;

/// The audience of tokens.
pub(crate) const AUDIENCE: &str = "gristmill";
/// Lifetime of an access token, in seconds.
pub(crate) const LIFETIME_S: u64 = 30 * 60;
/// Tolerated clock skew, in seconds: how far the signing master's clock may be ahead of this machine's clock.
const AHEAD_S: u64 = 60;
/// Maximum length of a token, in bytes.
const MAX_LENGTH: usize = 4 << 10;

/// The content of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Issuer: the cluster.
    pub iss: String,
    /// Audience: `AUDIENCE`.
    pub aud: String,
    /// Subject: the user.
    pub sub: String,
    /// Number of the session, in hexadecimal.
    pub sid: String,
    /// Issued at, in seconds since 1970.
    pub iat: u64,
    /// Valid from, in seconds since 1970.
    pub nbf: u64,
    /// Valid until, in seconds since 1970.
    pub exp: u64,
    /// The user's role when the token was signed. Only other services use it: masters read the current role from the
    /// state.
    pub role: String,
}

impl Claims {
    /// Claims for a user's session, valid from `now_s`.
    pub fn new(cluster: u64, user: &str, role: &str, session: u64, now_s: u64) -> Self {
        let iss = issuer(cluster);
        let aud = AUDIENCE.to_string();
        let sub = user.to_string();
        let role = role.to_string();
        Self { iss, aud, sub, sid: format!("{session:x}"), iat: now_s, nbf: now_s, exp: now_s + LIFETIME_S, role }
    }

    pub fn session(&self) -> Option<u64> {
        u64::from_str_radix(&self.sid, 16).ok()
    }

    /// Whether the token is valid at this time.
    ///
    /// # Errors
    /// [`Refusal::Expired`], [`Refusal::Early`].
    pub(crate) fn check_validity(&self, now_s: u64) -> Result<(), Refusal> {
        if now_s >= self.exp {
            return Err(Refusal::Expired);
        }
        if self.nbf > now_s + AHEAD_S {
            return Err(Refusal::Early);
        }
        Ok(())
    }
}

/// The issuer of a cluster's tokens.
pub(crate) fn issuer(cluster: u64) -> String {
    format!("gristmill/{cluster:016x}")
}

/// Why a token is rejected. The messages reveal nothing that helps to forge a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The token is not a JWT, uses another algorithm, or has a wrong signature.
    #[error("the token was not issued by this cluster")]
    Foreign,
    /// The token's key id is unknown.
    #[error("the token was not issued by this cluster: its key is not known")]
    Key,
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet; check the clocks of the masters")]
    Early,
}

/// A key pair that signs tokens.
pub struct SigningKey {
    /// Private key, encoded as PKCS#8 (RFC 8410).
    pub secret: Zeroizing<Vec<u8>>,
    /// Public key, 32 bytes.
    pub public: Vec<u8>,
}

impl SigningKey {
    /// Creates the key pair from random bytes.
    pub fn new(seed: &Zeroizing<[u8; 32]>) -> Option<Self> {
        // PrivateKeyInfo of version 0 with the algorithm's OID 1.3.101.112 and the seed (RFC 8410, section 7).
        const HEAD: [u8; 16] = [0x30, 46, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 34, 4, 32];
        let secret = Zeroizing::new([&HEAD[..], &seed[..]].concat());
        let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&secret).ok()?;
        Some(Self { public: pair.public_key().as_ref().to_vec(), secret })
    }
}

/// Signs claims. Returns `None` if the key is invalid.
pub fn sign(claims: &Claims, kid: &str, secret: &[u8]) -> Option<Secret> {
    use_ring();
    let header = Header { kid: Some(kid.to_string()), ..Header::new(Algorithm::EdDSA) };
    encode(&header, claims, &EncodingKey::from_ed_der(secret)).ok().map(Secret::from)
}

/// A token with a valid signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Verified {
    pub kid: String,
    pub claims: Claims,
}

/// Verifies the signature, issuer and audience of a token. The caller must check with `Claims::check_validity`
/// whether the token has expired.
///
/// # Errors
/// [`Refusal::Foreign`], [`Refusal::Key`].
pub(crate) fn verified(
    token: &str,
    cluster: u64,
    key: impl FnOnce(&str) -> Option<Bytes>,
) -> Result<Verified, Refusal> {
    use_ring();
    let header = decode_header(token).map_err(|_| Refusal::Foreign)?;
    if token.len() > MAX_LENGTH || header.alg != Algorithm::EdDSA {
        return Err(Refusal::Foreign);
    }

    let kid = header.kid.unwrap_or_default();
    let public = key(&kid).ok_or(Refusal::Key)?;
    let mut validation = Validation::new(Algorithm::EdDSA);
    validation.set_audience(&[AUDIENCE]);
    validation.set_issuer(&[issuer(cluster)]);
    validation.set_required_spec_claims(&["exp", "nbf", "aud", "iss", "sub"]);

    // `Claims::check_validity` checks these times against a time that the caller passes in. `jsonwebtoken` would read
    // the system clock.
    validation.validate_exp = false;
    validation.validate_nbf = false;
    let decoded =
        decode::<Claims>(token, &DecodingKey::from_ed_der(&public), &validation).map_err(|_| Refusal::Foreign)?;
    Ok(Verified { kid, claims: decoded.claims })
}

/// Reads a JWT's issuer claim without verifying anything. Use it only to choose which service should verify the token.
/// `None` if the text is not a JWT.
pub fn issuer_claimed(token: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Claimed {
        iss: String,
    }
    // A JWT has three parts. Taking one more detects a longer text.
    let parts: Vec<&str> = token.split('.').take(4).collect();
    let [head, body, signature] = parts[..] else { return None };

    let decode_part = |part: &str| URL_SAFE_NO_PAD.decode(part).ok().filter(|bytes| !bytes.is_empty());
    decode_part(head)?;
    decode_part(signature)?;
    let json = decode_part(body)?;
    let claimed: Claimed = serde_json::from_slice(&json).ok()?;
    Some(claimed.iss)
}

/// Installs `ring` as the crypto provider of `jsonwebtoken`, once.
fn use_ring() {
    static RING: CryptoProvider =
        CryptoProvider { signer_factory: signer, verifier_factory: verifier, key_utils: KeyUtils::new_unimplemented() };
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        // Ignore the error: a program with its own apps may already have installed another provider, which supports
        // Ed25519 too.
        let _ = RING.install_default();
    });
}

fn signer(algorithm: &Algorithm, key: &EncodingKey) -> Signed<Box<dyn JwtSigner>> {
    match Ed25519KeyPair::from_pkcs8_maybe_unchecked(key.as_bytes()) {
        Ok(pair) if *algorithm == Algorithm::EdDSA => Ok(Box::new(Ed25519(pair))),
        _ => Err(new_error(ErrorKind::InvalidEddsaKey)),
    }
}

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Signed<Box<dyn JwtVerifier>> {
    if *algorithm != Algorithm::EdDSA {
        return Err(new_error(ErrorKind::InvalidAlgorithm));
    }
    let bytes = key.try_get_as_bytes()?.to_vec();
    let public = UnparsedPublicKey::new(&ED25519, bytes);
    Ok(Box::new(Public(public)))
}

struct Ed25519(Ed25519KeyPair);

impl Signer<Vec<u8>> for Ed25519 {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, Unsigned> {
        Ok(self.0.sign(message).as_ref().to_vec())
    }
}

impl JwtSigner for Ed25519 {
    fn algorithm(&self) -> Algorithm {
        Algorithm::EdDSA
    }
}

struct Public(UnparsedPublicKey<Vec<u8>>);

impl Verifier<Vec<u8>> for Public {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Unsigned> {
        self.0.verify(message, signature).map_err(|_| Unsigned::new())
    }
}

impl JwtVerifier for Public {
    fn algorithm(&self) -> Algorithm {
        Algorithm::EdDSA
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(seed: u8) -> SigningKey {
        SigningKey::new(&Zeroizing::new([seed; 32])).unwrap()
    }

    #[test]
    fn keys_match_the_test_vector_of_rfc_8032() {
        // Section 7.1, test 1.
        let seed = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
        let key = SigningKey::new(&Zeroizing::new(hex::decode(seed).unwrap().try_into().unwrap())).unwrap();
        assert_eq!(hex::encode(&key.public), "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a");
    }

    #[test]
    fn signed_claims_round_trip_and_expire() {
        let (key, claims) = (key(1), Claims::new(7, "ann", "user", 0x2f, 1000));
        let token = sign(&claims, "k1", &key.secret).unwrap();
        let public = |kid: &str| (kid == "k1").then(|| key.public.clone().into());
        let Verified { kid, claims: read } = verified(token.expose(), 7, public).unwrap();
        assert_eq!((&*kid, read.session(), &read), ("k1", Some(0x2f), &claims));
        assert_eq!(read.check_validity(1000 + LIFETIME_S - 1), Ok(()));
        assert_eq!(read.check_validity(1000 + LIFETIME_S), Err(Refusal::Expired));
        assert_eq!(read.check_validity(1000 - AHEAD_S), Ok(()));
        assert_eq!(read.check_validity(1000 - AHEAD_S - 1), Err(Refusal::Early));
    }

    #[test]
    fn the_claimed_issuer_is_read_without_verification() {
        let encoded = |json: &str| URL_SAFE_NO_PAD.encode(json);
        let token = |body: &str| format!("{}.{}.c2ln", encoded(r#"{"alg":"RS256"}"#), encoded(body));
        let found = issuer_claimed(&token(r#"{"iss":"https://kubernetes","aud":["gristmill"]}"#));
        assert_eq!(found.as_deref(), Some("https://kubernetes"));
        let ours = sign(&Claims::new(7, "ann", "user", 1, 1000), "k1", &key(1).secret).unwrap();
        assert_eq!(issuer_claimed(ours.expose()), Some(issuer(7)));
        let good = token(r#"{"iss":"x"}"#);
        let nones =
            [token("{}"), token("[]"), token(""), format!("{good}.c2ln"), good.replace(".c2ln", "."), good + "!"];
        for none in nones.iter().map(String::as_str).chain(["", "..", "gmt_1_AAAA", "a.b.c"]) {
            assert_eq!(issuer_claimed(none), None, "{none}");
        }
    }

    #[test]
    fn forged_and_malformed_tokens_are_rejected() {
        let (ours, theirs) = (key(1), key(2));
        let lookup = |kid: &str| (kid == "k1").then(|| ours.public.clone().into());
        let claims = Claims::new(7, "ann", "user", 1, 1000);
        let signed = |claims: &Claims, kid: &str, key: &SigningKey| sign(claims, kid, &key.secret).unwrap();
        let refused = |token: &str| verified(token, 7, lookup).unwrap_err();
        assert_eq!(refused(signed(&claims, "k1", &theirs).expose()), Refusal::Foreign, "another key is rejected");
        assert_eq!(refused(signed(&claims, "k2", &ours).expose()), Refusal::Key, "an unknown key id is rejected");
        let other = Claims { aud: "another".into(), ..claims.clone() };
        assert_eq!(refused(signed(&other, "k1", &ours).expose()), Refusal::Foreign, "another audience is rejected");
        let other = Claims::new(8, "ann", "user", 1, 1000);
        assert_eq!(refused(signed(&other, "k1", &ours).expose()), Refusal::Foreign, "another issuer is rejected");
        let good = signed(&claims, "k1", &ours);
        let mut parts = good.expose().split('.');
        let (head, body, sign) = (parts.next().unwrap(), parts.next().unwrap(), parts.next().unwrap());
        let encoded = |json: &str| URL_SAFE_NO_PAD.encode(json);
        // Algorithm "none", with and without the original signature; then HS256, signed with the public key.
        for alg in ["none", "None", "NONE", ""] {
            let head = encoded(&format!(r#"{{"alg":"{alg}","typ":"JWT","kid":"k1"}}"#));
            assert_eq!(refused(&format!("{head}.{body}.")), Refusal::Foreign, "{alg}");
            assert_eq!(refused(&format!("{head}.{body}.{sign}")), Refusal::Foreign, "{alg}");
        }
        let hs256 = encoded(r#"{"alg":"HS256","typ":"JWT","kid":"k1"}"#);
        let tag = ring::hmac::sign(
            &ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &ours.public),
            format!("{hs256}.{body}").as_bytes(),
        );
        assert_eq!(refused(&format!("{hs256}.{body}.{}", URL_SAFE_NO_PAD.encode(tag))), Refusal::Foreign);
        let without = |claim: &str| {
            let mut json: serde_json::Value = serde_json::to_value(&claims).unwrap();
            json.as_object_mut().unwrap().remove(claim);
            let message = format!("{head}.{}", encoded(&json.to_string()));
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&ours.secret).unwrap();
            format!("{message}.{}", URL_SAFE_NO_PAD.encode(pair.sign(message.as_bytes())))
        };
        for claim in ["iss", "aud", "sub", "sid", "exp", "nbf"] {
            assert_eq!(refused(&without(claim)), Refusal::Foreign, "a token without {claim} is rejected");
        }
        for text in ["", ".", "..", "a.b.c", &format!("{head}.{body}"), &format!("{head}..{sign}"), &"a".repeat(10_000)]
        {
            assert_eq!(refused(text), Refusal::Foreign, "{text}");
        }
        assert!(verified(good.expose(), 7, lookup).is_ok());
    }
}
