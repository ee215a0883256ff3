//! `worker pool`, `worker add` and `worker rm`: change the number of workers in the pools that masters manage.
//! `worker drain` ends any worker.
//!
//! They are subcommands of `worker`, which runs a worker if it has no subcommand. The flags of `worker` itself cannot
//! be combined with the subcommands.

use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Args as _, Command, value_parser};
use gristmill_proto::v1 as api;
use gristmill_proto::v1::cluster_client::ClusterClient;
use gristmill_proto::v1::pools_client::PoolsClient;
use serde_json::{Value, json};

use super::json_array;
use crate::cli::client::{ClusterArgs, WITHIN, answered, block_on, channel};
use crate::cli::durations;
use crate::cli::output::{Failure, format, output, stdout, table};
use gristmill_engine::sizes::counted;
use gristmill_server::net::grpc_status;

/// Maximum number of workers in a pool.
const MAX_WORKERS: i64 = 10_000;
/// Maximum number of workers that one command adds.
const MAX_ADDED: i64 = 1_000;
/// Names of the subcommands, for the shell.
pub(super) const NAMES: [&str; 4] = ["pool", "add", "rm", "drain"];

/// Adds the subcommands to the command that runs a worker.
pub(super) fn with_subcommands(program: &str, worker: Command) -> Command {
    let subcommands = [pool(program), add(program), rm(program), drain(program)].map(ClusterArgs::augment_args);
    worker.args_conflicts_with_subcommands(true).subcommand_negates_reqs(true).subcommands(subcommands)
}

fn required_arg(id: &'static str, shown: &'static str, help: &'static str) -> Arg {
    Arg::new(id).value_name(shown).required(true).help(help)
}

fn count(id: &'static str, help: &'static str) -> Arg {
    Arg::new(id).long(id).value_name("N").value_parser(value_parser!(u32).range(0..=MAX_WORKERS)).help(help)
}

fn pool(program: &str) -> Command {
    let ls = Command::new("ls")
        .visible_alias("list")
        .about("List pools and their problems")
        .arg(output())
        .after_help(format!("Example:\n  {program} worker pool ls -o wide"));
    let idle = Arg::new("idle").long("idle").value_name("TIME").value_parser(durations::seconds);
    let reset = Arg::new("reset").long("reset").action(ArgAction::SetTrue);
    let set = Command::new("set")
        .about("Set the size of a pool, overriding its file")
        .arg(required_arg("pool", "POOL", "Name of the pool, as pool ls shows it"))
        .arg(count("min", "Minimum number of workers"))
        .arg(count("max", "Maximum number of workers"))
        .arg(idle.help("Time after which idle workers above the minimum are drained, such as 90s, 5m or 1h"))
        .arg(reset.help("Discard earlier settings first, so that the pool's file applies again"))
        .group(ArgGroup::new("what").args(["min", "max", "idle", "reset"]).multiple(true).required(true))
        .after_help(format!(
            "Examples:\n  {program} worker pool set big --min 10 --max 100 --idle 30m\n  {program} worker pool set big --reset"
        ));
    Command::new("pool")
        .about("Show and change pools of workers, whose pods masters create")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(ls)
        .subcommand(set)
        .after_help(format!("Example:\n  {program} worker pool ls"))
}

fn add(program: &str) -> Command {
    let count = Arg::new("count").long("count").short('n').value_name("N").default_value("1");
    Command::new("add")
        .about("Add workers to a pool, and keep them even if they are idle")
        .arg(required_arg("pool", "POOL", "Name of the pool, as pool ls shows it"))
        .arg(count.value_parser(value_parser!(u32).range(1..=MAX_ADDED)).help("Number of workers"))
        .after_help(format!("Example:\n  {program} worker add big -n 3"))
}

fn rm(program: &str) -> Command {
    Command::new("rm")
        .about("Drain a worker of a pool, without a replacement")
        .arg(required_arg("worker", "WORKER", "Name of the worker, as workers shows it"))
        .after_help(format!("Example:\n  {program} worker rm gristmill-big-1-0"))
}

