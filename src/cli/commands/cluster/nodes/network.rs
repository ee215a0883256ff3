//! Flags for the timeouts between nodes, and the environment variable with a pod's IP address.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use gristmill_server::boot::Network;

use crate::cli::durations;

/// Environment variable with the pod's IP address. The Helm chart sets it for masters, and masters set it for the
/// worker pods that they create.
const POD_IP: &str = "POD_IP";

fn time(name: &'static str, allowed_ms: RangeInclusive<u64>, help: &'static str) -> Arg {
    let parse = move |text: &str| match durations::milliseconds(text)? {
        ms if allowed_ms.contains(&ms) => Ok(Duration::from_millis(ms)),
        _ => {
            let min = durations::format_ms(*allowed_ms.start());
            let max = durations::format_ms(*allowed_ms.end());
            Err(format!("use {min} to {max}"))
        }
    };
    Arg::new(name).long(name).value_name("TIME").value_parser(parse).help(help)
}

/// Adds the flags of a master.
pub(super) fn flags(master: Command) -> Command {
    master
        .arg(time(
            "election-timeout",
            50..=60_000,
            "Time without a heartbeat after which masters elect another leader, the same for all masters; by default 600ms. \
             Replacing a dead leader takes about three times as long, which is also the time limit for opening a connection",
        ))
        .arg(time(
            "heartbeat",
            10..=20_000,
            "Interval between the leader's heartbeats, longer than a round trip between masters; by default a third of \
             --election-timeout",
        ))
        .arg(time(
            "worker-timeout",
            1_000..=3_600_000,
            "Time without a sign of life after which a worker is lost, and its tasks run again; by default 10s",
        ))
}

/// Reads these flags and `POD_IP`. Workers do not have the flags.
pub(super) fn network(matches: &ArgMatches) -> Network {
    let time = |name| matches.try_get_one::<Duration>(name).ok().flatten().copied();
    Network {
        ip: std::env::var(POD_IP).ok().and_then(|ip| ip.parse().ok()),
        election_timeout: time("election-timeout"),
        heartbeat: time("heartbeat"),
        worker_timeout: time("worker-timeout"),
    }
}
