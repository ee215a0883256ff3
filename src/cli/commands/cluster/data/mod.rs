//! `data`: manages the files of a cluster's store. `transfer` copies them between this machine and the store; `fetch`
//! downloads files from the web into it.

#[cfg(feature = "objects")]
mod fetch;
mod transfer;

pub(super) use transfer::{for_each_piece, walk};

use clap::{Arg, ArgAction, ArgMatches, Command};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::data_client::DataClient;
use serde_json::json;

use crate::cli::client::{Client, answered_within, block_on, channel, finish};
use crate::cli::commands::cluster::json_array;
use crate::cli::output::{Failure, format, output, say, stdout, table};
use gristmill_engine::sizes::{Size, counted};
use gristmill_server::dates::date;
use gristmill_server::net::grpc_status;

/// Deadline for a removal.
const REMOVE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3600);

fn overwrite() -> Arg {
    Arg::new("overwrite").long("overwrite").action(ArgAction::SetTrue).help("Replace existing files")
}

fn sources(name: &'static str, help: &'static str) -> Arg {
    Arg::new("source").value_name(name).required(true).num_args(1..).help(help)
}

pub(super) fn command(program: &str) -> Command {
    let ls = Command::new("ls")
        .about("List files")
        .arg(
            Arg::new("pattern")
                .value_name("PATTERN")
                .help("File, folder or glob, in which * and ? do not match a '/', but ** does; by default all files"),
        )
        .arg(output())
        .after_help(format!("Example:\n  {program} data ls 'books/*.txt' -o wide"));
    let dest = |help: &'static str| Arg::new("dest").value_name("DEST").required(true).help(help);
    let put = Command::new("put")
        .about("Upload files, and folders with everything in them")
        .long_about(
            "Upload files, and folders with everything in them\n\n\
             Each file appears in the store only when it is complete and its checksum is right. Existing files are \
             reported and not replaced, unless --overwrite is given.",
        )
        .arg(sources("FILE", "Files and folders on this machine, or - for standard input"))
        .arg(dest("Name in the store; a folder if it ends in / or if there are several files"))
        .arg(overwrite())
        .after_help(format!("Examples:\n  {program} data put books/ in/books\n  sort x | {program} data put - in/x"));
    let get = Command::new("get")
        .about("Download files")
        .arg(sources("PATTERN", "Files, folders or globs in the store"))
        .arg(dest("File or folder on this machine to write to, or - for standard output"))
        .arg(overwrite())
        .after_help(format!("Examples:\n  {program} data get out/words/ words\n  {program} data get in/x -"));
    let recursive = Arg::new("recursive").long("recursive").short('r').action(ArgAction::SetTrue);
    let rm = Command::new("rm")
        .about("Remove files")
        .arg(sources("NAME", "Files in the store; with -r also folders"))
        .arg(recursive.help("Remove folders with everything in them"))
        .after_help(format!("Example:\n  {program} data rm -r out/words"));
    let data = Command::new("data")
        .about("List, upload, download and remove files in a cluster's store")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(ls)
        .subcommand(put)
        .subcommand(get)
        .subcommand(rm)
        .after_help(format!("Example:\n  {program} data put books/ in/books"));
    #[cfg(feature = "objects")]
    let data = data.subcommand(fetch::command(program, overwrite()));
    data
}

pub(super) fn run(program: &str, matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    let client = &channel(matches)?;
    match subcommand {
        "ls" => ls(client, matches),
        "put" => transfer::put(program, client, matches),
        "get" => transfer::get(program, client, matches),
        #[cfg(feature = "objects")]
        "fetch" => fetch::fetch(program, client, matches),
        _ => rm(program, client, matches),
    }
}

/// The values of an argument.
fn values(matches: &ArgMatches, name: &str) -> Vec<String> {
    matches.get_many::<String>(name).into_iter().flatten().cloned().collect()
}

/// All files that match a pattern.
pub(super) fn list(client: &Client, pattern: &str) -> Result<Vec<api::FileInfo>, Failure> {
    let found = finish(client.list(pattern))?;
    for key in &found.left_out {
        say(&format!("skipped '{}': it is a symbolic link, or its name is not valid in a store", key.escape_debug()));
    }
    Ok(found.files)
}

fn ls(client: &Client, matches: &ArgMatches) -> Result<(), Failure> {
    let pattern = matches.get_one::<String>("pattern").cloned().unwrap_or_default();
    let files = list(client, &pattern)?;
    if files.is_empty() && !pattern.is_empty() {
        return Err(no_match(&pattern));
    }

    stdout::print(match format(matches) {
        "json" => {
            let file = |f: &api::FileInfo| json!({"name": f.name, "bytes": f.bytes, "modified_ms": f.modified_ms});
            json_array(files.iter().map(file))
        }
        "name" => files.iter().map(|file| file.name.clone() + "\n").collect(),
        format => {
            let wide = format == "wide";
            let head: &[&str] = if wide { &["NAME", "BYTES", "MODIFIED"] } else { &["NAME", "SIZE"] };
            let mut rows = vec![head.iter().map(ToString::to_string).collect()];
            for file in &files {
                if wide {
                    rows.push(vec![file.name.clone(), file.bytes.to_string(), date(file.modified_ms)]);
                } else {
                    rows.push(vec![file.name.clone(), Size(file.bytes).to_string()]);
                }
            }
            table(&rows)
        }
    })
}

fn no_match(pattern: &str) -> Failure {
    Failure::Cluster(format!("no file in the store matches {pattern}"))
}

fn rm(program: &str, client: &Client, matches: &ArgMatches) -> Result<(), Failure> {
    let mut client = DataClient::new(client.clone());
    let mut files = 0;
    for name in values(matches, "source") {
        let request = api::RemoveDataRequest { name, recursive: matches.get_flag("recursive") };
        let request = grpc_status::request(request, REMOVE_TIMEOUT);
        let removed = block_on(answered_within(REMOVE_TIMEOUT, client.remove(request)))?;
        files += removed.files;
    }
    say(&format!("{program}: removed {}", counted(files, "file")));
    Ok(())
}
