//! `app`: stores users' apps in the cluster by name and version. Also uploads the files that are shipped with a job,
//! and checks the flags of pushed apps.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::{Arg, ArgMatches, Command};
use gristmill_cluster::control::limits;
use gristmill_engine::registry::{Entry, Files};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::apps_client::AppsClient;
use gristmill_proto::v1::put_request::Part;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tonic::{Code, Response};

use super::data::walk;
use super::json_array;
use crate::cli::client::{Client, ClusterArgs, WITHIN, answered_within, block_on, channel};
use crate::cli::output::{Failure, format, output, say, stdout, table};
use gristmill_engine::sizes::{Size, counted};
use gristmill_server::api::data::PIECE;
use gristmill_server::dates::date;
use gristmill_server::net::grpc_status;

/// Deadline for the upload of one file.
const UPLOAD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);

pub(super) fn command(program: &str) -> Command {
    let name = |help: &'static str| Arg::new("name").value_name("NAME").required(true).help(help);
    let push = Command::new("push")
        .about("Store an app in the cluster, as a new version")
        .long_about(
            "Store an app in the cluster, as a new version\n\n\
             A .wasm file is an app by itself, and so is a .py file that defines map and optionally reduce. For other \
             files, write the kind of app and its flags after --, with file names without folders. Pushing an app \
             that equals its newest version creates no new version.",
        )
        .arg(name("Name for the app; 'submit NAME' runs it"))
        .arg(
            Arg::new("file")
                .value_name("FILE")
                .required(true)
                .num_args(1..)
                .value_parser(clap::value_parser!(PathBuf))
                .help("File of the app, and other files and folders that it needs"),
        )
        .arg(
            Arg::new("flags")
                .value_name("KIND FLAGS")
                .last(true)
                .num_args(1..)
                .allow_hyphen_values(true)
                .help("Kind of app (streaming, python or wasm), and its flags"),
        )
        .after_help(format!(
            "Examples:\n  {program} app push words words.py\n  \
             {program} app push clicks map.py reduce.py -- streaming -mapper map.py -reducer reduce.py\n  \
             {program} submit words books/ -o out/words"
        ));
    let ls = Command::new("ls").about("List apps, the newest version of each").arg(output());
    let show =
        Command::new("show").about("Show the versions of an app").arg(name("NAME, or NAME@VERSION")).arg(output());
    let rm = Command::new("rm")
        .about("Remove an app; running jobs are not affected")
        .arg(name("NAME for all versions, or NAME@VERSION"));
    Command::new("app")
        .about("Store apps in the cluster: scripts, Python functions, WebAssembly")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(push)
        .subcommand(ls)
        .subcommand(show)
        .subcommand(rm)
        .after_help(format!("Example:\n  {program} app push words words.py"))
}

pub(super) fn run(program: &str, entries: &[Entry], matches: &ArgMatches) -> Result<(), Failure> {
    let Some((subcommand, matches)) = matches.subcommand() else { return Ok(()) };
    let channel = channel(matches)?;
    match subcommand {
        "push" => push(program, entries, channel, matches),
        "ls" => ls(channel, matches),
        "show" => show(channel, matches),
        _ => rm(program, channel, matches),
    }
}

/// Splits `NAME@VERSION`. The version is 0 if the text has none.
fn version_of(text: &str) -> Result<(String, u32), Failure> {
    match text.split_once('@') {
        None => Ok((text.into(), 0)),
        Some((name, version)) => match version.parse() {
            Ok(version) if version > 0 => Ok((name.into(), version)),
            _ => Err(Failure::Usage(format!(
                "'{version}' is not a valid version; write a number from 1, as in {name}@1"
            ))),
        },
    }
}

fn named(matches: &ArgMatches) -> Result<(String, u32), Failure> {
    version_of(matches.get_one::<String>("name").map_or("", String::as_str))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |source| Failure::File { action, path: path.into(), source }
}

/// Adds the file at `path` to `files` under this name. If it is a folder, adds all files below it.
fn sources(path: &Path, name: &str, files: &mut Vec<(String, PathBuf)>) -> Result<(), Failure> {
    if !fs::metadata(path).map_err(failed("look up", path))?.is_dir() {
        files.push((name.into(), path.into()));
    } else {
        let mut below = Vec::new();
        walk(path, name.trim_end_matches('/'), &mut below)?;
        for file in below {
            if let Some(path) = file.path {
                files.push((file.name, path));
            }
        }
    }

    if files.len() > limits::FILES {
        let limit = limits::FILES;
        return Err(Failure::Usage(format!(
            "{} has more than {limit} files; pack them into an archive",
            path.display()
        )));
    }
    Ok(())
}

