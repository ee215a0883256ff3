//! Creates a certificate authority and node certificates, for clusters that have no authority of their own.
//!
//! Keys are ECDSA over P-256. They are wiped from memory after use, except for the copy inside the cryptography library.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    SanType, date_time_ymd,
};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use zeroize::Zeroizing;

use super::roles::Roles;
use super::x509;

/// Validity of an authority's certificate, in days.
pub const AUTHORITY_DAYS: u32 = 3_650;
/// Default validity of a node's certificate, in days: the usual limit for public certificates.
pub const NODE_DAYS: u32 = 397;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Certificates are backdated by this much, against clock skew.
const BACKDATED_BY: Duration = Duration::from_secs(60 * 60);
/// The start of the common name of every authority that [`Authority::new`] creates.
const NAME_PREFIX: &str = "gristmill authority ";
/// Names of the local machine, which every node's certificate contains.
const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Why a certificate could not be created.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The authority's certificate cannot be parsed.
    #[error("cannot read the authority's certificate: {0}")]
    Pem(pem::Error),
    /// The authority's certificate or key was not created by [`Authority::new`].
    #[error("this authority cannot sign: {0}; use the certificate and key that `certs init` created together")]
    Foreign(String),
    /// A name is not allowed in a certificate, or no key could be generated.
    #[error("cannot create the certificate: {0}")]
    Make(#[from] rcgen::Error),
}

/// A certificate and its key, in PEM.
#[derive(Debug)]
pub struct Pair {
    pub certificate: String,
    pub key: Zeroizing<String>,
}

impl Pair {
    fn new(certificate: String, key: &KeyPair) -> Self {
        Self { certificate, key: Zeroizing::new(key.serialize_pem()) }
    }
}

/// A certificate authority, with its key.
pub struct Authority {
    params: CertificateParams,
    key: Zeroizing<KeyPair>,
    certificate: CertificateDer<'static>,
}

impl Authority {
    /// Creates an authority that is valid from `now` for [`AUTHORITY_DAYS`]. Also returns its certificate and key.
    ///
    /// # Errors
    ///
    /// [`Error::Make`].
    pub fn new(now: SystemTime) -> Result<(Self, Pair), Error> {
        let key = Zeroizing::new(KeyPair::generate()?);
        // The random suffix gives each new authority a distinct name.
        let mut params = authority(&format!("{NAME_PREFIX}{:08x}", rand::random::<u32>()));
        set_validity(&mut params, now, AUTHORITY_DAYS);
        let signed = params.self_signed(&*key)?;
        let pair = Pair::new(signed.pem(), &key);
        Ok((Self { params, key, certificate: signed.der().clone() }, pair))
    }

    /// Loads an existing authority from its certificate and key in PEM.
    ///
    /// # Errors
    ///
    /// [`Error::Pem`]; [`Error::Foreign`] if the key cannot be read.
    pub fn of(certificate: &str, key: &str) -> Result<Self, Error> {
        let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(Error::Pem)?;
        let name = x509::Certificate::read(&certificate).unwrap_or_default().common_name;
        let key = KeyPair::from_pem(key).map_err(|e| Error::Foreign(format!("its key: {e}")))?;
        Ok(Self { params: authority(&name), key: Zeroizing::new(key), certificate })
    }

