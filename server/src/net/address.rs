//! Checks addresses of nodes, which have the form HOST:PORT.
//!
//! Unencrypted ("plain") connections are limited to this machine, unless the user allows other addresses.

use std::net::{IpAddr, SocketAddr};

/// Why an address is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The address does not have the form HOST:PORT.
    #[error("'{0}' is not an address; write it as HOST:PORT, as in 10.0.0.5:7070, [::1]:7070 or master-0:7070")]
    Form(String),
    /// The address is on another machine, and a plain connection would expose the data to the network.
    #[error(
        "'{0}' is on another machine, and the connection would be unencrypted; use TLS, or allow it with --insecure"
    )]
    Plain(String),
    /// The address is a wildcard such as 0.0.0.0, to which other nodes cannot connect.
    #[error("'{0}' is not an address that other nodes can connect to; name one with --advertise HOST:PORT")]
    Wildcard(String),
}

/// Returns the address at which other nodes reach this one: `configured` if given, else the listen address. Port 0 in
/// `configured` is replaced by the listener's port.
///
/// # Errors
///
/// [`Error::Wildcard`] if the result is a wildcard address; [`Error::Form`] if `configured` is malformed.
pub(crate) fn advertised(configured: Option<&str>, listens: SocketAddr) -> Result<String, Error> {
    let Some(configured) = configured else {
        if listens.ip().is_unspecified() {
            return Err(Error::Wildcard(listens.to_string()));
        }
        return Ok(listens.to_string());
    };

    match configured.rsplit_once(':') {
        None => Err(Error::Form(configured.to_string())),
        Some(("0.0.0.0" | "[::]", _)) => Err(Error::Wildcard(configured.to_string())),
        Some((host, "0")) => Ok(format!("{host}:{}", listens.port())),
        Some(_) => Ok(configured.to_string()),
    }
}

/// Rejects addresses of other machines, unless `insecure` allows plain connections to them. `localhost` is the only
/// host name that is treated as local, because DNS could resolve any other name to another machine.
///
/// # Errors
///
/// [`Error::Form`] or [`Error::Plain`].
pub(crate) fn check_plain(address: &str, insecure: bool) -> Result<(), Error> {
    let malformed = || Error::Form(address.to_string());
    let (host, port) = address.rsplit_once(':').ok_or_else(malformed)?;
    port.parse::<u16>().map_err(|_| malformed())?;
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let ip = match bracketed {
        Some(ipv6) => {
            let ip = ipv6.parse().map_err(|_| malformed())?;
            Some(IpAddr::V6(ip))
        }
        None => {
            let socket_ip = host.parse::<SocketAddr>().ok().map(|socket| socket.ip());
            socket_ip.or(host.parse().ok())
        }
    };

    match ip {
        // Require brackets around an IPv6 address. Without them, its last group could be mistaken for the port.
        Some(IpAddr::V6(_)) if !host.starts_with('[') => Err(malformed()),
        Some(ip) if ip.is_loopback() || insecure => Ok(()),
        None if !is_name(host) => Err(malformed()),
        None if host == "localhost" || insecure => Ok(()),
        _ => Err(Error::Plain(address.to_string())),
    }
}

fn is_name(host: &str) -> bool {
    !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_addresses_are_not_advertised() {
        let (here, everywhere) = ("127.0.0.1:7".parse().unwrap(), "0.0.0.0:7".parse().unwrap());
        let wildcard = |text: &str| Err(Error::Wildcard(text.to_string()));
        assert_eq!(advertised(None, here), Ok("127.0.0.1:7".into()));
        assert_eq!(advertised(None, everywhere), wildcard("0.0.0.0:7"));
        assert_eq!(advertised(None, "[::]:7".parse().unwrap()), wildcard("[::]:7"));
        assert_eq!(advertised(Some("master-0:9"), everywhere), Ok("master-0:9".into()));
        assert_eq!(advertised(Some("master-0:0"), everywhere), Ok("master-0:7".into()));
        assert_eq!(advertised(Some("0.0.0.0:9"), here), wildcard("0.0.0.0:9"));
        assert_eq!(advertised(Some("[::]:0"), here), wildcard("[::]:0"));
        assert_eq!(advertised(Some("master-0"), here), Err(Error::Form("master-0".into())));
    }

    #[test]
    fn plain_connections_stay_on_this_machine_unless_allowed() {
        for here in ["127.0.0.1:1", "127.9.9.9:65535", "[::1]:7070", "localhost:80"] {
            assert_eq!(check_plain(here, false), Ok(()), "{here}");
        }
        for beyond in
            ["10.0.0.5:1", "0.0.0.0:1", "[::]:1", "[2001:db8::1]:1", "master-0.masters:7070", "localhost.evil:1"]
        {
            assert_eq!(check_plain(beyond, false), Err(Error::Plain(beyond.to_string())));
            assert_eq!(check_plain(beyond, true), Ok(()), "{beyond}");
        }
        for none in
            ["", ":1", "host", "host:", "host:x", "host:65536", "::1:7070", "[::1]", "[x]:1", "a b:1", "h/x:1", "u@h:1"]
        {
            for insecure in [false, true] {
                assert_eq!(check_plain(none, insecure), Err(Error::Form(none.to_string())));
            }
        }
    }
}