/// The digests of the `files` that the cluster does not have.
pub(super) fn missing(channel: Client, files: &[api::AppFile]) -> Result<Vec<bytes::Bytes>, Failure> {
    let digests = files.iter().map(|file| file.digest.clone()).collect();
    // Use a long deadline: the cluster rewrites any old files that it finds, to protect them from garbage collection.
    let call_request = grpc_status::request(api::MissingFilesRequest { digests }, UPLOAD_TIMEOUT);
    let mut client = AppsClient::new(channel);
    let reply = block_on(answered_within(UPLOAD_TIMEOUT, client.missing(call_request)))?;
    Ok(reply.digests)
}

/// Uploads the files that the cluster does not have yet. Returns the entries of all files for a job's spec.
pub(super) fn send(channel: Client, sources: &[(String, PathBuf)]) -> Result<Vec<api::AppFile>, Failure> {
    let mut client = AppsClient::new(channel.clone());
    let mut files = Vec::new();
    for (name, path) in sources {
        let bytes = fs::read(path).map_err(failed("read", path))?;
        if bytes.len() as u64 > limits::FILE_BYTES {
            let size = Size(bytes.len() as u64);
            let limit = Size(limits::FILE_BYTES);
            return Err(Failure::Usage(format!(
                "{} is too large: {size}; a file of an app may have at most {limit}",
                path.display()
            )));
        }

        let digest: [u8; 32] = Sha256::digest(&bytes).into();
        files.push(api::AppFile { path: name.clone(), digest: digest.to_vec().into(), bytes: bytes.len() as u64 });
    }

    let missing = missing(channel, &files)?;
    for (file, (_, path)) in files.iter().zip(sources) {
        if !missing.contains(&file.digest) {
            continue;
        }

        let bytes = fs::read(path).map_err(failed("read", path))?;
        let name = hex::encode(&file.digest);
        let end = api::PutEnd { bytes: bytes.len() as u64, crc32c: crc32c::crc32c(&bytes) };
        let begin = Part::Begin(api::PutBegin { name, overwrite: false });
        let content = bytes.chunks(PIECE).map(|piece| Part::Content(piece.to_vec().into())).collect::<Vec<_>>();
        let parts = std::iter::once(begin).chain(content).chain([Part::End(end)]);
        let messages = tokio_stream::iter(parts.map(|part| api::PutRequest { part: Some(part) }));
        block_on(answered_within(UPLOAD_TIMEOUT, client.put_file(messages)))?;
    }
    Ok(files)
}

/// Whether `names` contains this file or, for a folder, a file below it.
fn is_among(names: &[&str], file: &str) -> bool {
    let below = format!("{}/", file.trim_end_matches('/'));
    names.iter().any(|name| *name == file || name.starts_with(&below))
}

/// Uploads the files that a submission's flags name, except for those in `stored`, which the cluster already has. A
/// pushed app's stored flags name only files in `stored` (see [`checked_flags`]), so a pushed app cannot make this
/// machine upload other files.
pub(super) fn upload_named_files(
    cluster: &ClusterArgs,
    entry: &Entry,
    matches: &ArgMatches,
    stored: Vec<api::AppFile>,
) -> Result<Vec<api::AppFile>, Failure> {
    let names: Vec<&str> = stored.iter().map(|file| file.path.as_str()).collect();
    let mut found = Vec::new();
    for name in entry.files(matches)?.iter().filter(|name| !is_among(&names, name)) {
        sources(Path::new(name), name, &mut found)?;
    }

    // Remove duplicates: the flags may name both a folder and a file in it.
    found.sort();
    found.dedup_by(|(name, _), (previous_name, _)| name == previous_name);
    let uploaded = if found.is_empty() { Vec::new() } else { send(cluster.clone().channel()?, &found)? };
    Ok([stored, uploaded].concat())
}

