//! The flags that select a cluster, and the client that is built from them.

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal as _};

use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use gristmill_server::client::Finder;

use super::call::{finish, max_wait, runtime};
use crate::cli::output::{Failure, say};
use crate::cli::program;
use crate::client::options::Secured;
use crate::client::{Client, Options};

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
    /// A connection to that cluster, if there is one already.
    #[arg(skip)]
    client: Option<Client>,
}

impl ClusterArgs {
    /// Parses only the cluster flags of a command line that also has other flags; `None` if they are invalid.
    pub(crate) fn from_arguments(arguments: &[OsString]) -> Option<Self> {
        let command = Self::augment_args(Command::new("at").no_binary_name(true).disable_help_flag(true));
        let mut cluster_flags = Vec::new();
        let mut rest = arguments.iter().take_while(|argument| *argument != "--");
        while let Some(argument) = rest.next() {
            let text = argument.to_string_lossy();
            let Some(name) = text.strip_prefix("--") else { continue };
            let (name, has_value) = match name.split_once('=') {
                Some((name, _)) => (name, true),
                None => (name, false),
            };
            let Some(flag) = command.get_arguments().find(|flag| flag.get_long() == Some(name)) else { continue };
            cluster_flags.push(argument.clone());
            let value_follows = !has_value && flag.get_action().takes_values();
            if value_follows && let Some(value) = rest.next() {
                cluster_flags.push(value.clone());
            }
        }

        let matches = command.try_get_matches_from(cluster_flags).ok()?;
        Self::from_arg_matches(&matches).ok()
    }

    /// Selects the cluster. Flags take precedence over environment variables.
    fn options(self) -> Result<Options, Failure> {
        let mut options = match (self.at, self.context) {
            (Some(at), _) => Options::at(at).saved_login(),
            (None, Some(name)) => Options::context(&name)?,
            (None, None) => Options::from_environment()?,
        };

        // Connection flags on the command line replace all connection settings of a context.
        if self.secured != Secured::default() {
            options.target.secured = self.secured;
        }
        Ok(options.wait(max_wait()?).on_wait(report_wait))
    }

    /// The address of the cluster, and a `Finder` for its masters.
    pub(crate) fn finder(self) -> Result<(String, Finder), Failure> {
        Ok(self.options()?.finder()?)
    }

    /// The address of the cluster, and a client that sends no token.
    pub(crate) fn open(self) -> Result<(String, Client), Failure> {
        let _entered = runtime()?.enter();
        Ok(self.options()?.open()?)
    }

    /// A client that sends the user's token with every call, if there is one.
    pub(crate) fn channel(self) -> Result<Client, Failure> {
        match self.client {
            Some(client) => Ok(client),
            None => finish(self.options()?.connect()),
        }
    }

    /// Makes [`ClusterArgs::channel`] return `client` instead of connecting.
    #[cfg(feature = "scripts")]
    pub(crate) fn with_client(self, client: Client) -> Self {
        Self { client: Some(client), ..self }
    }

    /// The URL at which a browser finds the cluster's first master.
    #[cfg(feature = "scripts")]
    pub(crate) fn page_url(self) -> Result<String, Failure> {
        let options = self.options()?;
        let has_tls = options.target.secured.tls_ca.is_some();
        let (addresses, _) = options.finder()?;
        let first = addresses.split(',').next().unwrap_or_default();
        if first.contains("://") {
            return Ok(first.into());
        }

        let scheme = if has_tls { "https" } else { "http" };
        Ok(format!("{scheme}://{first}"))
    }

    /// The flags as command-line arguments, to be parsed again.
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let flag = |name: &str, value: &OsStr| {
            let mut flag = OsString::from(format!("--{name}="));
            flag.push(value);
            flag
        };
        let Secured { tls_ca, tls_cert, tls_key, insecure } = &self.secured;

        let mut arguments = Vec::new();
        for (name, value) in [("at", &self.at), ("context", &self.context)] {
            if let Some(value) = value {
                arguments.push(flag(name, OsStr::new(value)));
            }
        }
        for (name, path) in [("tls-ca", tls_ca), ("tls-cert", tls_cert), ("tls-key", tls_key)] {
            if let Some(path) = path {
                arguments.push(flag(name, path.as_os_str()));
            }
        }
        if *insecure {
            arguments.push("--insecure".into());
        }
        arguments
    }

    /// Whether any of these flags is among the arguments.
    pub(crate) fn is_among(arguments: &[OsString]) -> bool {
        let names = ["--at", "--context", "--tls-ca", "--tls-cert", "--tls-key", "--insecure"];
        let mut flags = arguments.iter().take_while(|argument| *argument != "--");
        flags.any(|argument| {
            let text = argument.to_string_lossy();
            let name = text.split_once('=').map_or(&*text, |(name, _)| name);
            names.contains(&name)
        })
    }
}

/// Prints why the command is waiting, if standard error is a terminal.
pub(crate) fn report_wait(line: &str) {
    if io::stderr().is_terminal() {
        say(&format!("{}: {line}", program()));
    }
}

/// Creates the client for the cluster that a command's flags select.
pub(crate) fn channel(matches: &ArgMatches) -> Result<Client, Failure> {
    ClusterArgs::from_arg_matches(matches)?.channel()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_round_trip_as_arguments() {
        let secured = Secured { tls_ca: Some("ca.pem".into()), ..Secured::default() };
        let at = ClusterArgs { at: Some("m:1".into()), context: None, secured, client: None };
        let again = at.arguments();
        assert_eq!(again, ["--at=m:1", "--tls-ca=ca.pem"]);
        assert!(ClusterArgs::is_among(&again) && ClusterArgs::is_among(&["jobs".into(), "--insecure".into()]));
        assert!(!ClusterArgs::is_among(&["push".into(), "--".into(), "--at=m".into()]));
        assert_eq!(ClusterArgs::from_arguments(&again).unwrap().arguments(), again);
    }
}
