//! Plain and TLS 1.3 connections between nodes and clients, and the peer's authenticated identity.
//!
//! With TLS, a node also presents its certificate when it connects, and a server accepts only certificates from the
//! cluster's certificate authority. A caller sends nothing to a server whose certificate lacks the expected role. On
//! plain connections, a node that has the node secret first sends a proof that it knows the secret. Clients need neither
//! a certificate nor the secret. `guard` decides who may make which call.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::{InvalidDnsNameError, ServerName};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tonic::transport::server::Connected;

use super::address;
use crate::tls::Tls;
use crate::tls::roles::Roles;

/// First bytes of a plain connection from a node. No HTTP request starts with these bytes.
const NODE_MARKER: &[u8; 8] = b"\0gmnode1";
/// Bytes of the proof that a node knows the secret.
const PROOF_BYTES: usize = 32;

/// Whether and how connections are secured.
#[derive(Debug, Clone)]
pub enum Wire {
    /// Not encrypted.
    Plain(Plain),
    Tls(Tls),
}

/// Settings of plain connections.
#[derive(Debug, Clone, Copy, Default)]
pub struct Plain {
    /// Whether the user has allowed plain connections to and from other machines.
    pub beyond: bool,
    /// The proof that nodes of the cluster must send. If unset, every peer is trusted as a node.
    pub nodes: Option<Proof>,
}

/// Proves that a node knows the cluster's secret. The proof is a plain digest, so anybody who can read the connection
/// can reuse it.
#[derive(Clone, Copy)]
pub struct Proof([u8; PROOF_BYTES]);

impl Proof {
    pub fn of(secret: &[u8]) -> Self {
        Self(Sha256::new().chain_update(b"gristmill node").chain_update(secret).finalize().into())
    }
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Proof")
    }
}

impl Default for Wire {
    fn default() -> Self {
        Self::LOOPBACK
    }
}

impl Wire {
    /// Plain connections on this machine only. Every peer is trusted as a node.
    pub const LOOPBACK: Self = Self::Plain(Plain { beyond: false, nodes: None });
    /// Plain connections to any machine. Every peer is trusted as a node.
    pub const INSECURE: Self = Self::Plain(Plain { beyond: true, nodes: None });

    /// Checks that a node may connect to an address, or listen at it.
    ///
    /// # Errors
    ///
    /// [`address::Error`].
    pub fn check(&self, address: &str) -> Result<(), address::Error> {
        let is_loopback_only = matches!(self, Self::Plain(Plain { beyond: false, .. }));
        address::check_plain(address, !is_loopback_only)
    }

    /// Performs the server's side of the handshake on an accepted connection.
    ///
    /// # Errors
    ///
    /// The connection or the handshake fails.
    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<Stream> {
        match self {
            Self::Tls(tls) => {
                let Some(config) = tls.configs().server else {
                    return Err(io::Error::other("this node has no certificate for incoming connections"));
                };
                let stream = TlsAcceptor::from(config).accept(stream).await?;
                Ok(Stream::Tls(Box::new(stream.into())))
            }
            Self::Plain(plain) => plain.accept(stream).await,
        }
    }

    /// Performs the client's side of the handshake on a connection to `address`, where a node with `role` must answer.
    ///
    /// # Errors
    ///
    /// The connection or the handshake fails, or the server's certificate lacks the role.
    pub(crate) async fn connect(&self, stream: TcpStream, address: &str, role: Roles) -> io::Result<Stream> {
        let tls = match self {
            Self::Plain(plain) => return plain.connect(stream).await,
            Self::Tls(tls) => tls,
        };

        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_string();
        let name = ServerName::try_from(host).map_err(|e: InvalidDnsNameError| io::Error::other(e))?;
        let stream = TlsConnector::from(tls.configs().client).connect(name, stream).await?;

        let (_, session) = stream.get_ref();
        let certificate = session.peer_certificates().and_then(|chain| chain.first());
        let certificate = certificate.ok_or_else(|| io::Error::other("the server presented no certificate"))?;
        tls.check_server(certificate, role).map_err(io::Error::other)?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }
}

impl Plain {
    async fn connect(self, mut stream: TcpStream) -> io::Result<Stream> {
        if let Some(Proof(proof)) = self.nodes {
            let greeting = [&NODE_MARKER[..], &proof].concat();
            stream.write_all(&greeting).await?;
        }
        Ok(Stream::Plain(stream, Roles::NONE))
    }

