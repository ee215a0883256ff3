//! Checks when the certificates of masters and workers expire. It uses only the public parts of their Secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{PodSpec, Secret};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use x509_parser::pem::Pem;

use super::{Finding, Lookup};

const CHECK: &str = "certificates";
/// Warn this long before a certificate expires.
const WARNING_PERIOD: SignedDuration = SignedDuration::from_hours(30 * 24);
const RENEW: &str = "renew it: see \"Renew certificates\" in k8s/operations.md";
/// The pod of `helm test` may not read Secrets. The chart mounts their certificates here, in a folder for each Secret.
pub(super) const MOUNTED: &str = "/etc/gristmill/certificates";

/// The Secrets that these pods mount as their volume `tls`.
pub(super) fn secrets_of<'p>(pods: impl Iterator<Item = &'p PodSpec>) -> BTreeSet<String> {
    let volumes = pods.flat_map(|pod| pod.volumes.iter().flatten());
    let tls_volumes = volumes.filter(|volume| volume.name == "tls");
    tls_volumes.filter_map(|volume| volume.secret.as_ref()?.secret_name.clone()).collect()
}

/// The public parts of a Secret, if they are mounted in `folder`.
pub(super) fn mounted(folder: &Path) -> Option<Secret> {
    let mut data = BTreeMap::new();
    for key in ["tls.crt", "ca.crt"] {
        let bytes = std::fs::read(folder.join(key)).ok()?;
        data.insert(key.to_string(), ByteString(bytes));
    }
    Some(Secret { data: Some(data), ..Secret::default() })
}

/// Expiry time of the certificates that `secret` stores under `key`. For a chain this is the earliest expiry, because a
/// node needs every certificate in it. For `ca.crt` it is the latest, because one valid CA is enough.
fn expiry(secret: &Secret, key: &str) -> Option<Timestamp> {
    let ByteString(text) = secret.data.as_ref()?.get(key)?;
    let pems = Pem::iter_from_buffer(text).map_while(Result::ok);
    let expiries = pems.filter_map(|pem| {
        let certificate = pem.parse_x509().ok()?;
        Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
    });
    if key == "ca.crt" { expiries.max() } else { expiries.min() }
}

pub(super) fn judge(name: &str, secret: Lookup<Secret>, now: Timestamp) -> Finding {
    let subject = format!("the Secret {name}");
    let missing = || Finding::bad(CHECK, format!("{subject} is missing"), "run `helm upgrade`, or create it");
    let secret = match secret.or_finding(CHECK, &subject, missing) {
        Ok(secret) => secret,
        Err(finding) => return finding,
    };

    // `None` sorts first, so a missing certificate is reported before any expiry.
    let chain = (expiry(&secret, "tls.crt"), "tls.crt");
    let authority = (expiry(&secret, "ca.crt"), "ca.crt");
    let (earliest, key) = chain.min(authority);
    let Some(expires) = earliest else {
        return Finding::bad(CHECK, format!("{subject} has no certificate in {key}"), RENEW);
    };

    let describe = |verb| format!("{key} of {subject} {verb} {}", expires.strftime("%F"));
    match expires.duration_since(now) {
        remaining if remaining.is_negative() => Finding::bad(CHECK, describe("expired on"), RENEW),
        remaining if remaining < WARNING_PERIOD => Finding::warning(CHECK, describe("expires on"), RENEW),
        _ => Finding::good(CHECK, describe("is valid until")),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;
    use crate::doctor::Verdict;

    /// Certificates that expire at the start of these months of 2030.
    fn pem(months: &[u8]) -> String {
        let one = |month: &u8| {
            let mut params = CertificateParams::default();
            params.not_after = date_time_ymd(2030, *month, 1);
            params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
        };
        months.iter().map(one).collect()
    }

    #[test]
    fn the_certificate_that_expires_first_decides() {
        for (own, authorities, verdict, what) in [
            (&[9][..], &[1, 12][..], Verdict::Good, "tls.crt of the Secret s is valid until 2030-09-01"),
            (&[6], &[12], Verdict::Warning, "tls.crt of the Secret s expires on 2030-06-01"),
            (&[9, 5], &[12], Verdict::Bad, "tls.crt of the Secret s expired on 2030-05-01"),
            (&[9], &[2], Verdict::Bad, "ca.crt of the Secret s expired on 2030-02-01"),
            (&[], &[12], Verdict::Bad, "the Secret s has no certificate in tls.crt"),
        ] {
            let folder = tempfile::tempdir().unwrap();
            assert!(mounted(folder.path()).is_none());
            std::fs::write(folder.path().join("tls.crt"), pem(own)).unwrap();
            std::fs::write(folder.path().join("ca.crt"), pem(authorities)).unwrap();
            let secret = Lookup::Found(mounted(folder.path()).unwrap());
            let found = judge("s", secret, "2030-05-20T00:00:00Z".parse().unwrap());
            assert_eq!((found.verdict, &*found.what), (verdict, what));
        }
    }
}
