//! `serve`, `master` and `worker`: run the nodes of a cluster until a signal stops them. This file turns flags into
//! settings, and `gristmill_server::boot` starts the nodes.

mod accounts;
mod build;
pub(super) mod job_secrets;
#[cfg(feature = "objects")]
mod kubernetes;
mod log;
mod network;
#[cfg(feature = "kubernetes")]
mod pools;
mod secret;

use std::env::consts::ARCH;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command, ValueHint, value_parser};
use gristmill_cluster::control::limits::KEY_MS;
use gristmill_cluster::node::backup::LATEST;
use gristmill_cluster::node::env::{Apps, Note};
use gristmill_engine::registry::Entry;
use sha2::{Digest as _, Sha256};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::cli::durations;
use crate::cli::output::{Failure, library_log};
use gristmill_engine::mem::limit;
use gristmill_engine::sizes::Size;
use gristmill_server::boot::{Common, MasterPart, Node, WorkerPart};
use gristmill_server::net::wire::{Plain, Wire};
use gristmill_server::store::{Attach, Location};
use gristmill_server::tls::roles::Roles;
use gristmill_server::tls::{Files, Tls};
use log::{Format, Log};

/// Maximum number of capabilities of a worker.
const CAPABILITIES: usize = 16;
/// Environment variable for `--scratch`. The Helm chart sets it instead of the flag, because a pool may run an older
/// image that would reject the flag.
const SCRATCH: &str = "GRISTMILL_SCRATCH";

fn node(name: &'static str, listen: &'static str) -> Command {
    Command::new(name)
        .arg(
            Arg::new("data")
                .long("data")
                .value_name("DIR")
                .required(true)
                .value_parser(value_parser!(PathBuf))
                .value_hint(ValueHint::DirPath)
                .help("Data folder of this node alone; created if it does not exist"),
        )
        .arg(
            Arg::new("store")
                .long("store")
                .value_name("DIR|URL")
                .value_parser(|place: &str| place.parse::<Location>())
                .value_hint(ValueHint::DirPath)
                .help(
                    "Where inputs and outputs are stored, the same for all nodes: a folder, file:///PATH, \
                     s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX; by default 'store' in the data \
                     folder",
                ),
        )
        .arg(
            Arg::new("attach")
                .long("attach")
                .value_name("URL[,read=ROLE][,write=ROLE][,env=PREFIX]")
                .action(ArgAction::Append)
                .value_parser(|bucket: &str| bucket.parse::<Attach>())
                .help(
                    "Another bucket or prefix that users of these roles may name by its URL, the same for all nodes. Its \
                     credentials are in variables that begin with PREFIX; may be given several times",
                ),
        )
        .arg(job_secrets::flag())
        .arg(
            Arg::new("listen")
                .long("listen")
                .value_name("ADDRESS")
                .default_value(listen)
                .help("Address to listen on, as HOST:PORT"),
        )
        .args(TLS_FLAGS.into_iter().zip(TLS_HELP).map(|(name, help)| tls_flag(name, help)))
        .arg(Arg::new("advertise").long("advertise").value_name("ADDRESS").help(
            "Address at which other nodes reach this one, as HOST:PORT; port 0 stands for the port of \
             --listen; by default the address of --listen",
        ))
        .arg(log::flag())
        .arg(Arg::new("metrics").long("metrics").value_name("ADDRESS").help(
            "Additional address that serves only metrics and health checks, without TLS and login. /metrics \
             is also at the node's own address, for users with the right cluster.read",
        ))
        .arg(Arg::new("insecure").long("insecure").action(ArgAction::SetTrue).conflicts_with("tls-ca").help(
            "Allow connections to other machines without TLS: anyone on the network between them can read and \
             change the data",
        ))
        .arg(
            Arg::new("node-secret")
                .long("node-secret")
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .value_hint(ValueHint::FilePath)
                .conflicts_with("tls-ca")
                .help(
                    "File with the secret that authenticates nodes without certificates, the same for all nodes; by \
                     default the first master creates 'node-secret' in its data folder",
                ),
        )
}

const TLS_HELP: [&str; 3] = [
    "Use TLS: certificate of the authority that signed the certificates of all nodes, in PEM",
    "This node's certificate, in PEM, with its role, host names and addresses: see certs",
    "Private key of this node's certificate, in PEM",
];
const TLS_FLAGS: [&str; 3] = ["tls-ca", "tls-cert", "tls-key"];

