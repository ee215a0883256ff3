//! `cluster backup` and `cluster backups`: back up the cluster's state as an object in its store, and list the backups.
//! Masters start from a backup with `--restore`.

use std::time::Duration;

use clap::{Arg, ArgMatches, Command, value_parser};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::cluster_client::ClusterClient;
use serde_json::{Value, json};

use super::json_array;
use crate::cli::client::{Client, WITHIN, answered, answered_within, block_on};
use crate::cli::output::{Failure, format, output, stdout, table};
use gristmill_engine::sizes::Size;
use gristmill_server::dates::date;
use gristmill_server::net::grpc_status;

/// Deadline of a backup. Writing hundreds of megabytes to a slow store may take long.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(3600);

pub(super) fn commands(program: &str) -> [Command; 2] {
    let to = Arg::new("to").long("to").value_name("NAME");
    let keep = Arg::new("keep").long("keep").value_name("N").value_parser(value_parser!(u32).range(1..));
    let backup =
        Command::new("backup")
            .about("Back up the cluster's state to its store")
            .long_about(
                "Back up the cluster's state to its store\n\n\
                 The backup is one object below .gristmill. It contains jobs with their histories, users, sessions, keys \
                 and pools, but not the files in the store. It also contains password hashes and the keys that sign \
                 tokens, so restrict access to the store.",
            )
            .arg(to.help("Name of the backup; by default the current time and log index"))
            .arg(keep.help(
                "Keep the N newest backups, including this one, and remove older ones; earlier backups named with --to \
                 are ignored",
            ))
            .arg(output())
            .after_help(format!("Example:\n  {program} cluster backup --keep 14"));
    let backups = Command::new("backups")
        .about("List backups, the newest last")
        .arg(output())
        .after_help(format!("Example:\n  {program} cluster backups"));
    [backup, backups]
}

/// A backup as JSON, for programs.
fn as_json(info: &api::BackupInfo) -> Value {
    json!({
        "name": info.name, "cluster": info.cluster, "applied": info.applied, "time_ms": info.time_ms, "bytes": info.bytes,
        "version": info.version, "feature_level": info.feature_level,
    })
}

/// Formats backups as a table.
fn columns(backups: &[api::BackupInfo], wide: bool) -> String {
    let mut head = vec!["BACKUP", "BYTES", "APPLIED", "TAKEN"];
    if wide {
        head.extend(["VERSION", "LEVEL"]);
    }

    let row = |info: &api::BackupInfo| {
        // A damaged backup has no readable metadata.
        let readable = !info.cluster.is_empty();
        let applied = if readable { info.applied.to_string() } else { "damaged".into() };
        let bytes = if wide { info.bytes.to_string() } else { Size(info.bytes).to_string() };
        let mut row = vec![info.name.clone(), bytes, applied, date(info.time_ms)];
        if wide && readable {
            row.extend([info.version.clone(), info.feature_level.to_string()]);
        }
        row
    };

    let mut rows = vec![head.into_iter().map(String::from).collect()];
    rows.extend(backups.iter().map(row));
    table(&rows)
}

pub(super) fn take(mut client: ClusterClient<Client>, matches: &ArgMatches) -> Result<(), Failure> {
    let name = matches.get_one::<String>("to").cloned().unwrap_or_default();
    let keep = matches.get_one::<u32>("keep").copied().unwrap_or_default();
    let request = grpc_status::request(api::BackupRequest { name, keep }, BACKUP_TIMEOUT);
    let taken = block_on(answered_within(BACKUP_TIMEOUT, client.backup(request)))?;
    stdout::print(match format(matches) {
        "json" => as_json(&taken).to_string() + "\n",
        "name" => taken.name + "\n",
        format => columns(&[taken], format == "wide"),
    })
}

pub(super) fn list(mut client: ClusterClient<Client>, matches: &ArgMatches) -> Result<(), Failure> {
    let request = grpc_status::request(api::BackupsRequest {}, WITHIN);
    let backups = block_on(answered(client.backups(request)))?.backups;
    stdout::print(match format(matches) {
        "json" => json_array(backups.iter().map(as_json)),
        "name" => backups.iter().map(|info| info.name.clone() + "\n").collect(),
        format => columns(&backups, format == "wide"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_accepts_the_commands() {
        commands("g").into_iter().for_each(Command::debug_assert);
    }

    #[test]
    fn damaged_backups_are_marked() {
        let whole = api::BackupInfo { name: "a".into(), cluster: "7".into(), applied: 3, ..Default::default() };
        let damaged = api::BackupInfo { name: "b".into(), bytes: 9, ..Default::default() };
        let told = columns(&[whole, damaged], true);
        let lines: Vec<&str> = told.lines().collect();
        assert!(lines[1].contains(" 3 ") && lines[2].contains("damaged"), "{told}");
    }
}
