//! Where a cluster is and how to connect to it: addresses, certificates, contexts and environment variables.

use std::path::PathBuf;
use std::time::Duration;

use gristmill_server::client::{Finder, MAX_MASTERS, Members};
use gristmill_server::net::connector::Connector;
use gristmill_server::net::wire::Wire;
use gristmill_server::tls::roles::Roles;
use gristmill_server::tls::{Files, Tls};
use serde::{Deserialize, Serialize};

use super::bearer::Bearer;
use super::context::Contexts;
use super::{Client, Error, masters};

/// Default address of a master.
const DEFAULT_ADDRESS: &str = "127.0.0.1:7070";
/// Environment variable with the address of a master.
const MASTER: &str = "GRISTMILL_MASTER";
/// Environment variable with the name of a context.
const CONTEXT: &str = "GRISTMILL_CONTEXT";
/// Election timeout from which the connector derives its retry delays and ping intervals.
const ELECTION: Duration = Duration::from_secs(4);
/// Time limit for opening a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// What to do if nothing listens at the cluster's address.
const ADVICE: &str = "start a cluster with `gristmill serve`, or name yours with --at ADDRESS";
/// Default and maximum time to wait for a cluster that is starting, in seconds.
pub(crate) const WAIT_SECONDS: (u64, u64) = (5, 3600);

/// The settings of a [`Client`].
#[derive(Debug, Clone)]
#[must_use]
pub struct Options {
    pub(crate) target: Target,
    /// Whether these options come from a context. Only a context fails over to masters that the user did not name.
    is_context: bool,
    saved_login: bool,
    wait: Duration,
    report: fn(&str),
}

impl Options {
    /// The cluster with these masters: up to 16 addresses, separated by commas, each as `HOST:PORT` or
    /// `https://HOST:PORT`. The client uses only these masters, and no login that is saved on this machine.
    pub fn at(addresses: impl Into<String>) -> Self {
        let target = Target { at: addresses.into(), secured: Secured::default() };
        let (default_seconds, _) = WAIT_SECONDS;
        Self {
            target,
            is_context: false,
            saved_login: false,
            wait: Duration::from_secs(default_seconds),
            report: |_| {},
        }
    }

    /// The cluster that `gristmill context add` saved under this name, with its [saved login](Options::saved_login). The
    /// client also uses the masters that the cluster listed at an earlier connection, and saves the current list.
    pub fn context(name: &str) -> Result<Self, Error> {
        Contexts::load()?.get(name).map(Self::of_context)
    }

    /// The cluster that commands use without flags, with its [saved login](Options::saved_login): the addresses in
    /// `GRISTMILL_MASTER`, else the context in `GRISTMILL_CONTEXT`, else the current context, else `127.0.0.1:7070`.
    pub fn from_environment() -> Result<Self, Error> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        match (variable(MASTER), variable(CONTEXT)) {
            (Some(at), _) => Ok(Self::at(at).saved_login()),
            (None, Some(name)) => Self::context(&name),
            (None, None) => match Contexts::load()?.current()? {
                Some(target) => Ok(Self::of_context(target)),
                None => Ok(Self::at(DEFAULT_ADDRESS).saved_login()),
            },
        }
    }

    fn of_context(target: Target) -> Self {
        Self { target, is_context: true, ..Self::at(DEFAULT_ADDRESS).saved_login() }
    }

    /// Uses the token in `GRISTMILL_TOKEN`, else the token file that `GRISTMILL_TOKEN_FILE` names, else the session of
    /// `gristmill login`, if there is one. The client rereads the file and renews the session in the background.
    pub fn saved_login(self) -> Self {
        Self { saved_login: true, ..self }
    }

    /// Turns on TLS. The file has the certificate of the authority that signed the cluster's certificates, in PEM.
    pub fn tls_ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.target.secured.tls_ca = Some(file.into());
        self
    }

    /// A certificate and its private key, in PEM, to present if the server asks for one. Needs [`Options::tls_ca`].
    pub fn tls_cert(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.target.secured.tls_cert = Some(cert.into());
        self.target.secured.tls_key = Some(key.into());
        self
    }

    /// Allows a connection to another machine without TLS: anyone on the network between them can read and change the
    /// data, passwords too.
    pub fn insecure(mut self) -> Self {
        self.target.secured.insecure = true;
        self
    }

    /// How long calls wait for a cluster that is starting, or electing a leader. By default 5 seconds, at most an hour.
    pub fn wait(self, wait: Duration) -> Self {
        let (_, max_seconds) = WAIT_SECONDS;
        Self { wait: wait.min(Duration::from_secs(max_seconds)), ..self }
    }

    /// Sets a callback that receives a message when the search for a master takes a long time or finds no leader.
    pub fn on_wait(self, report: fn(&str)) -> Self {
        Self { report, ..self }
    }

    /// Checks the settings, and returns the client. Its connection opens at the first call, so a cluster that is down may
    /// be reported only then.
    pub async fn connect(self) -> Result<Client, Error> {
        let (address, mut client) = self.open()?;
        if self.saved_login {
            client = client.with_saved_login(&address).await?;
        }
        if self.is_context {
            masters::learn(&address, &client).await?;
        }
        Ok(client)
    }

    /// The address of the cluster as the user named it, and a `Finder` for its masters.
    pub(crate) fn finder(&self) -> Result<(String, Finder), Error> {
        let wire = self.target.secured.wire()?;
        let connector = Connector { wire, connect_within: CONNECT_WITHIN, ..Connector::new(ELECTION) };
        let named = self.target.addresses()?;
        let address = named.join(",");
        let others = if self.is_context { masters::known(&address) } else { Members::default() };
        Ok((address, Finder { connector, named, others, wait: self.wait, wants_leader: true, advice: ADVICE }))
    }

    /// The address of the cluster, and a client that sends no token. Must be called in a runtime.
    pub(crate) fn open(&self) -> Result<(String, Client), Error> {
        let (address, finder) = self.finder()?;
        let channel = finder.channel(self.report).map_err(Error::settings)?;
        Ok((address, Client { channel, bearer: Bearer::default(), wait: self.wait, level: Default::default() }))
    }
}

