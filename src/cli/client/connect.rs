//! Finds the cluster and connects to it: the flags, environment variables and contexts that say where it is. The token
//! for the connection comes from `bearer`.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use serde::{Deserialize, Serialize};
use tonic::transport::Channel;

use super::bearer::{self, Bearer, Client};
use super::call::{patience, runtime};
use super::context::Contexts;
use super::masters;
use crate::cli::output::{Failure, say};
use crate::cli::program;
use gristmill_server::client::{Finder, MAX_MASTERS, Members};
use gristmill_server::net::connector::Connector;
use gristmill_server::net::wire::Wire;
use gristmill_server::tls::roles::Roles;
use gristmill_server::tls::{Files, Tls};

/// Default address of a master.
const HERE: &str = "127.0.0.1:7070";
/// Environment variable with the address of a master.
const MASTER: &str = "GRISTMILL_MASTER";
/// Environment variable with the name of a context.
const CONTEXT: &str = "GRISTMILL_CONTEXT";
/// Election timeout from which the connector derives its pauses and pings.
const ELECTION: Duration = Duration::from_secs(4);
/// Time limit for opening a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// What to do if nothing listens at the cluster's address.
const ADVICE: &str = "start a cluster with `gristmill serve`, or name yours with --at ADDRESS";

// Flags that select the cluster. Not a doc comment, because clap would use it as the help text of every command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClusterArgs {
    /// Address of any master, as HOST:PORT or https://HOST:PORT, or of several, separated by commas. Without --at and
    /// --context: $GRISTMILL_MASTER, then the context in $GRISTMILL_CONTEXT, then the current context, then
    /// 127.0.0.1:7070. A cluster that is starting gets $GRISTMILL_WAIT seconds, by default 5
    #[arg(id = "cluster.at", long = "at", value_name = "ADDRESS", global = true, help_heading = "Cluster")]
    at: Option<String>,
    /// Name of the cluster, as given to `context add`
    #[arg(id = "cluster.context", long = "context", value_name = "NAME", global = true, help_heading = "Cluster")]
    #[arg(conflicts_with = "cluster.at")]
    context: Option<String>,
    #[command(flatten)]
    secured: Secured,
}

// How the connection is made. Contexts store these settings too.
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
    pub(crate) fn wire(&self) -> Result<Wire, Failure> {
        let own = self.tls_cert.clone().zip(self.tls_key.clone());
        match self.tls_ca.clone() {
            Some(authority) => {
                let tls = Tls::load(&Files { authority, own, roles: Roles::NONE });
                tls.map(Wire::Tls).map_err(|e| Failure::Usage(e.to_string()))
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
    pub(crate) fn addresses(&self) -> Result<Vec<String>, Failure> {
        if self.at.split(',').count() > MAX_MASTERS {
            return Err(Failure::Usage(format!("too many addresses; name at most {MAX_MASTERS} masters")));
        }
        self.at.split(',').map(|at| self.address(at).map(String::from)).collect()
    }

    fn address<'a>(&self, at: &'a str) -> Result<&'a str, Failure> {
        let at = at.trim_end_matches('/');
        match at.split_once("://") {
            None => Ok(at),
            Some(("https", _)) if self.secured.tls_ca.is_none() => {
                let what = format!("{at} needs TLS; name the authority that signed its certificate with --tls-ca FILE");
                Err(Failure::Usage(what))
            }
            Some(("http", _)) if self.secured.tls_ca.is_some() => Err(Failure::Usage(format!(
                "{at} is a plain connection, but --tls-ca requires TLS; write https:// instead"
            ))),
            Some(("https" | "http", address)) => Ok(address),
            Some((scheme, _)) => Err(Failure::Usage(format!("'{scheme}' is not supported; use https:// or HOST:PORT"))),
        }
    }
}

impl ClusterArgs {
    /// Parses only the cluster flags of a command line that also has other flags; `None` if they are invalid.
    pub(crate) fn among(arguments: &[OsString]) -> Option<Self> {
        let command = Self::augment_args(Command::new("at").no_binary_name(true).disable_help_flag(true));
        let mut ours = Vec::new();
        let mut rest = arguments.iter().take_while(|argument| *argument != "--");
        while let Some(argument) = rest.next() {
            let text = argument.to_string_lossy();
            let Some(name) = text.strip_prefix("--") else { continue };
            let (name, valued) = name.split_once('=').map_or((name, false), |(name, _)| (name, true));
            let Some(flag) = command.get_arguments().find(|flag| flag.get_long() == Some(name)) else { continue };
            ours.push(argument.clone());
            if !valued && flag.get_action().takes_values() {
                ours.extend(rest.next().cloned());
            }
        }
        Self::from_arg_matches(&command.try_get_matches_from(ours).ok()?).ok()
    }