/// Determines the kind of an app and its flags from its files and the arguments after `--`.
fn kind_of(files: &[PathBuf], arguments: Vec<String>) -> Result<(String, Vec<String>), Failure> {
    let file_name = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).map(ToString::to_string);
        name.ok_or_else(|| Failure::Usage(format!("{} does not end in a UTF-8 file name; rename it", path.display())))
    };
    let file_flags = |files: &[PathBuf]| -> Result<Vec<String>, Failure> {
        let mut flags = Vec::new();
        for file in files {
            let flag = if file.is_dir() { "files" } else { "file" };
            flags.push(format!("--{flag}={}", file_name(file)?));
        }
        Ok(flags)
    };

    if let Some((kind, flags)) = arguments.split_first() {
        let generated = if kind == "wasm" { Vec::new() } else { file_flags(files)? };
        return Ok((kind.clone(), [generated, flags.to_vec()].concat()));
    }

    let first = file_name(&files[0])?;
    match Path::new(&first).extension().and_then(|extension| extension.to_str()) {
        Some("wasm") if files.len() == 1 => Ok(("wasm".into(), vec![first])),
        Some("py") => {
            let mut flags = file_flags(&files[1..])?;
            flags.push(first);
            Ok(("python".into(), flags))
        }
        _ => {
            let text = "cannot tell the kind of this app; write it after --, as in -- streaming -mapper map.sh";
            Err(Failure::Usage(text.into()))
        }
    }
}

/// Validates and returns the flags of an app that is being pushed. They must be flags of the app's kind and not job
/// flags, and may name only files in `files`. Errors name the offending flag.
pub(super) fn checked_flags(
    entries: &[Entry],
    kind: &str,
    flags: Vec<String>,
    files: &[&str],
) -> Result<Vec<String>, Failure> {
    let is_pushable = ["streaming", "python", "wasm"].contains(&kind);
    let entry = entries.iter().find(|entry| is_pushable && entry.brings_code() && entry.name() == kind);
    let entry =
        entry.ok_or_else(|| Failure::Usage(format!("'{kind}' is not a kind of app; use streaming, python or wasm")))?;
    #[cfg(feature = "scripts")]
    let flags = if kind == gristmill_runners::streaming::NAME {
        let flags = flags.into_iter().map(Into::into).collect();
        let flags = gristmill_engine::runner::normalise_flags::flags(flags).into_iter();
        flags.map(|flag: std::ffi::OsString| flag.to_string_lossy().into_owned()).collect()
    } else {
        flags
    };

    let matches = entry.command().no_binary_name(true).try_get_matches_from(&flags)?;
    entry.job(&matches, Files::Elsewhere)?;
    match entry.files(&matches)?.iter().find(|named| !is_among(files, named)) {
        Some(named) => Err(Failure::Usage(format!("the app's flags name {named}, which is not among its files"))),
        None => Ok(flags),
    }
}

/// Loads a Python app and returns the description of its steps. Returns an empty description if the app cannot be
/// loaded on this machine. That is not an error, because the app may have no steps, and may need packages that only
/// workers have.
#[cfg(feature = "scripts")]
fn steps_of(program: &str, entries: &[Entry], kind: &str, flags: &[String], files: &[PathBuf]) -> String {
    if kind != gristmill_runners::python::NAME {
        return String::new();
    }

    let entry = entries.iter().find(|entry| entry.name() == kind);
    let Some(entry) = entry else { return String::new() };

    match super::steps::load_pushed(entry, flags, files) {
        Ok(Some(steps)) => steps.graph.to_string(),
        Ok(None) => String::new(),
        Err(e) => {
            say(&format!("{program}: cannot look for steps, so none can run: {}", e.line()));
            String::new()
        }
    }
}

fn push(program: &str, entries: &[Entry], channel: Client, matches: &ArgMatches) -> Result<(), Failure> {
    let name = matches.get_one::<String>("name").cloned().unwrap_or_default();
    let files: Vec<PathBuf> = matches.get_many::<PathBuf>("file").into_iter().flatten().cloned().collect();
    let arguments = matches.get_many::<String>("flags").into_iter().flatten().cloned().collect();
    let (kind, flags) = kind_of(&files, arguments)?;
    let mut found = Vec::new();

    for (n, file) in files.iter().enumerate() {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        if let Some(other) = files[..n].iter().find(|other| other.file_name() == file.file_name()) {
            let first = other.display();
            let second = file.display();
            return Err(Failure::Usage(format!("{first} and {second} have the same name, {name}; rename one of them")));
        }
        sources(file, &name, &mut found)?;
    }

    let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
    let arguments = checked_flags(entries, &kind, flags, &names)?;
    #[cfg(feature = "scripts")]
    let steps = steps_of(program, entries, &kind, &arguments, &files);
    #[cfg(not(feature = "scripts"))]
    let steps = String::new();

    let files = send(channel.clone(), &found)?;
    let app = Some(api::App { name: kind, arguments, files, steps, ..Default::default() });
    let request = grpc_status::request(api::PushAppRequest { name: name.clone(), app }, WITHIN);
    let mut client = AppsClient::new(channel);
    let reply = block_on(answered_within(WITHIN, client.push(request)))?;
    let version = reply.version;
    let outcome = if reply.existed { "unchanged" } else { "created" };
    say(&format!("{program}: {name}@{version} {outcome}"));
    Ok(())
}