/// Builds one of the TLS flags, each of which requires the others.
fn tls_flag(name: &'static str, help: &'static str) -> Arg {
    let file = Arg::new(name).long(name).value_name("FILE").value_parser(value_parser!(PathBuf));
    let others = TLS_FLAGS.into_iter().filter(|other| *other != name);
    file.value_hint(ValueHint::FilePath).help(help).requires_all(others)
}

/// The connection settings from the node's flags: TLS if it has certificates, otherwise plain text with the nodes'
/// shared secret.
fn wire(role: &str, data: &Path, matches: &ArgMatches) -> Result<Wire, Failure> {
    let file = |name| matches.get_one::<PathBuf>(name).cloned();
    let (Some(authority), Some(cert), Some(key)) = (file("tls-ca"), file("tls-cert"), file("tls-key")) else {
        let nodes = secret::proof(role, data, matches)?;
        return Ok(Wire::Plain(Plain { beyond: matches.get_flag("insecure"), nodes }));
    };
    let roles = match role {
        "master" => Roles::MASTER,
        "worker" => Roles::WORKER,
        _ => Roles::BOTH,
    };

    let tls = Tls::load(&Files { authority, own: Some((cert, key)), roles });
    tls.map(Wire::Tls).map_err(|e| Failure::Usage(e.to_string()))
}

fn worker_flags(command: Command) -> Command {
    super::code::flags(command)
        .arg(
            Arg::new("slots")
                .long("slots")
                .value_name("N")
                .value_parser(value_parser!(u32).range(1..=1024))
                .help("Number of tasks that run at the same time, 1 to 1024; by default one for each available CPU"),
        )
        .arg(
            Arg::new("memory")
                .long("memory")
                .value_name("SIZE")
                .value_parser(value_parser!(Size))
                .help("Memory for all tasks together; by default half of the machine's"),
        )
        .arg(
            Arg::new("input-cache")
                .long("input-cache")
                .value_name("SIZE")
                .value_parser(value_parser!(Size))
                .default_value("32GiB")
                .help("Disk space to cache inputs and results of steps from a bucket, besides those that running tasks read"),
        )
        .arg(Arg::new("scratch").long("scratch").value_name("SIZE").value_parser(value_parser!(Size)).help(
            "Disk space for all files of tasks; a task that needs more fails. By default $GRISTMILL_SCRATCH, or all that is free",
        ))
        .arg(
            Arg::new("name")
                .long("name")
                .value_name("NAME")
                .help("Name of the worker; by default made of the host's name and a hash of the data folder's path"),
        )
        .arg(
            Arg::new("capability")
                .long("capability")
                .value_name("WORD")
                .action(ArgAction::Append)
                .value_parser(capability)
                .help(
                    "Capability of the worker that jobs can ask for with submit --require; may be given up to 16 times. Its processor, x86_64 or aarch64, is added. With the capability 'reserved', it runs only jobs that require one",
                ),
        )
}

/// The `--restore` flag, which starts a master from a backup.
fn restore() -> Arg {
    let restore = Arg::new("restore").long("restore").value_name("NAME").num_args(0..=1).default_missing_value(LATEST);
    restore.help(
        "Start a new cluster, in an empty data folder, from this backup in the store; by default from the newest (see \
         cluster backups). Stop all nodes of the old cluster first",
    )
}

/// The `--retention` flag, which makes a master delete old histories and logs.
fn retention() -> Arg {
    // Idempotency keys stay valid for a day, and a repeated key returns the original job. Its history must be kept at
    // least that long.
    let parse = |text: &str| match durations::seconds(text).map(Duration::from_secs)? {
        time if time.as_millis() < KEY_MS.into() => Err("use at least 1d".to_string()),
        time => Ok(time),
    };
    Arg::new("retention").long("retention").value_name("TIME").value_parser(parse).help(
        "Delete the history and the logs of each job this long after its end, such as 30d; the same for all masters. Outputs \
         stay. By default nothing is deleted",
    )
}

pub(super) fn serve_command(program: &str) -> Command {
    let serve = worker_flags(node("serve", "127.0.0.1:7070"));
    network::flags(accounts::flags(serve))
        .about("Run a whole cluster in one process: a master and a worker")
        .arg(restore())
        .arg(retention())
        .after_help(format!("Example:\n  {program} serve --data node --store files"))
}

