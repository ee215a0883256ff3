//! Connections to other nodes: two for every address, opened on first use.
//!
//! Calls and bulk data use separate connections, so that a heartbeat never waits behind a snapshot.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tonic::transport::Channel;

use super::address;
use super::connector::Connector;

/// Maximum number of addresses with open connections. Beyond it, the least recently used address is dropped, and its
/// connections close after their last call.
pub const MAX_ADDRESSES: usize = 256;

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
    used: u64,
}

#[derive(Default)]
struct Pairs {
    pairs: BTreeMap<String, Pair>,
    clock: u64,
}

/// Connections to other nodes. Clones share them. Pass a channel to a generated gRPC client, and the future of each call to
/// [`super::grpc_status::within`].
#[derive(Clone)]
pub struct Channels {
    connector: Connector,
    kept: Arc<Mutex<Pairs>>,
}

impl Channels {
    /// Creates an empty set of connections.
    pub fn new(connector: Connector) -> Self {
        Self { connector, kept: Arc::default() }
    }

    /// The settings with which connections are opened.
    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Returns the connection to `address` for this kind of traffic.
    ///
    /// # Errors
    ///
    /// The address is malformed, or not allowed for plain connections.
    pub fn to(&self, address: &str, lane: Lane) -> Result<Channel, address::Error> {
        let mut kept = self.kept.lock().unwrap_or_else(PoisonError::into_inner);
        kept.clock += 1;
        let clock = kept.clock;
        if !kept.pairs.contains_key(address) {
            let (calls, bulk) = (self.connector.channel(address)?, self.connector.channel(address)?);
            kept.make_room();
            kept.pairs.insert(address.to_string(), Pair { calls, bulk, used: clock });
        }
        let Some(pair) = kept.pairs.get_mut(address) else { return self.connector.channel(address) };
        pair.used = clock;
        Ok(match lane {
            Lane::Calls => pair.calls.clone(),
            Lane::Bulk => pair.bulk.clone(),
        })
    }
}

impl Pairs {
    fn make_room(&mut self) {
        while self.pairs.len() >= MAX_ADDRESSES {
            let oldest = self.pairs.iter().min_by_key(|(_, pair)| pair.used).map(|(address, _)| address.clone());
            let Some(oldest) = oldest else { return };
            self.pairs.remove(&oldest);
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
        let kept = channels.kept.lock().unwrap();
        assert_eq!(kept.pairs.len(), MAX_ADDRESSES);
        assert!(kept.pairs.contains_key(&address(0)) && !kept.pairs.contains_key(&address(1)));
    }
}
