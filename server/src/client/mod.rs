//! Finds a master that can serve requests, among several addresses, and waits for one that is starting.
//!
//! Commands connect through a [`Finder`], and so does a master that joins a cluster. `check` defines the health check
//! that the finder sends to each master. `diagnosis` explains why an address gave no answer.

pub(crate) mod check;
pub(crate) mod diagnosis;

use std::error::Error as _;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Uri};
use tonic::{Code, Status};

use crate::net::address;
use crate::net::connector::Connector;
use diagnosis::Failure;

/// Maximum number of addresses in one list of masters.
pub const MAX_MASTERS: usize = 16;
/// Advice for a node if nothing listens at the address of a master.
pub(crate) const START_THE_MASTER: &str = "start the master, or correct its address";
/// Pause between two attempts at one address.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before each further address is tried. If the first master is healthy, no other is contacted.
const HEAD_START: Duration = Duration::from_millis(100);
/// Timeout for a master's response to the health check.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// How long a search may take before a "waiting" message is shown to the user.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// The masters of a cluster, as reported by one master.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Id of the cluster, in hexadecimal.
    pub cluster: String,
    /// The addresses that the masters advertise.
    pub addresses: Vec<String>,
}

/// Where to look for a master, and for how long.
#[derive(Debug, Clone)]
pub struct Finder {
    pub connector: Connector,
    /// The addresses that the user named, in order of preference.
    pub named: Vec<String>,
    /// Fallback masters, in addition to `named`. Each must confirm the cluster's id before it is used, because another
    /// cluster may have taken over its address.
    pub others: Members,
    /// How long to wait for a master that is reachable and has a leader.
    pub wait: Duration,
    /// Whether a master with a leader is preferred. If false, any node that answers is used.
    pub wants_leader: bool,
    /// Advice for the error message if nothing listens at an address.
    pub advice: &'static str,
}

impl Finder {
    /// Creates a finder for use by a node, which looks for the masters in `named`.
    pub(crate) fn of_node(connector: &Connector, named: Vec<String>, wait: Duration) -> Self {
        let connector = connector.clone();
        let others = Members::default();
        Self { connector, named, others, wait, wants_leader: true, advice: START_THE_MASTER }
    }

    /// Returns a channel that looks for a master on first use, and again whenever the connection breaks. All attempts
    /// during one outage share one deadline, `wait` after the first attempt. `report` is as in [`Finder::find`].
    ///
    /// # Errors
    ///
    /// An address in `named` is malformed, or unencrypted connections to it are not allowed.
    pub fn channel(self, report: fn(&str)) -> Result<Channel, address::Error> {
        for address in &self.named {
            self.connector.wire.check(address)?;
        }
        let endpoint = self.connector.endpoint(self.named.first().map_or("", String::as_str))?;

        // Deadline of the wait during the current outage.
        let outage = Arc::new(Mutex::new(None));
        let connect = move |_: Uri| {
            let finder = self.clone();
            let outage = outage.clone();
            async move {
                let lock_outage = || outage.lock().unwrap_or_else(PoisonError::into_inner);
                let until = *lock_outage().get_or_insert(Instant::now() + finder.wait);
                loop {
                    let finder = Self { wait: until.saturating_duration_since(Instant::now()), ..finder.clone() };
                    let address = finder.find(report).await.map_err(io::Error::other)?;
                    // This can fail even though `find` succeeded: a load balancer may route the new connection to
                    // another master, which has just stopped.
                    let opened = finder.connector.open(&address).await;
                    if opened.is_ok() || Instant::now() >= until {
                        *lock_outage() = None;
                        return opened.map(TokioIo::new);
                    }
                }
            }
        };
        Ok(endpoint.connect_with_connector_lazy(tower::service_fn(connect)))
    }

    /// Returns the address of a master that has a leader. If no master has a leader within `wait`, returns any master
    /// that responds, because some requests need no leader. `report` is called with a message if the search is slow, or
    /// if it finds no leader.
    ///
    /// # Errors
    ///
    /// Why no master answers, and what to do, in one line.
    pub async fn find(&self, report: impl Fn(&str)) -> Result<String, String> {
        let mut search = pin!(self.search());
        let named = self.named.join(",");
        let (address, has_leader) = match timeout(REPORT_AFTER, &mut search).await {
            Ok(found) => found?,
            Err(_) => {
                report(&format!("waiting for the cluster at {named}"));
                search.await?
            }
        };

        if !has_leader && !self.wait.is_zero() {
            report(&format!("the cluster at {named} has no leader; more than half of its masters must run"));
        }
        Ok(address)
    }