fn drain(program: &str) -> Command {
    Command::new("drain")
        .about("Let a worker finish its tasks, for up to an hour, and then exit; a pool replaces it")
        .arg(required_arg("worker", "WORKER", "Name of the worker, as workers shows it"))
        .after_help(format!("Example:\n  {program} worker drain w1"))
}

/// Runs one of the subcommands; `None` without a subcommand, because `worker` alone runs a worker.
pub(super) fn command(matches: &ArgMatches) -> Option<Result<(), Failure>> {
    let (subcommand, matches) = matches.subcommand()?;
    Some(match subcommand {
        "add" => {
            let count = matches.get_one::<u32>("count").copied().unwrap_or(1);
            let add = api::AddWorkersRequest { pool: text(matches, "pool"), count };
            change_pool(matches, async |mut client| answered(client.add(grpc_status::request(add, WITHIN))).await)
        }
        "rm" => {
            let remove = api::RemoveWorkerRequest { worker: text(matches, "worker") };
            change_pool(matches, async |mut client| answered(client.remove(grpc_status::request(remove, WITHIN))).await)
        }
        "drain" => drain_worker(matches),
        _ => match matches.subcommand() {
            Some(("set", matches)) => {
                let set = set_request(matches);
                change_pool(matches, async |mut client| answered(client.set(grpc_status::request(set, WITHIN))).await)
            }
            Some((_, matches)) => list(matches),
            None => Ok(()),
        },
    })
}

fn drain_worker(matches: &ArgMatches) -> Result<(), Failure> {
    let worker = text(matches, "worker");
    let mut client = ClusterClient::new(channel(matches)?);
    let request = grpc_status::request(api::DrainRequest { worker: worker.clone() }, WITHIN);
    block_on(answered(client.drain(request)))?;
    stdout::print(format!("worker {worker} is draining: it exits once its tasks have ended, or after an hour\n"))
}

type Client = PoolsClient<crate::cli::client::Client>;

fn text(matches: &ArgMatches, id: &str) -> String {
    matches.get_one::<String>(id).cloned().unwrap_or_default()
}

/// The request of `worker pool set`, from its flags.
fn set_request(matches: &ArgMatches) -> api::SetPoolRequest {
    api::SetPoolRequest {
        name: text(matches, "pool"),
        min: matches.get_one::<u32>("min").copied(),
        max: matches.get_one::<u32>("max").copied(),
        idle_ms: matches.get_one::<u64>("idle").map(|seconds| seconds.saturating_mul(1000)),
        reset: matches.get_flag("reset"),
    }
}

/// Sends a change, and prints the pool's new settings.
fn change_pool(
    matches: &ArgMatches,
    call: impl AsyncFnOnce(Client) -> Result<api::Pool, Failure>,
) -> Result<(), Failure> {
    let client = PoolsClient::new(channel(matches)?);
    let pool = block_on(call(client))?;
    let idle = durations::format_ms(pool.idle_ms);
    let max = counted(pool.max.into(), "worker");
    stdout::print(format!("pool {}: {} to {max}; idle ones are drained after {idle}\n", pool.name, pool.min))
}

fn list(matches: &ArgMatches) -> Result<(), Failure> {
    let mut client = PoolsClient::new(channel(matches)?);
    let request = grpc_status::request(api::ListPoolsRequest {}, WITHIN);
    let found = block_on(answered(client.list(request)))?;
    stdout::print(listed(&found.pools, format(matches)))
}

fn as_json(pool: &api::Pool) -> Value {
    json!({
        "name": pool.name, "min": pool.min, "max": pool.max, "idle_ms": pool.idle_ms, "set": pool.set,
        "wanted": pool.wanted, "pending": pool.pending, "ready": pool.ready, "draining": pool.draining,
        "slots": pool.slots, "capabilities": pool.capabilities, "notices": pool.notices,
    })
}