pub(super) fn master_command(program: &str) -> Command {
    let join = Arg::new("join").long("join").value_name("ADDRESS").conflicts_with("peers");
    let peers = Arg::new("peers").long("peers").value_name("ADDRESSES").value_delimiter(',');
    let token = Arg::new("cluster-token").long("cluster-token").value_name("TOKEN").requires("peers");
    let master = network::flags(accounts::flags(node("master", "127.0.0.1:7070")));
    #[cfg(feature = "kubernetes")]
    let master = pools::flags(master);
    master
        .about("Run a master")
        .arg(join.help(
            "Address of a master of the cluster to join; without --join and --peers, an empty data folder starts a new \
             cluster",
        ))
        .arg(peers.help(
            "Addresses of all masters that start a new cluster together, this one among them; each waits for the \
             others. A data folder that belongs to a cluster already stays in it",
        ))
        .arg(
            token
                .help("Text that identifies the cluster: the same for all masters that start it together with --peers"),
        )
        .arg(restore().conflicts_with("join"))
        .arg(retention())
        .after_help(format!(
            "Examples:\n  {program} master --data m1 --store files\n  \
             {program} master --data m2 --store files --listen 127.0.0.1:7071 --join 127.0.0.1:7070 \\\n    \
             --node-secret m1/node-secret\n\n\
             Three machines that start together, each with its name in --advertise and a copy of the secret:\n  \
             head -c 32 /dev/urandom | base64 > secret\n  \
             {program} master --data m --store /shared/files --listen 0.0.0.0:7070 --advertise master-0:7070 \\\n    \
             --peers master-0:7070,master-1:7070,master-2:7070 --insecure --node-secret secret\n\n\
             SIGTERM hands leadership to another master and ends this one; a second signal ends it at once."
        ))
}

pub(super) fn worker_command(program: &str) -> Command {
    let masters = Arg::new("masters").long("masters").value_name("ADDRESSES").required(true).value_delimiter(',');
    let pod = Arg::new("pod-uid").long("pod-uid").value_name("UID");
    let worker = worker_flags(node("worker", "127.0.0.1:0"))
        .about("Run a worker, or manage pools of workers")
        .arg(pod.help("UID of the worker's pod, with which masters identify the pods that they created"))
        .arg(masters.help("Addresses of the masters; name all, so that the worker outlives any one of them"))
        .after_help(format!(
            "Examples:\n  {program} worker --data w1 --store files --masters 127.0.0.1:7070,127.0.0.1:7071 \\\n    \
             --node-secret m1/node-secret\n  \
             {program} worker pool ls\n\n\
             SIGTERM drains the worker: it returns its tasks, stores data that others still need, and ends. A second\n\
             signal ends it at once."
        ));
    super::pool::with_subcommands(program, worker)
}

/// Accepts a capability: a word that workers offer and jobs require.
pub(super) fn capability(text: &str) -> Result<String, String> {
    let is_word = !text.chars().any(|c| c.is_control() || c.is_whitespace());
    if is_word && (1..=64).contains(&text.len()) {
        return Ok(text.to_string());
    }
    Err("use 1 to 64 bytes, without spaces".into())
}

/// The default worker name. It stays the same across restarts, so that the restarted worker replaces its old
/// incarnation at once.
fn default_name(data: &Path) -> String {
    let folder = std::path::absolute(data).unwrap_or_else(|_| data.into());
    let digest: [u8; 32] = Sha256::digest(folder.as_os_str().as_encoded_bytes()).into();
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    format!("{machine}-{}", hex::encode(&digest[..3]))
}

