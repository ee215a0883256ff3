//! TLS for incoming and outgoing connections, from PEM files that may change while a node runs.
//!
//! Clones of a [`Tls`] share one configuration. Once `Tls::renew` has loaded new files, every new handshake uses them.
//! Open connections keep the old certificates.
//!
//! [`authority`] creates certificates, [`roles`] and [`x509`] read them, and `renew` watches their files.

pub mod authority;
pub(crate) mod renew;
pub mod roles;
pub mod x509;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use sha2::{Digest as _, Sha256};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig};
use zeroize::Zeroizing;

use roles::{Roles, WrongRole};
use x509::Certificate;

/// Why a certificate or key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("cannot read {} in {}: {source}", what, path.display())]
    Read {
        /// The expected content of the file.
        what: &'static str,
        path: PathBuf,
        source: pem::Error,
    },
    /// The file contains no certificate.
    #[error("no certificate found in {}; use a PEM file, with a line 'BEGIN CERTIFICATE'", .0.display())]
    Empty(PathBuf),
    /// The certificate and key do not match, or their type is not supported.
    #[error("cannot use {} with {}: {source}", cert.display(), key.display())]
    Pair { cert: PathBuf, key: PathBuf, source: rustls::Error },
    /// The authority's certificate cannot be used as a trust anchor.
    #[error("cannot use {} as an authority: {source}", path.display())]
    Authority { path: PathBuf, source: rustls::Error },
    /// The authority's certificates cannot be used to verify clients.
    #[error("cannot use {} as an authority: {source}", path.display())]
    Verifier { path: PathBuf, source: VerifierBuilderError },
    /// The certificate lacks a role of this node, so that other nodes would reject its calls.
    #[error(
        "{} lacks the role {}; add that URI to the certificate's names, as gristmill certs does",
        cert.display(),
        roles.names().collect::<Vec<_>>().join(" and ")
    )]
    Role {
        cert: PathBuf,
        /// The missing roles.
        roles: Roles,
    },
}

/// PEM files with the certificates of a node or client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    /// Certificates of the authority that signs the nodes' certificates.
    pub authority: PathBuf,
    /// The node's or client's own certificate with its intermediates, and its private key. Optional for a client.
    pub own: Option<(PathBuf, PathBuf)>,
    /// Roles that the certificate in `own` must contain: the node's roles, or none for a client.
    pub roles: Roles,
}

impl Files {
    /// Digest of the content of all files. For an unreadable file, the text of the error is hashed instead.
    fn digest(&self) -> [u8; 32] {
        let mut paths = vec![&self.authority];
        if let Some((cert, key)) = &self.own {
            paths.extend([cert, key]);
        }

        let mut hasher = Sha256::new();
        for path in paths {
            let digest: [u8; 32] = match std::fs::read(path).map(Zeroizing::new) {
                Ok(bytes) => Sha256::digest(&bytes).into(),
                Err(e) => Sha256::digest(e.to_string()).into(),
            };
            hasher.update(digest);
        }
        hasher.finalize().into()
    }
}

/// TLS configuration for both directions. Clones share it.
#[derive(Debug, Clone)]
pub struct Tls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    files: Files,
    /// Digest of the files at the last check, even if they were unusable.
    seen: Mutex<[u8; 32]>,
    configs: RwLock<Configs>,
}

/// The client-side and server-side TLS configurations for new connections.
#[derive(Debug, Clone)]
pub(super) struct Configs {
    pub(super) client: Arc<ClientConfig>,
    /// Configuration for incoming connections. `None` for a client.
    pub(super) server: Option<Arc<ServerConfig>>,
    /// Earliest expiry among the certificates of the node's own chain, in seconds since 1970.
    pub(super) ends_at: Option<u64>,
}

impl Tls {
    /// Reads certificates and keys.
    ///
    /// # Errors
    ///
    /// The file that cannot be used, and why.
    pub fn load(files: &Files) -> Result<Self, Error> {
        // Compute the digest first: if the files change while they are being read, the next `renew` notices.
        let seen = Mutex::new(files.digest());
        let configs = RwLock::new(Configs::load(files)?);
        Ok(Self(Arc::new(Shared { files: files.clone(), seen, configs })))
    }

    /// Loads the files if they have changed since the last check; otherwise returns `None`. Blocks while it reads the
    /// files.
    ///
    /// # Errors
    ///
    /// The file that cannot be used, and why. The old configuration stays in use, and the files are loaded again only after
    /// they change.
    pub(crate) fn renew(&self) -> Option<Result<(), Error>> {
        let shared = &self.0;
        let mut seen = shared.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let found = shared.files.digest();
        if *seen == found {
            return None;
        }
        *seen = found;
        let configs = match Configs::load(&shared.files) {
            Ok(configs) => configs,
            Err(e) => return Some(Err(e)),
        };
        *shared.configs.write().unwrap_or_else(PoisonError::into_inner) = configs;
        Some(Ok(()))
    }

