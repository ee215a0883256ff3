//! Explains why calls to an address fail. gRPC errors hide the cause, so this module opens its own connection, sends
//! the HTTP/2 preface, and examines the first bytes of the response.

use std::io::{self, ErrorKind};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::rustls::{CertificateError, Error as TlsError};

use crate::net::connector::Connector;
use crate::net::wire::{Plain, Wire};
use crate::tls::roles::WrongRole;

/// A client's first bytes in HTTP/2: the preface and an empty SETTINGS frame (RFC 9113, 3.4).
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// Type of a SETTINGS frame, with which a server answers.
const SETTINGS: u8 = 4;
/// Type of a TLS record with an alert (RFC 8446, 5.1).
const ALERT: u8 = 21;
/// The byte that follows the type in every TLS record.
const TLS_MAJOR_VERSION: u8 = 3;

/// Why an address cannot be used.
#[derive(Debug)]
pub(crate) struct Failure {
    /// What is wrong and what to do, in one line.
    pub(crate) why: String,
    /// Whether the problem may be temporary, because a master that is still starting would cause the same symptom.
    pub(super) is_temporary: bool,
}

impl Failure {
    pub(super) fn temporary(why: String) -> Self {
        Self { why, is_temporary: true }
    }

    pub(super) fn permanent(why: String) -> Self {
        Self { why, is_temporary: false }
    }
}

/// Diagnoses connections to an address. `None` if they work. `advice` is added to the message if nothing listens there.
pub(crate) async fn diagnose(connector: &Connector, address: &str, advice: &str) -> Option<Failure> {
    let greeted = async {
        let mut stream = connector.open(address).await?;
        let mut first = [0; 4];
        // Ignore write errors: a server that has closed the connection may have sent its reason first.
        let _ = stream.write_all(GREETING).await;
        let _ = stream.flush().await;
        stream.read_exact(&mut first).await.map(|_| first)
    };

    let failure = match greeted.await {
        Ok([0, _, _, SETTINGS]) => return None,
        Ok([ALERT, TLS_MAJOR_VERSION, ..]) => Failure::permanent(format!(
            "{address} accepts only TLS; name the authority that signed its certificate with --tls-ca FILE"
        )),
        Ok(_) => Failure::permanent(format!("the server at {address} is not a master; check the host and the port")),
        Err(e) if e.get_ref().is_some_and(|cause| cause.is::<WrongRole>()) => Failure::permanent(format!(
            "{address} is not a master: {e}; check the address, or give the server a certificate with gristmill://master"
        )),
        Err(e) => {
            let tls_error = e.get_ref().and_then(|cause| cause.downcast_ref::<TlsError>());
            match (tls_error, &connector.wire) {
                (Some(tls_error), Wire::Tls(tls)) => {
                    Failure::permanent(explain_tls_error(tls_error, address, tls.files()))
                }
                _ => explain_network_error(&e, address, &connector.wire, advice),
            }
        }
    };
    Some(failure)
}

fn explain_tls_error(e: &TlsError, address: &str, files: &crate::tls::Files) -> String {
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, UnknownIssuer};
    match (e, &files.own) {
        (TlsError::InvalidCertificate(UnknownIssuer | BadSignature), _) => format!(
            "the authority in {} did not sign the certificate of {address}; use this cluster's authority as --tls-ca",
            files.authority.display()
        ),
        (TlsError::InvalidCertificate(e @ (NotValidForName | NotValidForNameContext { .. })), _) => {
            format!("{address} has a {e}; use such a name, or add this one with `gristmill certs issue --name`")
        }
        (TlsError::InvalidCertificate(e), _) => {
            format!("the certificate of {address} is invalid: {e}; check it with `gristmill certs show`")
        }
        (TlsError::InvalidMessage(_), _) => {
            format!("{address} does not use TLS; leave out https:// and the --tls flags")
        }
        (TlsError::AlertReceived(alert), Some((cert, _))) => format!(
            "{address} rejected the certificate {} ({alert:?}); use a valid one that the cluster's authority signed",
            cert.display()
        ),
        _ => format!("the TLS handshake with {address} failed: {e}; check the host and the port"),
    }
}

fn explain_network_error(e: &io::Error, address: &str, wire: &Wire, advice: &str) -> Failure {
    match (e.kind(), wire) {
        (ErrorKind::ConnectionRefused, _) => Failure::temporary(format!("nothing listens at {address}; {advice}")),
        (ErrorKind::TimedOut | ErrorKind::HostUnreachable, _) => {
            Failure::temporary(format!("cannot reach {address}: {e}; check the address, and firewalls on the way"))
        }
        (ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset, Wire::Plain(Plain { nodes: Some(_), .. })) => {
            Failure::permanent(format!("{address} closed the connection; give all nodes the same --node-secret"))
        }

        // A port forward accepts and then closes connections while the server behind it is starting.
        (ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe, _) => Failure::temporary(
            format!("{address} closed the connection without an answer; check the address and the --tls flags"),
        ),
        _ => Failure::permanent(format!("cannot connect to {address}: {e}; check the address")),
    }
}
