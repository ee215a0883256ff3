//! Caches the list of masters that each cluster reported when it was last reached. With the list, a context can fail
//! over to masters that it does not name, and a login made at one master can be used at the others.
//!
//! The file is JSON: masters.json beside the credentials, with one list for each address that the user named. It is a
//! cache: commands work without it. A list affects only the login stored under the same address, so one cluster cannot
//! redirect the token of another.

use std::collections::BTreeMap;
use std::io;

use gristmill_server::client::{self, Members};
use tonic::Response;

use super::api::access_client::AccessClient;
use super::credentials::Store;
use super::{Client, Error, ErrorKind, api, request};

/// Name of the file.
const FILE: &str = "masters.json";

fn load(store: &Store) -> BTreeMap<String, Members> {
    let text = std::fs::read(store.beside(FILE)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

/// The masters that the cluster at an address has listed.
pub(super) fn known(address: &str) -> Members {
    Store::new().ok().and_then(|store| load(&store).remove(address)).unwrap_or_default()
}

/// Asks the cluster for its masters, and stores them.
///
/// # Errors
/// Fails only if no master answers. The next call reports other errors.
pub(crate) async fn learn(address: &str, client: &Client) -> Result<(), Error> {
    let call = async {
        let answer = AccessClient::new(client.clone()).who_am_i(request(api::WhoAmIRequest {})).await;
        answer.map(|answer| Response::new(Members::of(answer.metadata())))
    };
    match (client.answered(call).await, Store::new()) {
        (Ok(Some(members)), Ok(store)) => drop(keep(&store, address, members)),
        (Err(e), _) if e.kind() == ErrorKind::Unreachable => return Err(e),
        _ => {}
    }
    Ok(())
}

/// Replaces the file atomically, if the list has changed.
fn keep(store: &Store, address: &str, members: Members) -> io::Result<()> {
    let mut clusters = load(store);
    let previous = clusters.insert(address.into(), members.clone());
    if previous == Some(members) {
        return Ok(());
    }
    store.replace_beside(FILE, &clusters)
}

/// Returns the key of this cluster's login in the credentials file: `address` itself, or the address of another master
/// of the same cluster.
pub(crate) async fn login_address(store: &Store, address: &str, client: &Client) -> Result<String, Error> {
    if store.get(address)?.is_some() {
        return Ok(address.into());
    }

    for (other, members) in load(store) {
        let is_listed = address.split(',').all(|named| members.addresses.iter().any(|master| master == named));
        if is_listed && store.get(&other)?.is_some() {
            // Verify the cluster's id, because the address may have been reassigned to another cluster.
            let call = async { client::belongs_to(client.channel.clone(), &members.cluster).await.map(Response::new) };
            if client.answered(call).await? {
                return Ok(other);
            }
        }
    }
    Ok(address.into())
}