    /// Checks that a server's verified certificate has the role `wanted`. Names alone prove nothing: nodes may share them.
    ///
    /// A client also accepts a proxy in front of the masters. Its certificate has no role, and comes from another
    /// authority than Gristmill's, such as a public one.
    pub(crate) fn check_server(&self, certificate: &CertificateDer<'_>, wanted: Roles) -> Result<(), WrongRole> {
        let found = Roles::of(certificate);
        if found.has_any(wanted) {
            return Ok(());
        }

        let is_client = self.0.files.roles == Roles::NONE;
        let is_proxy = found == Roles::NONE && authority::has_foreign_issuer(certificate);
        if is_client && is_proxy { Ok(()) } else { Err(WrongRole { wanted, found }) }
    }

    pub(super) fn files(&self) -> &Files {
        &self.0.files
    }

    /// Returns the configurations for a handshake that begins now.
    pub(super) fn configs(&self) -> Configs {
        self.0.configs.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let failed = |source| Error::Read { what: "a certificate", path: path.into(), source };
    let entries = CertificateDer::pem_file_iter(path).map_err(failed)?;
    let found = entries.collect::<Result<Vec<_>, _>>().map_err(failed)?;
    if found.is_empty() { Err(Error::Empty(path.into())) } else { Ok(found) }
}

fn authorities(path: &Path) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|source| Error::Authority { path: path.into(), source })?;
    }
    Ok(Arc::new(roots))
}

impl Configs {
    fn load(files: &Files) -> Result<Self, Error> {
        let roots = authorities(&files.authority)?;
        let authority_error = |source| Error::Authority { path: files.authority.clone(), source };
        let provider = Arc::new(provider());
        let client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(authority_error)?
            .with_root_certificates(roots.clone());
        let Some((cert, key)) = &files.own else {
            let mut client = client.with_no_client_auth();
            client.alpn_protocols = vec![b"h2".to_vec()];
            return Ok(Self { client: Arc::new(client), server: None, ends_at: None });
        };

        let chain = certificates(cert)?;
        let certified_roles = chain.first().map_or(Roles::NONE, Roles::of);
        let missing_roles = certified_roles.lacks(files.roles);
        if missing_roles != Roles::NONE {
            return Err(Error::Role { cert: cert.clone(), roles: missing_roles });
        }

        let parsed = chain.iter().filter_map(|der| Certificate::read(der));
        let ends_at = parsed.map(|certificate| certificate.ends_at).min();
        let read_error = |source| Error::Read { what: "a private key", path: key.clone(), source };
        let secret = PrivateKeyDer::from_pem_file(key).map_err(read_error)?;
        let pair_error = |source| Error::Pair { cert: cert.clone(), key: key.clone(), source };
        let mut client = client.with_client_auth_cert(chain.clone(), secret.clone_key()).map_err(pair_error)?;
        client.alpn_protocols = vec![b"h2".to_vec()];
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).allow_unauthenticated();
        let verifier = verifier.build().map_err(|source| Error::Verifier { path: files.authority.clone(), source })?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(authority_error)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, secret)
            .map_err(pair_error)?;
        server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Self { client: Arc::new(client), server: Some(Arc::new(server)), ends_at })
    }
}

