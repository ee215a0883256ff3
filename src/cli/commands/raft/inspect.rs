//! `raft inspect`: checks a node's folder and prints what it contains. It works on a copy and writes nothing to the
//! folder.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Command, ValueHint, value_parser};
use gristmill_engine::scratch::TempFolder;
use gristmill_raft::report::{EntryPosition, Report};
use gristmill_raft::{Error, verify};
use serde_json::{Value, json};

use super::{id_text, json};
use crate::cli::output::{Failure, panics, stdout};

const CHECKS: &str = "\
passed: identity, log entries without gaps, their checksums and hash chain, the head and its copy outside of the \
database, the snapshot's digest, the snapshot covers all purged entries";

pub(super) fn command(program: &str) -> Command {
    let folder = Arg::new("folder").value_name("DIR").required(true).value_parser(value_parser!(PathBuf));
    let scratch = Arg::new("temp-dir").long("temp-dir").value_name("DIR").value_parser(value_parser!(PathBuf));
    Command::new("inspect")
        .about("Check the folder of a stopped node, and print what it contains")
        .long_about(
            "Check the folder of a stopped node, and print what it contains\n\n\
             Reads every entry of the log and the whole snapshot. Writes nothing to the folder: the database is \
             copied first. If a check fails, the exit code is 1, and the error says what was expected, what was \
             found, and how to bring the node back.",
        )
        .arg(folder.value_hint(ValueHint::DirPath).help("The node's folder"))
        .arg(json().help("Print one line of JSON, also if a check fails"))
        .arg(
            scratch
                .value_hint(ValueHint::DirPath)
                .help("Folder for a temporary copy of the database [default: the system's temporary folder]"),
        )
        .after_help(format!("Example:\n  {program} raft inspect /var/lib/gristmill"))
}

pub(super) fn inspect(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let Some(folder) = matches.get_one::<PathBuf>("folder") else { return Ok(()) };
    // In a master's data folder, the log is in the subfolder `raft`.
    let raft_folder = folder.join("raft");
    let folder = if raft_folder.is_dir() { &raft_folder } else { folder };
    let system = std::env::temp_dir();
    let scratch = matches.get_one::<PathBuf>("temp-dir").unwrap_or(&system);
    TempFolder::remove_abandoned(scratch);
    let copy = TempFolder::new(scratch, "inspect");
    let copy = copy.map_err(|source| Failure::File { action: "create a folder in", path: scratch.clone(), source })?;

    match check(folder, copy.path()) {
        Ok(report) if matches.get_flag("json") => stdout::print(format!("{}\n", report_json(&report))),
        Ok(report) => stdout::print(format!("{report}\nchecks     {CHECKS}\n")),
        Err(error) => {
            let failure = Failure::Node(error);
            if matches.get_flag("json") {
                stdout::print(format!("{}\n", failure_json(program, folder, &failure)))?;
            }
            Err(failure)
        }
    }
}

/// Runs the check on a separate thread, because a damaged database may panic. Such a panic becomes an error.
fn check(folder: &Path, scratch: &Path) -> Result<Report, Error> {
    let checked = std::thread::scope(|scope| scope.spawn(|| verify::inspect(folder, scratch)).join());
    checked.unwrap_or_else(|_| {
        Err(Error::Checked(format!(
            "the database in {} is damaged: reading it panicked ({}); move the folder away, start with an empty one, and \
             remove the old node id from the cluster",
            folder.display(),
            panics::last()
        )))
    })
}

fn report_json(report: &Report) -> Value {
    let place = |place: EntryPosition| json!({"term": place.term, "index": place.index});
    let peers = |peers: &[gristmill_raft::net::Peer]| {
        let peers = peers.iter().map(|peer| json!({"id": id_text(peer.id), "address": peer.address}));
        peers.collect::<Vec<_>>()
    };
    let chain = hex::encode(report.chain);
    json!({
        "ok": true,
        "node": id_text(report.identity.node),
        "cluster": id_text(report.identity.cluster),
        "vote": report.vote.map(|(term, node, quorum)| json!({"term": term, "node": id_text(node), "quorum": quorum})),
        "entries": report.entries,
        "entry_bytes": report.payload_bytes,
        "purged": report.purged.map(place),
        "last": report.last.map(place),
        "chain": chain,
        "committed": report.committed.map(place),
        "snapshot": report.snapshot.map(|(last, bytes)| json!({"last": last.map(place), "bytes": bytes})),
        "voters": peers(&report.voters),
        "learners": peers(&report.learners),
        "writes": report.write,
        "marked_writes": report.marked_write,
        "database_bytes": report.log_bytes,
        "file_bytes": report.file_bytes,
    })
}

fn failure_json(program: &str, folder: &Path, failure: &Failure) -> Value {
    let node = match failure {
        Failure::Node(Error::Log { node, .. } | Error::Snapshot { node, .. }) => *node,
        _ => None,
    };
    let folder = folder.display();
    let rejoin = node.map(|node| {
        [
            format!("mv {folder} {folder}.lost"),
            format!("mkdir {folder} # and start the node"),
            format!("{program} raft remove {} --at ADDRESS", id_text(node)),
        ]
    });
    json!({"ok": false, "node": node.map(id_text), "error": failure.line(), "rejoin": rejoin})
}