    /// Tells nodes from clients by the first byte. Waiting for it cannot deadlock, because both send data before the
    /// server does.
    async fn accept(self, mut stream: TcpStream) -> io::Result<Stream> {
        // Differs from the marker's first byte, in case the peer closes the connection without sending any.
        let mut first = [0xff];
        stream.peek(&mut first).await?;
        if first == NODE_MARKER[..1] {
            let mut marker = [0; NODE_MARKER.len()];
            let mut proof = [0; PROOF_BYTES];
            stream.read_exact(&mut marker).await?;
            stream.read_exact(&mut proof).await?;
            let is_proven = self.nodes.is_none_or(|Proof(expected)| expected.ct_eq(&proof).into());
            if marker != *NODE_MARKER || !is_proven {
                return Err(io::Error::other(
                    "the caller has a different node secret, and is not a node of this cluster",
                ));
            }
            return Ok(Stream::Plain(stream, Roles::BOTH));
        }

        let roles = if self.nodes.is_some() { Roles::NONE } else { Roles::BOTH };
        Ok(Stream::Plain(stream, roles))
    }
}

/// Proven identity of a connection's peer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PeerIdentity {
    /// Whether the connection is TLS.
    pub tls: bool,
    /// Whether the peer presented a certificate. If so, the handshake has verified that the cluster's authority signed
    /// it.
    pub certificate: bool,
    /// The peer's roles, from its certificate or because it knows the cluster's secret.
    pub roles: Roles,
    /// The peer's address. `None` if the socket was already disconnected.
    pub peer: Option<SocketAddr>,
}

impl PeerIdentity {
    /// Explains why the peer may not make calls that require one of the roles in `required`.
    pub(crate) fn lacks(&self, required: Roles) -> String {
        if !self.tls {
            return "the caller did not prove that it knows the node secret".into();
        }
        if !self.certificate {
            return "the caller presented no certificate".into();
        }

        let wanted: Vec<String> = required.names().map(|name| format!("'{name}'")).collect();
        let wanted = wanted.join(" or ");
        let present = self.roles.names().next().map_or("no role".to_string(), |name| format!("only '{name}'"));
        format!("the certificate lacks the role {wanted}, and has {present}")
    }
}

/// A plain or encrypted connection.
#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream, Roles),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Connected for Stream {
    type ConnectInfo = PeerIdentity;

    fn connect_info(&self) -> PeerIdentity {
        match self {
            Self::Plain(stream, roles) => {
                PeerIdentity { roles: *roles, peer: stream.peer_addr().ok(), ..PeerIdentity::default() }
            }
            Self::Tls(stream) => {
                let (tcp, tls) = stream.get_ref();
                // The first certificate is the peer's own. The others are intermediates.
                let leaf = tls.peer_certificates().and_then(|chain| chain.first());
                let roles = leaf.map_or(Roles::NONE, Roles::of);
                PeerIdentity { tls: true, certificate: leaf.is_some(), roles, peer: tcp.peer_addr().ok() }
            }
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_read(cx, into),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, into),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_write(cx, from),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, from),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        from: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_write_vectored(cx, from),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, from),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream, _) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn denials_say_which_certificate_role_or_secret_is_missing() {
        let shown = |roles: Roles| PeerIdentity { tls: true, certificate: true, roles, peer: None };
        let line = "the certificate lacks the role 'gristmill://master', and has only 'gristmill://worker'";
        assert_eq!(shown(Roles::WORKER).lacks(Roles::MASTER), line);
        let line = "the certificate lacks the role 'gristmill://master' or 'gristmill://worker', and has no role";
        assert_eq!(shown(Roles::NONE).lacks(Roles::BOTH), line);
        let silent = PeerIdentity { certificate: false, ..shown(Roles::NONE) };
        assert_eq!(silent.lacks(Roles::BOTH), "the caller presented no certificate");
        assert_eq!(
            PeerIdentity::default().lacks(Roles::BOTH),
            "the caller did not prove that it knows the node secret"
        );
    }

    /// The roles that a server with secret `here` gives to a client with secret `there`. `None` if it rejects the
    /// connection.
    async fn taken(here: Option<&[u8]>, there: Option<&[u8]>) -> Option<Roles> {
        let plain = |secret: Option<&[u8]>| Plain { beyond: false, nodes: secret.map(Proof::of) };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut theirs = plain(there).connect(tcp).await.unwrap();
        theirs.write_all(b"GET").await.unwrap();
        let mut ours = plain(here).accept(listener.accept().await.unwrap().0).await.ok()?;
        let mut rest = [0; 3];
        ours.read_exact(&mut rest).await.unwrap();
        assert_eq!(&rest, b"GET", "the data after the proof is preserved");
        Some(ours.connect_info().roles)
    }

    #[tokio::test]
    async fn nodes_prove_the_secret_on_plain_connections() {
        let (one, other) = (Some(&b"one"[..]), Some(&b"other"[..]));
        assert_eq!(taken(one, one).await, Some(Roles::BOTH));
        assert_eq!(taken(one, other).await, None);
        assert_eq!(taken(one, None).await, Some(Roles::NONE));
        assert_eq!(taken(None, None).await, Some(Roles::BOTH));
        assert_eq!(taken(None, one).await, Some(Roles::BOTH));
        assert_eq!(format!("{:?}", Proof::of(b"one")), "Proof");
    }
}