/// Formats pools. Tables are followed by the pools' problems, one per line.
fn listed(pools: &[api::Pool], format: &str) -> String {
    match format {
        "json" => json_array(pools.iter().map(as_json)),
        "name" => pools.iter().map(|pool| pool.name.clone() + "\n").collect(),
        format => {
            let mut head = vec!["POOL", "MIN", "MAX", "WANTED", "READY", "PENDING", "DRAINING", "IDLE"];
            if format == "wide" {
                head.extend(["SLOTS", "SET", "CAPABILITIES"]);
            }

            let row = |pool: &api::Pool| {
                let counts = [pool.min, pool.max, pool.wanted, pool.ready, pool.pending, pool.draining];
                let mut row = vec![pool.name.clone()];
                row.extend(counts.map(|count| count.to_string()));
                row.push(durations::format_ms(pool.idle_ms));
                if format == "wide" {
                    let set = if pool.set { "yes" } else { "no" };
                    row.extend([pool.slots.to_string(), set.into(), pool.capabilities.join(",")]);
                }
                row
            };

            let mut rows = vec![head.into_iter().map(String::from).collect()];
            rows.extend(pools.iter().map(row));

            let mut text = table(&rows);
            for pool in pools {
                for notice in &pool.notices {
                    text += &format!("{}: {notice}\n", pool.name);
                }
            }
            text
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn worker() -> Command {
        let data = Arg::new("data").long("data").required(true);
        let tls = Arg::new("tls-ca").long("tls-ca");
        with_subcommands("g", Command::new("worker").no_binary_name(true).arg(data).arg(tls))
    }

    #[test]
    fn worker_flags_and_pool_commands_exclude_each_other() {
        worker().debug_assert();
        let read = |line: &str| worker().try_get_matches_from(line.split_whitespace());
        assert!(read("--data d --tls-ca f").unwrap().subcommand().is_none());
        for wrong in [
            "",
            "--tls-ca f",
            "--data d pool ls",
            "pool",
            "pool set",
            "pool set big",
            "pool set big --min -1",
            "pool set big --max 10001",
            "pool set big --idle soon",
            "add",
            "add big -n 0",
            "add big -n 1001",
            "rm",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        for right in ["pool ls --tls-ca f", "add big --at m:1", "rm w --at m:1", "pool --at m:1 ls -o json"] {
            assert!(read(right).is_ok(), "{right}");
        }
        let matches = read("pool set big --min 0 --idle 5m").unwrap();
        let (_, matches) = matches.subcommand().unwrap();
        let set = set_request(matches.subcommand().unwrap().1);
        assert_eq!(
            (set.name.as_str(), set.min, set.max, set.idle_ms, set.reset),
            ("big", Some(0), None, Some(300_000), false)
        );
        assert!(worker().get_subcommands().map(Command::get_name).eq(NAMES));
    }

    #[test]
    fn notices_are_listed_below_the_table() {
        let pool = |name: &str, notices: &[&str]| api::Pool {
            name: name.into(),
            min: 1,
            max: 10,
            idle_ms: 300_000,
            wanted: 2,
            ready: 1,
            pending: 1,
            slots: 4,
            capabilities: vec!["python".into(), "gpu".into()],
            notices: notices.iter().map(ToString::to_string).collect(),
            ..Default::default()
        };
        let pools = [pool("big", &["1 pod waits: Unschedulable"]), pool("default", &[])];
        let lines = |format: &str| listed(&pools, format).lines().map(String::from).collect::<Vec<_>>();
        assert_eq!(
            lines("table"),
            [
                "POOL     MIN  MAX  WANTED  READY  PENDING  DRAINING  IDLE",
                "big      1    10   2       1      1        0         5m",
                "default  1    10   2       1      1        0         5m",
                "big: 1 pod waits: Unschedulable",
            ]
        );
        assert!(lines("wide")[1].ends_with("5m    4      no   python,gpu"), "{:?}", lines("wide"));
        assert_eq!(lines("name"), ["big", "default"]);
        let told: Value = serde_json::from_str(&listed(&pools, "json")).unwrap();
        assert_eq!(
            (&told[0]["notices"][0], &told[1]["idle_ms"]),
            (&json!("1 pod waits: Unschedulable"), &json!(300_000))
        );
    }
}