/// Lists apps, fetching all pages.
fn list(channel: Client, mut request: api::ListAppsRequest) -> Result<Vec<api::PushedApp>, Failure> {
    let mut client = AppsClient::new(channel);
    let mut apps = Vec::new();
    loop {
        let call_request = grpc_status::request(request.clone(), WITHIN);
        let page = block_on(answered_within(WITHIN, client.list(call_request)))?;
        apps.extend(page.apps);
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            return Ok(apps);
        }
    }
}

/// Finds a pushed app by `NAME` or `NAME@VERSION`, by default the newest version; `None` if it does not exist.
pub(super) fn find(cluster: ClusterArgs, text: &str) -> Result<Option<api::PushedApp>, Failure> {
    let (name, version) = version_of(text)?;
    let request = api::ListAppsRequest { name, version, newest: true, ..Default::default() };
    let mut client = AppsClient::new(cluster.channel()?);
    let call = async {
        match client.list(grpc_status::request(request, WITHIN)).await {
            Err(status) if status.code() == Code::NotFound => Ok(Response::new(api::ListAppsResponse::default())),
            found => found,
        }
    };

    let found = block_on(answered_within(WITHIN, call))?.apps;
    Ok(found.into_iter().find(|app| version == 0 || app.version == version))
}

fn print(matches: &ArgMatches, apps: &[api::PushedApp]) -> Result<(), Failure> {
    let full_name = |app: &api::PushedApp| format!("{}@{}", app.name, app.version);
    stdout::print(match format(matches) {
        "json" => {
            let as_json = |pushed: &api::PushedApp| {
                let app = pushed.app.clone().unwrap_or_default();
                let file = |file: &api::AppFile| json!({"path": file.path, "bytes": file.bytes, "sha256": hex::encode(&file.digest)});
                let files: Vec<_> = app.files.iter().map(file).collect();
                json!({
                    "name": pushed.name, "version": pushed.version, "kind": app.name, "arguments": app.arguments,
                    "files": files, "pushed_ms": pushed.pushed_ms,
                })
            };
            json_array(apps.iter().map(as_json))
        }
        "name" => apps.iter().map(|app| full_name(app) + "\n").collect(),
        _ => {
            let mut rows = vec![["NAME", "KIND", "SIZE", "PUSHED", "FLAGS"].map(String::from).to_vec()];
            for pushed in apps {
                let app = pushed.app.clone().unwrap_or_default();
                let size = Size(app.files.iter().map(|file| file.bytes).sum());
                rows.push(vec![
                    full_name(pushed),
                    app.name,
                    size.to_string(),
                    date(pushed.pushed_ms),
                    app.arguments.join(" "),
                ]);
            }
            table(&rows)
        }
    })
}

fn ls(channel: Client, matches: &ArgMatches) -> Result<(), Failure> {
    let apps = list(channel, api::ListAppsRequest { newest: true, ..Default::default() })?;
    print(matches, &apps)
}

fn show(channel: Client, matches: &ArgMatches) -> Result<(), Failure> {
    let (name, version) = named(matches)?;
    let versions = list(channel, api::ListAppsRequest { name, version, ..Default::default() })?;
    print(matches, &versions)
}

fn rm(program: &str, channel: Client, matches: &ArgMatches) -> Result<(), Failure> {
    let (name, version) = named(matches)?;
    let request = grpc_status::request(api::RemoveAppRequest { name: name.clone(), version }, UPLOAD_TIMEOUT);
    let mut client = AppsClient::new(channel);
    let reply = block_on(answered_within(UPLOAD_TIMEOUT, client.remove(request)))?;
    say(&format!("{program}: removed {} of {name}", counted(reply.versions.into(), "version")));
    Ok(())
}