    /// Whether one of the masters has a leader.
    pub(crate) async fn finds_leader(&self) -> bool {
        self.search().await.is_ok_and(|(_, has_leader)| has_leader)
    }

    /// Probes all addresses concurrently. Returns the best address, and whether its master has a leader.
    async fn search(&self) -> Result<(String, bool), String> {
        let until = Instant::now() + self.wait;
        let others = self.others.addresses.iter().filter(|address| !self.named.contains(address));
        let mut attempts = JoinSet::new();
        let addresses = self.named.iter().chain(others);
        for (rank, address) in (0u32..).zip(addresses) {
            let finder = self.clone();
            let address = address.clone();
            attempts.spawn(async move {
                // Skip the sleep for the first address: even a zero sleep lasts until the timer's next millisecond
                // tick.
                if rank > 0 {
                    sleep(HEAD_START * rank).await;
                }
                let answer = finder.ask_until(&address, until).await;
                (rank, answer, address)
            });
        }

        let mut failed = Vec::new();
        while let Some(Ok((rank, answer, address))) = attempts.join_next().await {
            match answer {
                Ok(true) => return Ok((address, true)),
                _ => failed.push((rank, answer, address)),
            }
        }

        failed.sort_by_key(|(rank, answer, _)| (answer.is_err(), *rank));
        let mut failed = failed.into_iter();
        let (_, best, address) = failed.next().ok_or("no master address was given")?;
        let rest: Vec<String> = failed.map(|(_, _, address)| address).collect();
        match best {
            Ok(_) => Ok((address, false)),
            Err(failure) if rest.is_empty() => Err(failure.why),
            Err(failure) => Err(format!("{} (also tried {})", failure.why, rest.join(", "))),
        }
    }

    /// Probes one address repeatedly, until its master has a leader, the error is permanent, or `until` has passed.
    async fn ask_until(&self, address: &str, until: Instant) -> Result<bool, Failure> {
        loop {
            let answer = self.ask(address).await;
            let may_change = match &answer {
                Ok(has_leader) => !has_leader,
                Err(failure) => failure.is_temporary,
            };
            if !may_change || Instant::now() >= until {
                return answer;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Whether the master at an address has a leader.
    async fn ask(&self, address: &str) -> Result<bool, Failure> {
        let is_named = self.named.iter().any(|named| named == address);
        let cluster = if is_named { None } else { Some(self.others.cluster.as_str()) };
        let service = if self.wants_leader || cluster.is_some() { check::service(cluster) } else { String::new() };
        let channel = self.connector.channel(address).map_err(|e| Failure::permanent(e.to_string()))?;
        let asked = async {
            match check::ask(channel, service).await {
                Ok(has_leader) => Ok(has_leader || !self.wants_leader),
                Err(status) => self.interpret(address, &status, cluster.is_some()).await,
            }
        };

        let seconds = ANSWER_WITHIN.as_secs();
        let silent = format!("{address} did not answer within {seconds} s; check the address, and the master's log");
        timeout(ANSWER_WITHIN, asked).await.unwrap_or(Err(Failure::permanent(silent)))
    }

    async fn interpret(&self, address: &str, status: &Status, must_confirm: bool) -> Result<bool, Failure> {
        let refusal = format!("{address} {}", status.message());
        match status.code() {
            // A status with a source comes from the local network stack, not from the server.
            _ if status.source().is_some() => {
                let broken = || Failure::temporary(format!("the connection to {address} broke; try again"));
                Err(diagnosis::diagnose(&self.connector, address, self.advice).await.unwrap_or_else(broken))
            }
            check::NO_MASTER => Err(Failure::permanent(refusal)),
            check::NO_CLUSTER => Err(Failure::temporary(refusal)),
            _ if must_confirm => Err(Failure::permanent(format!("{address} belongs to another cluster"))),
            // A proxy may not forward health checks. Assume that there is a leader.
            _ => Ok(true),
        }
    }
}

/// Whether the master behind a connection belongs to the cluster with this id.
///
/// # Errors
///
/// No master answers.
pub async fn belongs_to(channel: Channel, cluster: &str) -> Result<bool, Status> {
    match check::ask(channel, check::service(Some(cluster))).await {
        Ok(_) => Ok(true),
        Err(status) if status.code() == Code::Unavailable => Err(status),
        Err(_) => Ok(false),
    }
}
