//! The part of `table` for a table in a cluster's store.

use clap::{ArgMatches, Args as _, Command, FromArgMatches as _};
use gristmill_engine::output::commit::SUCCESS;
use gristmill_engine::output::table::{MAX_MANIFEST, State, Table};
use gristmill_server::api::data::care_job;

use crate::cli::client::{Client, ClusterArgs, block_on};
use crate::cli::output::Failure;
use crate::client::ErrorKind;

/// Adds the flags that name a cluster.
pub(crate) fn with_flags(command: Command) -> Command {
    let flags = ClusterArgs::augment_args(Command::new("ours"));
    let at = "Address of any master of the cluster that has the table, as HOST:PORT or https://HOST:PORT";
    command.args(flags.get_arguments().cloned()).mut_arg("cluster.at", |flag| flag.help(at))
}

/// A table in a cluster's store.
pub(crate) struct Stored {
    cluster: ClusterArgs,
    name: String,
}

impl Stored {
    /// `None` if the flags name no cluster.
    pub(crate) fn of(matches: &ArgMatches, name: &str) -> Result<Option<Self>, Failure> {
        if !matches.contains_id("cluster.at") && !matches.contains_id("cluster.context") {
            return Ok(None);
        }
        Ok(Some(Self { cluster: ClusterArgs::from_arg_matches(matches)?, name: name.trim_end_matches('/').into() }))
    }

    pub(crate) fn state(&self) -> Result<State, Failure> {
        let client = self.cluster.clone().channel()?;
        block_on(state_of(&client, &self.name))
    }

    /// Runs a [`care_job`] with these flags, and waits for it.
    pub(crate) fn take_care(&self, program: &str, flags: Vec<String>) -> Result<(), Failure> {
        let spec = care_job(&self.name, flags);
        super::submit::submit_quietly(program, self.cluster.clone(), spec)
    }
}

pub(super) async fn state_of(client: &Client, name: &str) -> Result<State, Failure> {
    let manifest = format!("{}/{SUCCESS}", name.trim_end_matches('/'));
    let bytes = match client.get(&manifest).await {
        Err(e) if e.kind() == ErrorKind::NotFound => return Err(Failure::NoTable(name.into())),
        download => download?.bytes(MAX_MANIFEST).await?,
    };
    Ok(Table::from_bytes(&bytes).map_err(|_| Failure::NoTable(name.into()))?.state())
}
