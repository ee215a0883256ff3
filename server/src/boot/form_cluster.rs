//! Forms a new cluster from several masters that start together.
//!
//! Each master is given the addresses of all masters. Once all are up and waiting with the same settings, the master
//! whose address sorts first creates the cluster, and the others join it. If a master finds an existing cluster with
//! the same cluster token, it joins that cluster, even if the cluster was started with a different list of peers. As a
//! result, a master that lost its folder never creates a second cluster while another master still knows the first, and
//! a single-master cluster can grow to three masters.

use std::time::Duration;

use gristmill_proto::internal::v1 as proto;
use gristmill_proto::internal::v1::admin_server::{Admin, AdminServer};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::Error;
use crate::api::admin;
use crate::api::health::{Ready, with_probes};
use crate::client::check::Answering;
use crate::client::{START_THE_MASTER, diagnosis};
use crate::net::channels::Channels;
use crate::net::listener::Listener;

/// Pause between rounds of calls to the other masters.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a call to one master.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The masters that start a cluster together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peers {
    /// Addresses of all masters, sorted by their bytes.
    pub(crate) addresses: Vec<String>,
    /// Digest of the addresses and the token. It must be the same on all masters that start together.
    pub(crate) gathering: u64,
    /// Digest of the token. It must be the same on masters that join later.
    pub(crate) token: u64,
}

/// Whether this master creates the cluster or joins it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Creates the cluster.
    Create,
    /// Joins the cluster with this id.
    Join(u64),
}

/// Hashes `parts`. The result is never 0, because 0 means "no digest".
fn digest<'p>(parts: impl IntoIterator<Item = &'p str>) -> u64 {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    let digest: [u8; 32] = hasher.finalize().into();
    let number = digest.first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    number.max(1)
}

impl Peers {
    pub(crate) fn new(addresses: &[String], token: &str) -> Self {
        let mut addresses = addresses.to_vec();
        addresses.sort();
        addresses.dedup();
        let parts = addresses.iter().map(String::as_str).chain(["", token]);
        Self { gathering: digest(parts), token: digest([token]), addresses }
    }

    /// The addresses of all other masters.
    pub(crate) fn others(&self, here: &str) -> Vec<String> {
        self.addresses.iter().filter(|address| *address != here).cloned().collect()
    }

    /// Waits until this master can either create the cluster or join an existing one. Calls `report` whenever the
    /// reason for waiting changes.
    pub(crate) async fn wait(
        &self,
        listener: &Listener,
        channels: &Channels,
        here: &str,
        report: impl Fn(String),
    ) -> Result<Decision, Error> {
        if !self.addresses.iter().any(|address| address == here) {
            return Err(Error::Peers { here: here.to_string(), peers: self.addresses.join(",") });
        }

        let twin = listener
            .try_clone()
            .map_err(|source| crate::net::listener::Error::Listen { address: here.into(), source })?;
        let (end, mut ended) = watch::channel(false);
        let routes = Routes::new(AdminServer::new(Waiting { gathering: self.gathering, token: self.token }));
        let routes = routes.add_service(Answering::Waiting.health(Default::default()));
        let routes = with_probes(
            channels.routing(routes),
            Ready::not_yet("this master is waiting for other masters to start the cluster"),
        );
        let serving = tokio::spawn(twin.serve(routes, async move {
            // Also returns if `end` is dropped, because the caller gave up waiting.
            let _ = ended.wait_for(|over| *over).await;
        }));

        let decision = self.ask(channels, here, report).await;
        end.send_replace(true);
        let _ = serving.await;
        Ok(decision)
    }

    async fn ask(&self, channels: &Channels, here: &str, report: impl Fn(String)) -> Decision {
        let others = self.others(here);
        let is_first = self.addresses.first().is_some_and(|first| first == here);
        let mut reported = String::new();
        loop {
            let mut waiting = 0;
            let mut missing = String::new();
            let mut mismatch = None;
            for address in &others {
                match admin::Client::new(channels.clone(), address, ANSWER_WITHIN).status().await {
                    Ok(status) if status.cluster != 0 => {
                        let token_matches = status.token == 0 || status.token == self.token;
                        if token_matches {
                            return Decision::Join(status.cluster);
                        }
                        mismatch = Some(format!(
                            "the cluster of the master at {address} has a different token; use the same --cluster-token"
                        ));
                    }
                    Ok(status) if status.gathering != 0 && status.gathering != self.gathering => {
                        mismatch = Some(format!(
                            "the master at {address} has different peers or a different token; use the same \
                             --peers and --cluster-token for all masters"
                        ));
                    }
                    Ok(_) => waiting += 1,
                    Err(e @ admin::Error::Address(_)) => missing = e.to_string(),
                    Err(e) => {
                        let diagnosis = diagnosis::diagnose(channels.connector(), address, START_THE_MASTER);
                        missing = match timeout(ANSWER_WITHIN, diagnosis).await {
                            Ok(Some(miss)) => miss.why,
                            _ => e.to_string(),
                        };
                    }
                }
            }

            if is_first && waiting == others.len() {
                return Decision::Create;
            }

            // Report mismatched settings in preference to unreachable masters, because waiting does not fix them.
            let missing = mismatch.unwrap_or(missing);
            if !missing.is_empty() && missing != reported {
                report(format!("waiting for other masters: {missing}"));
                reported = missing;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The `Admin` service of a master that has no cluster yet. It only answers status requests.
struct Waiting {
    gathering: u64,
    token: u64,
}

fn still_waiting<T>() -> Result<Response<T>, Status> {
    Err(Status::unavailable("this master is waiting for other masters to start the cluster"))
}

impl Admin for Waiting {
    async fn status(&self, _: Request<proto::StatusRequest>) -> Result<Response<proto::NodeStatus>, Status> {
        let role = "waiting".to_string();
        let gathering = self.gathering;
        let token = self.token;
        Ok(Response::new(proto::NodeStatus { role, gathering, token, ..Default::default() }))
    }

    async fn add(&self, _: Request<proto::AddRequest>) -> Result<Response<proto::AddResponse>, Status> {
        still_waiting()
    }

    async fn remove(&self, _: Request<proto::RemoveRequest>) -> Result<Response<proto::RemoveResponse>, Status> {
        still_waiting()
    }

    async fn transfer(&self, _: Request<proto::TransferRequest>) -> Result<Response<proto::TransferResponse>, Status> {
        still_waiting()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_match_in_any_order_and_only_with_the_same_token() {
        let of = |addresses: &[&str], token: &str| {
            let addresses: Vec<String> = addresses.iter().map(|a| a.to_string()).collect();
            Peers::new(&addresses, token)
        };
        assert_eq!(of(&["b:1", "a:1"], "t"), of(&["a:1", "b:1", "a:1"], "t"));
        for other in [of(&["a:1"], "t"), of(&["a:1", "b:1"], ""), of(&["a:1", "b:2"], "t"), of(&["a:1", "b:1t"], "")] {
            assert_ne!(other.gathering, of(&["a:1", "b:1"], "t").gathering);
        }
        assert_eq!(of(&["a:1"], "t").token, of(&["b:1"], "t").token);
        assert_ne!(of(&["a:1"], "t").token, of(&["a:1"], "").token);
        assert_eq!(of(&["b:1", "a:1"], "").others("a:1"), ["b:1"]);
    }
}