pub(super) fn run(program: &str, role: &str, entries: &[Entry], matches: &ArgMatches) -> Result<(), Failure> {
    let data: PathBuf = matches.get_one::<PathBuf>("data").cloned().unwrap_or_default();
    let store = matches.get_one::<Location>("store").cloned().unwrap_or_else(|| Location::Folder(data.join("store")));
    let listen = matches.get_one::<String>("listen").cloned().unwrap_or_default();
    let advertise = matches.get_one::<String>("advertise").cloned();
    let wire = wire(role, &data, matches)?;
    let metrics = matches.get_one::<String>("metrics").cloned();
    let attach = matches.get_many::<Attach>("attach").into_iter().flatten().cloned().collect();
    let common = Common { data, store, attach, listen: listen.clone(), advertise, wire, metrics };

    let text = |name| matches.try_get_one::<String>(name).ok().flatten().cloned();
    let texts = |name| match matches.try_get_many::<String>(name) {
        Ok(Some(values)) => values.cloned().collect(),
        _ => Vec::new(),
    };
    let access = if role == "worker" { None } else { Some(accounts::access(matches)?) };
    #[cfg(feature = "kubernetes")]
    let kubernetes_pools = pools::config(matches);

    let mut capabilities: Vec<String> = texts("capability");
    if capabilities.len() > CAPABILITIES {
        let message = format!(
            "--capability is given {} times, but a worker may have at most {CAPABILITIES} capabilities",
            capabilities.len()
        );
        return Err(Failure::Usage(message));
    }

    if capabilities.len() < CAPABILITIES && !capabilities.iter().any(|word| word == ARCH) {
        capabilities.push(ARCH.into());
    }

    let restore = text("restore");
    let peers: Vec<String> = texts("peers");
    if restore.is_some() && peers.len() > 1 {
        let message =
            "--restore starts a cluster with one master; remove --peers, and let other masters --join it later";
        return Err(Failure::Usage(message.into()));
    }

    let master = access.map(|access| MasterPart {
        join: text("join"),
        peers,
        token: text("cluster-token").unwrap_or_default(),
        restore,
        access,
        #[cfg(feature = "kubernetes")]
        kubernetes_pools,
    });

    let cpus = available_parallelism().map_or(1, |n| u32::try_from(n.get()).unwrap_or(1));
    let default_scratch = match std::env::var(SCRATCH) {
        Ok(text) => Some(text.parse::<Size>().map_err(|e| Failure::Usage(format!("{SCRATCH} is invalid: {e}")))?),
        Err(_) => None,
    };
    let mut worker = if role == "master" {
        None
    } else {
        Some(WorkerPart {
            name: matches.get_one::<String>("name").cloned().unwrap_or_else(|| default_name(&common.data)),
            masters: texts("masters"),
            slots: matches.get_one::<u32>("slots").copied().unwrap_or(cpus),
            threads: 1,
            memory: matches.get_one::<Size>("memory").map_or_else(limit::half, |size| size.0),
            input_cache: matches.get_one::<Size>("input-cache").map_or(0, |size| size.0),
            scratch: matches.get_one::<Size>("scratch").or(default_scratch.as_ref()).map(|size| size.0),
            uid: text("pod-uid").unwrap_or_default(),
            capabilities,
        })
    };

    // Only a worker restricts the apps. A master keeps all of them, because it needs them to plan jobs and never runs
    // them.
    let worker_apps = match &mut worker {
        Some(part) => super::code::worker_apps(entries, matches, part)?,
        None => Vec::new(),
    };
    let build = build::id()?;
    let secrets = job_secrets::secrets(matches, worker.is_some())?;

    let log = Log::new(program, matches.get_one::<Format>("log-format").copied().unwrap_or(Format::Text));
    let node_log = log.clone();
    let library_sink = log.clone();
    library_log::install(move |level, event| library_sink.library(level, event));
    let notes = Arc::new(move |note: Note| node_log.note(&note));
    let ready = |address: &str| log.ready(role, address);

    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::System("start network threads", e))?;
    let result = runtime.block_on(async {
        let mut stop = pin!(stopped(&log).map_err(|e| Failure::System("install signal handlers", e))?);
        let apps = |entries: &[Entry]| Apps::new(entries.iter().cloned(), build.clone()).with_secrets(secrets.clone());
        let master = master.map(|part| (part, apps(entries)));
        let worker = worker.map(|part| (part, apps(&worker_apps)));
        let mut node = tokio::select! {
            node = Node::start(common, network::network(matches), master, worker, notes) => node?,
            () = &mut stop => return Ok(()),
        };

        if let Ok(Some(retention)) = matches.try_get_one::<Duration>("retention") {
            node.set_retention(*retention);
        }

        node.serve(ready, stop).await?;
        node.stop().await;
        Ok(())
    });

    // Do not wait for blocking threads: nobody reads their results.
    runtime.shutdown_background();
    result.map_err(|failure: Failure| {
        if !log.is_json() {
            return failure;
        }
        log.ends(&failure.line());
        Failure::Reported(failure.code())
    })
}

/// Waits for a signal to shut down. A second signal exits the process at once.
fn stopped(log: &Log) -> std::io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let log = log.clone();
    Ok(async move {
        next_signal(&mut interrupt, &mut terminate).await;
        tokio::spawn(async move {
            let kind = next_signal(&mut interrupt, &mut terminate).await;
            log.ends("received a second signal; exiting immediately");
            std::process::exit(128 + kind.as_raw_value());
        });
    })
}

async fn next_signal(interrupt: &mut Signal, terminate: &mut Signal) -> SignalKind {
    tokio::select! {
        _ = interrupt.recv() => SignalKind::interrupt(),
        _ = terminate.recv() => SignalKind::terminate(),
    }
}
