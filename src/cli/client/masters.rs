//! The masters that each cluster listed when it was last reached. With them a context outlives the master that it
//! names, and a login is valid at every master.
//!
//! The file is JSON: masters.json beside the credentials, with one list for each address that the user named. It is a
//! cache: commands work without it. A list decides only where the login of its own address may be sent.

use std::collections::BTreeMap;
use std::io;

use gristmill_proto::v1 as api;
use gristmill_proto::v1::access_client::AccessClient;
use gristmill_raft::net::Error;
use gristmill_server::client::{self, Members};
use gristmill_server::net::grpc_status;
use tonic::Response;
use tonic::transport::Channel;

use super::bearer::Client;
use super::call::{WITHIN, block_on, deadline, done};
use super::credentials::Store;
use crate::cli::output::Failure;

/// Name of the file.
const FILE: &str = "masters.json";

fn load(store: &Store) -> BTreeMap<String, Members> {
    let text = std::fs::read(store.beside(FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// The masters that the cluster at an address has listed.
pub(crate) fn known(address: &str) -> Members {
    Store::new().ok().and_then(|store| load(&store).remove(address)).unwrap_or_default()
}

/// Asks the cluster for its masters, and stores them.
///
/// # Errors
/// Fails only if no master answers. The command's own call reports other errors.
pub(crate) fn learn(address: &str, client: Client) -> Result<(), Failure> {
    let (mut client, within) = (AccessClient::new(client), deadline(WITHIN)?);
    let asked = async {
        let answer = client.who_am_i(grpc_status::request(api::WhoAmIRequest {}, WITHIN)).await;
        answer.map(|answer| Response::new(Members::of(answer.metadata())))
    };
    match (block_on(async { Ok(grpc_status::within(within, asked).await) })?, Store::new()) {
        (Ok(Some(members)), Ok(store)) => drop(keep(&store, address, members)),
        (Err(e @ Error::NotSent(_)), _) => return Err(Failure::Cluster(e.to_string())),
        _ => {}
    }
    Ok(())
}

/// Replaces the file atomically, if the list has changed.
fn keep(store: &Store, address: &str, members: Members) -> io::Result<()> {
    let mut all = load(store);
    if all.insert(address.into(), members.clone()) == Some(members) {
        return Ok(());
    }
    let file = tempfile::NamedTempFile::new_in(store.make_folder().map_err(io::Error::other)?)?;
    serde_json::to_writer_pretty(&file, &all)?;
    file.persist(store.beside(FILE))?;
    Ok(())
}

/// The address under which the login for a cluster is stored: its own, or that of another master of the same cluster.
pub(crate) fn login_address(store: &Store, address: &str, channel: &Channel) -> Result<String, Failure> {
    if store.get(address)?.is_some() {
        return Ok(address.into());
    }
    for (other, members) in load(store) {
        let is_listed = address.split(',').all(|one| members.addresses.iter().any(|master| master == one));
        if is_listed && store.get(&other)?.is_some() {
            // Another cluster may have the address now.
            if done(async { client::belongs_to(channel.clone(), &members.cluster).await.map(Response::new) })? {
                return Ok(other);
            }
        }
    }
    Ok(address.into())
}
