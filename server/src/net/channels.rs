//! Connections to other nodes: two for every address, opened on first use.
//!
//! Calls and bulk data use separate connections, so that a heartbeat never waits behind a snapshot. Both are replaced
//! when a node announces a new IP address (`routes`).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::middleware::{Next, from_fn};
use tonic::transport::Channel;

use super::address;
use super::connector::Connector;
use super::routes::{self, Routes};
use super::wire::PeerIdentity;
use crate::tls::roles::Roles;

/// Maximum number of addresses with open connections. Beyond that, the least recently used address is evicted. Its
/// connections close once their calls have finished.
pub(crate) const MAX_ADDRESSES: usize = 256;

/// The kind of traffic on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Small messages, which must not wait behind bulk data.
    Calls,
    /// Bulk data, such as snapshots and segments.
    Bulk,
}

struct Pair {
    calls: Channel,
    bulk: Channel,
    /// The IP address that the connections try first.
    ip: Option<IpAddr>,
    last_used: u64,
}

#[derive(Default)]
struct Pairs {
    pairs: BTreeMap<String, Pair>,
    routes: Routes,
    clock: u64,
}

/// Connections to other nodes. Clones share them. Pass a channel to a generated gRPC client, and the future of each call to
/// `grpc_status::within`.
#[derive(Clone)]
pub struct Channels {
    connector: Connector,
    cache: Arc<Mutex<Pairs>>,
}

impl Channels {
    /// Creates an empty set of connections.
    pub fn new(connector: Connector) -> Self {
        Self { connector, cache: Arc::default() }
    }

    /// Creates an empty set of connections to workers, with the same settings otherwise.
    pub(crate) fn for_workers(&self) -> Self {
        Self::new(Connector { server: Roles::WORKER, ..self.connector.clone() })
    }

    /// The settings with which connections are opened.
    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Returns the connection to `address` for this kind of traffic.
    ///
    /// # Errors
    ///
    /// The address is malformed, or unencrypted connections to it are not allowed.
    pub fn to(&self, address: &str, lane: Lane) -> Result<Channel, address::Error> {
        let mut cache = self.cache();
        cache.clock += 1;
        let clock = cache.clock;
        let (address, ip) = routes::split(address);
        let ip = ip.or_else(|| cache.routes.ip_of(address));
        let is_cached = cache.pairs.get(address).is_some_and(|pair| pair.ip == ip);
        if !is_cached {
            let calls = self.connector.channel_via(address, ip)?;
            let bulk = self.connector.channel_via(address, ip)?;
            cache.make_room();
            cache.pairs.insert(address.to_string(), Pair { calls, bulk, ip, last_used: clock });
        }

        let Some(pair) = cache.pairs.get_mut(address) else { return self.connector.channel(address) };
        pair.last_used = clock;
        Ok(match lane {
            Lane::Calls => pair.calls.clone(),
            Lane::Bulk => pair.bulk.clone(),
        })
    }

    fn cache(&self) -> MutexGuard<'_, Pairs> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a route: the master at `address` has this IP address. The headers of later requests and responses pass
    /// the route on to other nodes.
    pub(crate) fn announce(&self, address: &str, ip: IpAddr, now_ms: u64) {
        self.cache().routes.add(address, ip, now_ms);
    }

    /// Adds the known routes to the headers of a request or response.
    pub(crate) fn write_routes(&self, headers: &mut HeaderMap) {
        if let Some(header) = self.cache().routes.header()
            && let Ok(value) = header.parse()
        {
            headers.insert(routes::HEADER, value);
        }
    }

    /// Records the routes in the headers that a master has sent.
    pub(crate) fn read_routes(&self, headers: &HeaderMap) {
        if let Some(value) = headers.get(routes::HEADER)
            && let Ok(header) = value.to_str()
        {
            self.cache().routes.read(header);
        }
    }

    /// Calls a master. Sends the known routes with the request, and records the routes in the response.
    pub(crate) async fn routed<T, A, F>(
        &self,
        mut request: tonic::Request<T>,
        call: impl FnOnce(tonic::Request<T>) -> F,
    ) -> Result<tonic::Response<A>, tonic::Status>
    where
        F: Future<Output = Result<tonic::Response<A>, tonic::Status>>,
    {
        self.write_routes(request.metadata_mut().as_mut());
        let answer = call(request).await;
        let metadata = match &answer {
            Ok(response) => response.metadata(),
            Err(status) => status.metadata(),
        };
        self.read_routes(metadata.as_ref());
        answer
    }

    /// Wraps a master's services to exchange routes. Routes are read from requests by other masters, and added to
    /// responses to any node.
    pub(crate) fn routing(&self, services: tonic::service::Routes) -> tonic::service::Routes {
        let channels = self.clone();
        let exchange = move |request: Request, next: Next| {
            let channels = channels.clone();
            async move {
                let roles = request.extensions().get::<PeerIdentity>().map_or(Roles::NONE, |peer| peer.roles);
                if roles.has_any(Roles::MASTER) {
                    channels.read_routes(request.headers());
                }

                let mut answer = next.run(request).await;
                if roles.has_any(Roles::BOTH) {
                    channels.write_routes(answer.headers_mut());
                }
                answer
            }
        };
        services.into_axum_router().layer(from_fn(exchange)).into()
    }
}

impl Pairs {
    fn make_room(&mut self) {
        while self.pairs.len() >= MAX_ADDRESSES {
            let oldest = self.pairs.iter().min_by_key(|(_, pair)| pair.last_used);
            let Some((address, _)) = oldest else { return };
            let address = address.clone();
            self.pairs.remove(&address);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn the_least_recently_used_address_is_dropped_first() {
        let channels = Channels::new(Connector::new(Duration::from_millis(100)));
        let address = |n: usize| format!("127.0.0.1:{}", 1000 + n);
        for n in 0..MAX_ADDRESSES {
            channels.to(&address(n), Lane::Calls).unwrap();
        }
        channels.to(&address(0), Lane::Bulk).unwrap();
        channels.to(&address(MAX_ADDRESSES), Lane::Calls).unwrap();
        let cache = channels.cache.lock().unwrap();
        assert_eq!(cache.pairs.len(), MAX_ADDRESSES);
        assert!(cache.pairs.contains_key(&address(0)) && !cache.pairs.contains_key(&address(1)));
    }
}