/// The cryptography provider for all connections.
#[allow(deprecated, reason = "ring has no post-quantum key exchange; see SECURITY.md")]
pub(crate) fn provider() -> CryptoProvider {
    ring::default_provider()
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::SystemTime;

    use tokio::net::{TcpListener, TcpStream};
    use tonic::transport::server::Connected as _;

    use super::authority::{Authority, NODE_DAYS};
    use super::*;
    use crate::net::wire::{PeerIdentity, Wire};

    /// Creates an authority and its certificate.
    pub(in super::super) fn authority() -> (Authority, String) {
        let (authority, own) = Authority::new(SystemTime::now()).unwrap();
        (authority, own.certificate)
    }

    /// A folder with a node's certificate files.
    pub(in super::super) struct Folder(tempfile::TempDir);

    impl Folder {
        pub(in super::super) fn new() -> Self {
            Self(tempfile::tempdir().unwrap())
        }

        pub(in super::super) fn files(&self, roles: Roles) -> Files {
            let path = |name| self.0.path().join(name);
            Files { authority: path("ca.pem"), own: Some((path("own.pem"), path("own-key.pem"))), roles }
        }

        pub(in super::super) fn write(&self, name: &str, text: &str) {
            let new = self.0.path().join("new");
            std::fs::write(&new, text).unwrap();
            std::fs::rename(new, self.0.path().join(name)).unwrap();
        }

        /// Writes the authority's certificate, and a new certificate and key that it signed.
        pub(in super::super) fn put(&self, (authority, own): &(Authority, String), roles: Roles) {
            let pair = authority.sign(roles, &[], SystemTime::now(), NODE_DAYS).unwrap();
            self.write("ca.pem", own);
            self.write("own.pem", &pair.certificate);
            self.write("own-key.pem", &pair.key);
        }

        fn load(&self) -> Tls {
            Tls::load(&self.files(Roles::NONE)).unwrap()
        }
    }

    /// Connects a client to a server. Returns what the server learned about the client, or `None` if either side rejects
    /// the other.
    async fn shaken(server: &Tls, client: &Tls) -> Option<PeerIdentity> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let stream = TcpStream::connect(&address).await.unwrap();
        let (taken, _) = listener.accept().await.unwrap();
        let (server, client) = (Wire::Tls(server.clone()), Wire::Tls(client.clone()));
        let (server, client) = tokio::join!(server.accept(taken), client.connect(stream, &address, Roles::MASTER));
        // Read the peer's address while the client is still connected. It is unavailable afterwards.
        let shown = server.ok().map(|stream| stream.connect_info());
        client.ok().and(shown)
    }

    #[tokio::test]
    async fn the_server_sees_the_clients_certificate_and_roles() {
        let (server, client, authority) = (Folder::new(), Folder::new(), authority());
        server.put(&authority, Roles::MASTER);
        for roles in [Roles::NONE, Roles::MASTER, Roles::WORKER, Roles::BOTH] {
            client.put(&authority, roles);
            let shown = shaken(&server.load(), &client.load()).await.unwrap();
            assert_eq!((shown.tls, shown.certificate, shown.roles), (true, true, roles));
            assert!(shown.peer.is_some_and(|peer| peer.ip().is_loopback()));
        }
        let nobody = Tls::load(&Files { own: None, ..client.files(Roles::NONE) }).unwrap();
        let shown = shaken(&server.load(), &nobody).await.unwrap();
        assert_eq!((shown.tls, shown.certificate, shown.roles), (true, false, Roles::NONE));
    }

    #[tokio::test]
    async fn certificates_of_another_authority_are_rejected_on_both_sides() {
        let (server, client, other) = (Folder::new(), Folder::new(), authority());
        server.put(&authority(), Roles::MASTER);
        client.put(&other, Roles::MASTER);
        assert!(shaken(&server.load(), &client.load()).await.is_none());
        // Let the client trust the server's authority. The server must still reject the client, whose certificate is
        // from another authority.
        let both = std::fs::read_to_string(server.0.path().join("ca.pem")).unwrap() + &other.1;
        client.write("ca.pem", &both);
        assert!(shaken(&server.load(), &client.load()).await.is_none());
        server.write("ca.pem", &both);
        assert!(shaken(&server.load(), &client.load()).await.is_some());
    }

    #[tokio::test]
    async fn renew_loads_new_files_for_both_directions_and_ignores_broken_ones() {
        let (server, client, old, new) = (Folder::new(), Folder::new(), authority(), authority());
        server.put(&old, Roles::MASTER);
        client.put(&old, Roles::WORKER);
        let (serving, asking) = (Tls::load(&server.files(Roles::MASTER)).unwrap(), client.load());
        // Clones share the configuration.
        let (holder, asker) = (serving.clone(), asking.clone());
        assert!(serving.renew().is_none());
        assert!(shaken(&holder, &asker).await.is_some());

        server.put(&new, Roles::MASTER);
        client.put(&new, Roles::WORKER);
        assert!(matches!(serving.renew(), Some(Ok(()))) && serving.renew().is_none());
        assert!(shaken(&holder, &asker).await.is_none(), "the client still uses the old certificates");
        assert!(matches!(asking.renew(), Some(Ok(()))));
        assert!(shaken(&holder, &asker).await.is_some());

        // Three broken updates, in turn: a key that does not match, a certificate without the master role, and a
        // missing file.
        server.write("own-key.pem", &new.0.sign(Roles::MASTER, &[], SystemTime::now(), 1).unwrap().key);
        assert!(matches!(serving.renew(), Some(Err(Error::Pair { .. }))) && serving.renew().is_none());
        server.put(&new, Roles::WORKER);
        assert!(matches!(serving.renew(), Some(Err(Error::Role { .. }))) && serving.renew().is_none());
        std::fs::remove_file(server.0.path().join("own.pem")).unwrap();
        assert!(matches!(serving.renew(), Some(Err(Error::Read { .. }))) && serving.renew().is_none());
        assert!(shaken(&holder, &asker).await.is_some());
    }
}
