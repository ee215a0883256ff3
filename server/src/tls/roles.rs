//! The roles that a certificate grants its holder: master, worker, or both. Each role is a URI among the certificate's
//! subject alternative names.
//!
//! Signatures are not checked here: the caller has already verified the certificate's chain.

use std::fmt;

use tokio_rustls::rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

/// The URI in certificates of masters.
const MASTER: &str = "gristmill://master";
/// The URI in certificates of workers.
const WORKER: &str = "gristmill://worker";

/// A server's certificate lacks the role of the node that the caller wants to reach.
#[derive(Debug, thiserror::Error)]
#[error("the server's certificate lacks the role {wanted}; its roles: {found}")]
pub(crate) struct WrongRole {
    pub(crate) wanted: Roles,
    pub(crate) found: Roles,
}

/// A set of node roles: none, master, worker, or both.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Roles {
    master: bool,
    worker: bool,
}

impl Roles {
    /// No role: a client.
    pub const NONE: Self = Self { master: false, worker: false };
    pub const MASTER: Self = Self { master: true, worker: false };
    pub const WORKER: Self = Self { master: false, worker: true };
    /// A process that is both master and worker.
    pub const BOTH: Self = Self { master: true, worker: true };

    /// Reads the roles from a certificate. Other names are ignored, and an unreadable certificate has no roles.
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        let Ok(parsed) = EndEntityCert::try_from(certificate) else { return Self::NONE };
        let mut roles = Self::NONE;
        for name in parsed.valid_uri_names() {
            match name {
                MASTER => roles.master = true,
                WORKER => roles.worker = true,
                _ => {}
            }
        }
        roles
    }

    /// Whether these roles include at least one role of `wanted`.
    pub(crate) fn has_any(self, wanted: Self) -> bool {
        (self.master && wanted.master) || (self.worker && wanted.worker)
    }

    /// The roles of `wanted` that `self` does not include.
    pub(crate) fn lacks(self, wanted: Self) -> Self {
        Self { master: wanted.master && !self.master, worker: wanted.worker && !self.worker }
    }

    /// The URIs that represent these roles in a certificate.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let master = self.master.then_some(MASTER);
        let worker = self.worker.then_some(WORKER);
        master.into_iter().chain(worker)
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.master, self.worker) {
            (true, true) => "master and worker",
            (true, false) => "master",
            (false, true) => "worker",
            (false, false) => "none",
        })
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, SanType};

    use super::*;

    fn named(names: &[&str]) -> Roles {
        let mut params = CertificateParams::new(vec!["m".to_string()]).unwrap();
        let uris = names.iter().map(|name| SanType::URI((*name).try_into().unwrap()));
        params.subject_alt_names.extend(uris);
        Roles::of(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
    }

    #[test]
    fn only_the_exact_uris_are_roles() {
        let cases: [(&[&str], Roles); 6] = [
            (&[], Roles::NONE),
            (&["gristmill://master"], Roles::MASTER),
            (&["spiffe://example/x", "gristmill://worker"], Roles::WORKER),
            (&["gristmill://worker", "gristmill://master", "gristmill://worker"], Roles::BOTH),
            (&["gristmill://master/", "gristmill://masters", "gristmill:master", "https://master"], Roles::NONE),
            (&["GRISTMILL://MASTER", "gristmill://operator"], Roles::NONE),
        ];
        for (names, roles) in cases {
            assert_eq!(named(names), roles, "{names:?}");
        }
        assert_eq!(Roles::of(&CertificateDer::from(vec![0x30, 0x82, 0xff])), Roles::NONE);
        // A host name does not give a role.
        let params = CertificateParams::new(vec!["master".to_string()]).unwrap();
        assert_eq!(Roles::of(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der()), Roles::NONE);
    }

    #[test]
    fn has_any_needs_one_common_role_and_lacks_returns_missing_roles() {
        let all = [Roles::NONE, Roles::MASTER, Roles::WORKER, Roles::BOTH];
        let any = |roles: Roles| all.map(|of| roles.has_any(of));
        assert_eq!(any(Roles::NONE), [false; 4]);
        assert_eq!(any(Roles::WORKER), [false, false, true, true]);
        assert_eq!(any(Roles::BOTH), [false, true, true, true]);
        assert_eq!(all.map(|of| Roles::MASTER.lacks(of)), [Roles::NONE, Roles::NONE, Roles::WORKER, Roles::WORKER]);
        assert_eq!(Roles::BOTH.names().collect::<Vec<_>>(), [MASTER, WORKER]);
    }
}