    /// Picks the cluster: flags win over the environment, and a named context over the current one. Also returns
    /// whether it is a context.
    fn target(self) -> Result<(Target, bool), Failure> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let secured = self.secured;
        let plainly = |at| (Target { at, secured: secured.clone() }, false);
        if let Some(at) = self.at {
            return Ok(plainly(at));
        }
        let named = self.context.or_else(|| variable(MASTER).is_none().then(|| variable(CONTEXT)).flatten());
        let kept = match (named, variable(MASTER)) {
            (Some(name), _) => Some(Contexts::load()?.get(&name)?),
            (None, Some(at)) => return Ok(plainly(at)),
            (None, None) => Contexts::load()?.current()?,
        };
        let Some(mut kept) = kept else { return Ok(plainly(HERE.into())) };
        // Connection flags on the command line replace all connection settings of the context.
        if secured != Secured::default() {
            kept.secured = secured;
        }
        Ok((kept, true))
    }

    /// The address of the cluster as the user named it, the way to find one of its masters, and whether it is a context.
    /// Only a context goes on at masters that the user did not name.
    fn locate(self) -> Result<(String, Finder, bool), Failure> {
        let (target, is_context) = self.target()?;
        let wire = target.secured.wire()?;
        let connector = Connector { wire, connect_within: CONNECT_WITHIN, ..Connector::new(ELECTION) };
        let named = target.addresses()?;
        let address = named.join(",");
        let others = if is_context { masters::known(&address) } else { Members::default() };
        let finder = Finder { connector, named, others, wait: patience()?, wants_leader: true, advice: ADVICE };
        Ok((address, finder, is_context))
    }

    /// The address of the cluster, and the way to find one of its masters.
    pub(crate) fn found(self) -> Result<(String, Finder), Failure> {
        self.locate().map(|(address, finder, _)| (address, finder))
    }

    /// The address of the cluster, and a connection to it that sends no token.
    pub(crate) fn open(self) -> Result<(String, Channel), Failure> {
        let (address, finder) = self.found()?;
        Ok((address, connection(finder)?))
    }

    /// The user's token for the cluster, if there is one.
    pub(crate) fn bearer(self) -> Result<Bearer, Failure> {
        let (address, channel) = self.open()?;
        bearer::bearer(&address, channel)
    }

    /// A connection to the cluster that sends the user's token with every call, if there is one.
    pub(crate) fn channel(self) -> Result<Client, Failure> {
        let (address, finder, is_context) = self.locate()?;
        let client = bearer::client(&address, connection(finder)?)?;
        if is_context {
            masters::learn(&address, client.clone())?;
        }
        Ok(client)
    }

    /// The flags as command-line arguments, to be parsed again.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let flag = |name: &str, value: &OsStr| {
            let mut flag = OsString::from(format!("--{name}="));
            flag.push(value);
            flag
        };
        let Secured { tls_ca, tls_cert, tls_key, insecure } = &self.secured;
        let texts = [("at", &self.at), ("context", &self.context)].into_iter();
        let texts = texts.filter_map(|(name, value)| Some(flag(name, OsStr::new(value.as_ref()?))));
        let files = [("tls-ca", tls_ca), ("tls-cert", tls_cert), ("tls-key", tls_key)].into_iter();
        let files = files.filter_map(|(name, path)| Some(flag(name, path.as_ref()?.as_os_str())));
        texts.chain(files).chain(insecure.then(|| "--insecure".into())).collect()
    }

    /// Whether any of these flags is among the arguments.
    pub(crate) fn is_among(arguments: &[OsString]) -> bool {
        let names = ["--at", "--context", "--tls-ca", "--tls-cert", "--tls-key", "--insecure"];
        let mut ours = arguments.iter().take_while(|argument| *argument != "--");
        ours.any(|argument| {
            let text = argument.to_string_lossy();
            names.contains(&text.split_once('=').map_or(&*text, |(name, _)| name))
        })
    }
}

/// A connection that opens on first use.
fn connection(finder: Finder) -> Result<Channel, Failure> {
    let _entered = runtime()?.enter();
    finder.channel(report_wait).map_err(|e| Failure::Usage(e.to_string()))
}

/// Tells a person at a terminal why the command pauses.
pub(crate) fn report_wait(line: &str) {
    if io::stderr().is_terminal() {
        say(&format!("{}: {line}", program()));
    }
}

/// A connection to the cluster that a command's flags name.
pub(crate) fn channel(of: &ArgMatches) -> Result<Client, Failure> {
    ClusterArgs::from_arg_matches(of)?.channel()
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
    fn flags_round_trip_as_arguments() {
        let at = ClusterArgs { at: Some("m:1".into()), context: None, secured: target("m:1", true).secured };
        let again = at.arguments();
        assert_eq!(again, ["--at=m:1", "--tls-ca=ca.pem"]);
        assert!(ClusterArgs::is_among(&again) && ClusterArgs::is_among(&["jobs".into(), "--insecure".into()]));
        assert!(!ClusterArgs::is_among(&["push".into(), "--".into(), "--at=m".into()]));
        assert_eq!(ClusterArgs::among(&again).unwrap().arguments(), again);
    }

    #[test]
    fn targets_round_trip_as_json() {
        for kept in [target("m:1", true), target("127.0.0.1:1", false)] {
            let text = serde_json::to_string(&kept).unwrap();
            assert_eq!(serde_json::from_str::<Target>(&text).unwrap(), kept, "{text}");
        }
    }
}