// How the connection is made. Contexts store these settings, and commands take them as flags.
#[derive(Debug, Clone, Default, clap::Args, Serialize, Deserialize, PartialEq, Eq)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Secured {
    /// Certificate of the authority that signed the cluster's certificates, in PEM; turns on TLS
    #[arg(id = "cluster.tls-ca", long = "tls-ca", value_name = "FILE", global = true, help_heading = "Cluster")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<PathBuf>,
    /// Client certificate to present if the server asks for one, in PEM
    #[arg(id = "cluster.tls-cert", long = "tls-cert", value_name = "FILE", global = true, help_heading = "Cluster")]
    #[arg(requires = "cluster.tls-key", requires = "cluster.tls-ca")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the client certificate, in PEM
    #[arg(id = "cluster.tls-key", long = "tls-key", value_name = "FILE", global = true, help_heading = "Cluster")]
    #[arg(requires = "cluster.tls-cert")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_key: Option<PathBuf>,
    /// Allow a connection to another machine without TLS: anyone on the network between them can read and change the
    /// data
    #[arg(id = "cluster.insecure", long = "insecure", global = true, help_heading = "Cluster")]
    #[arg(conflicts_with = "cluster.tls-ca")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
}

impl Secured {
    /// Reads the certificates now, so that invalid files are reported before connecting.
    pub(crate) fn wire(&self) -> Result<Wire, Error> {
        let own = self.tls_cert.clone().zip(self.tls_key.clone());
        match self.tls_ca.clone() {
            Some(authority) => {
                let tls = Tls::load(&Files { authority, own, roles: Roles::NONE });
                tls.map(Wire::Tls).map_err(Error::settings)
            }
            None if self.insecure => Ok(Wire::INSECURE),
            None => Ok(Wire::LOOPBACK),
        }
    }
}

/// The address and connection settings of a cluster, from flags, variables or a context.
#[derive(Debug, Clone, Serialize, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields)]
pub(crate) struct Target {
    /// Addresses of masters, separated by commas, each with or without a scheme.
    pub at: String,
    /// Connection settings.
    #[serde(flatten)]
    pub secured: Secured,
}

impl Target {
    /// The addresses without their schemes.
    ///
    /// # Errors
    /// Fails if a scheme is unknown or contradicts the TLS flags, or if there are too many addresses.
    pub(crate) fn addresses(&self) -> Result<Vec<String>, Error> {
        if self.at.split(',').count() > MAX_MASTERS {
            return Err(Error::settings(format!("too many addresses; name at most {MAX_MASTERS} masters")));
        }
        self.at.split(',').map(|at| self.address(at).map(String::from)).collect()
    }

    fn address<'a>(&self, at: &'a str) -> Result<&'a str, Error> {
        let at = at.trim_end_matches('/');
        match at.split_once("://") {
            None => Ok(at),
            Some(("https", _)) if self.secured.tls_ca.is_none() => {
                let message =
                    format!("{at} needs TLS; name the authority that signed its certificate with --tls-ca FILE");
                Err(Error::settings(message))
            }
            Some(("http", _)) if self.secured.tls_ca.is_some() => Err(Error::settings(format!(
                "{at} is a plain connection, but --tls-ca requires TLS; write https:// instead"
            ))),
            Some(("https" | "http", address)) => Ok(address),
            Some((scheme, _)) => {
                Err(Error::settings(format!("'{scheme}' is not supported; use https:// or HOST:PORT")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(at: &str, tls: bool) -> Target {
        let secured = Secured { tls_ca: tls.then(|| "ca.pem".into()), ..Secured::default() };
        Target { at: at.into(), secured }
    }

    #[test]
    fn scheme_must_match_the_tls_flags() {
        assert_eq!(target("127.0.0.1:1", false).addresses().unwrap(), ["127.0.0.1:1"]);
        assert_eq!(target("http://127.0.0.1:1/", false).addresses().unwrap(), ["127.0.0.1:1"]);
        assert_eq!(target("https://m:1", true).addresses().unwrap(), ["m:1"]);
        assert_eq!(target("m:1", true).addresses().unwrap(), ["m:1"]);
        for (at, tls, told) in
            [("https://m:1", false, "--tls-ca"), ("http://m:1", true, "https://"), ("s3://m", true, "'s3'")]
        {
            let failure = target(at, tls).addresses().unwrap_err().to_string();
            assert!(failure.contains(told), "{failure}");
        }
    }

    #[test]
    fn targets_round_trip_as_json() {
        for kept in [target("m:1", true), target("127.0.0.1:1", false)] {
            let text = serde_json::to_string(&kept).unwrap();
            assert_eq!(serde_json::from_str::<Target>(&text).unwrap(), kept, "{text}");
        }
    }
}