    /// Signs a certificate for a node with these roles, valid from `now` for `days` days. It contains `names` (hosts and IP
    /// addresses) and the names of the local machine.
    ///
    /// # Errors
    ///
    /// [`Error::Make`]; [`Error::Foreign`] if clients that trust this authority would reject the certificate.
    pub fn sign(&self, roles: Roles, names: &[String], now: SystemTime, days: u32) -> Result<Pair, Error> {
        let mut all_names = names.to_vec();
        for name in LOOPBACK_NAMES.map(String::from) {
            if !names.contains(&name) {
                all_names.push(name);
            }
        }

        let mut params = CertificateParams::new(all_names)?;
        for role in roles.names() {
            params.subject_alt_names.push(SanType::URI(role.try_into()?));
        }

        params.distinguished_name.push(DnType::CommonName, format!("gristmill {roles}"));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, now, days);
        let key = Zeroizing::new(KeyPair::generate()?);
        let signed = params.signed_by(&*key, &Issuer::from_params(&self.params, &*self.key))?;
        self.check(signed.der(), now).map_err(|e| Error::Foreign(e.to_string()))?;
        Ok(Pair::new(signed.pem(), &key))
    }

    /// Checks that clients that trust this authority would accept a certificate.
    fn check(&self, signed: &CertificateDer<'_>, now: SystemTime) -> Result<(), webpki::Error> {
        let anchors = [anchor_from_trusted_cert(&self.certificate)?];
        let algorithms = super::provider().signature_verification_algorithms.all;
        let now = UnixTime::since_unix_epoch(since_epoch(now));
        let signed = EndEntityCert::try_from(signed)?;
        let intermediates = [];
        let revocation = None;
        let verify_path = None;
        signed.verify_for_usage(
            algorithms,
            &anchors,
            &intermediates,
            now,
            KeyUsage::server_auth(),
            revocation,
            verify_path,
        )?;
        Ok(())
    }
}

/// Whether an authority that Gristmill did not create has issued a certificate. The caller must have verified the chain.
pub(super) fn has_foreign_issuer(certificate: &CertificateDer<'_>) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return false };
    let mut issuer_names = parsed.issuer().iter_common_name().filter_map(|name| name.as_str().ok());
    !issuer_names.any(|name| name.starts_with(NAME_PREFIX))
}

/// Parameters of an authority that can sign nodes' certificates, but no other authorities.
fn authority(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// Sets the validity period of a certificate.
fn set_validity(params: &mut CertificateParams, now: SystemTime, days: u32) {
    let date = |since| date_time_ymd(1970, 1, 1) + since;
    let now = since_epoch(now);
    params.not_before = date(now.saturating_sub(BACKDATED_BY));
    params.not_after = date(now + DAY * days);
}

fn since_epoch(now: SystemTime) -> Duration {
    now.duration_since(UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn der(pair: &Pair) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pair.certificate.as_bytes()).unwrap()
    }

    fn read(pair: &Pair) -> x509::Certificate {
        x509::Certificate::read(&der(pair)).unwrap()
    }

    #[test]
    fn a_signed_certificate_has_the_requested_names_roles_and_dates() {
        let now = UNIX_EPOCH + DAY * 20_000;
        let (authority, own) = Authority::new(now).unwrap();
        let names = ["m.example", "::1", "10.0.0.5"].map(String::from);
        let pair = authority.sign(Roles::BOTH, &names, now, 30).unwrap();
        let certificate = read(&pair);
        assert_eq!(certificate.subject, "CN=gristmill master and worker");
        let all =
            ["m.example", "::1", "10.0.0.5", "localhost", "127.0.0.1", "gristmill://master", "gristmill://worker"];
        assert_eq!(certificate.names, all);
        assert_eq!(
            (certificate.begins.as_str(), certificate.ends.as_str()),
            ("2024-10-03 23:00:00 UTC", "2024-11-03 00:00:00 UTC")
        );
        assert_eq!(Roles::of(&der(&pair)), Roles::BOTH);
        assert!(read(&own).common_name.starts_with("gristmill authority "));
        assert_eq!(read(&own).ends, "2034-10-02 00:00:00 UTC");
        assert!(pair.key.starts_with("-----BEGIN PRIVATE KEY-----"));
        assert!(authority.sign(Roles::MASTER, &["mästerei".into()], now, 1).is_err());
    }

    #[test]
    fn a_loaded_authority_signs_only_with_its_own_key() {
        let now = SystemTime::now();
        let (_, first) = Authority::new(now).unwrap();
        let (_, other) = Authority::new(now).unwrap();
        let again = Authority::of(&first.certificate, &first.key).unwrap();
        again.sign(Roles::MASTER, &[], now, NODE_DAYS).unwrap();
        let mixed = Authority::of(&first.certificate, &other.key).unwrap();
        assert!(matches!(mixed.sign(Roles::MASTER, &[], now, NODE_DAYS), Err(Error::Foreign(_))));
        assert!(Authority::of("", &first.key).is_err() && Authority::of(&first.certificate, "").is_err());
    }
}
