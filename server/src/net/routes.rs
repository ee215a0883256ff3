//! IP addresses of nodes, which the nodes exchange directly because DNS lags behind.
//!
//! A replaced pod keeps its name but gets a new IP address. For 30 s (the TTL that kubeadm configures for CoreDNS),
//! other pods still resolve the name to the old address, or not at all. To avoid that delay, a master that knows its IP
//! address sends it in a header of its requests and responses, together with the addresses that it has learned from
//! other masters. Each such mapping is a *route*. A worker appends its IP address to the address that it registers.
//! These IP addresses are only hints that are tried first: DNS is still queried, and certificates are checked against
//! the host name.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// Header with routes, separated by commas, each as `HOST:PORT@IP SINCE_MS`.
pub(crate) const HEADER: &str = "gristmill-routes";
/// Maximum number of routes. Beyond it, the oldest route is dropped.
const MAX_ROUTES: usize = 16;
/// Maximum length of an address in a route, in bytes.
const MAX_ADDRESS_BYTES: usize = 260;

/// Appends the IP address of a host to its address, as `HOST:PORT@IP`.
pub(crate) fn join(address: &str, ip: IpAddr) -> String {
    format!("{address}@{ip}")
}

/// The reverse of [`join`], for addresses with and without an IP address.
pub(crate) fn split(address: &str) -> (&str, Option<IpAddr>) {
    if let Some((name, ip)) = address.split_once('@')
        && let Ok(ip) = ip.parse()
    {
        return (name, Some(ip));
    }
    (address, None)
}

/// For each master's address: when the master got its IP address (in milliseconds since 1970), and that IP address.
#[derive(Debug, Default)]
pub(super) struct Routes(BTreeMap<String, (u64, IpAddr)>);

impl Routes {
    pub(super) fn ip_of(&self, address: &str) -> Option<IpAddr> {
        self.0.get(address).map(|(_, ip)| *ip)
    }

    /// Adds a route, unless a newer one is known for its address.
    pub(super) fn add(&mut self, address: &str, ip: IpAddr, since_ms: u64) {
        let route = (since_ms, ip);
        let known = self.0.entry(address.into()).or_insert(route);
        if route > *known {
            *known = route;
        }
        if self.0.len() > MAX_ROUTES {
            let oldest = self.0.values().min().copied();
            self.0.retain(|_, route| Some(*route) != oldest);
        }
    }

    /// Adds the routes of a header. Malformed ones are skipped.
    pub(super) fn read(&mut self, header: &str) {
        for (joined, since_ms) in header.split(',').filter_map(|route| route.split_once(' ')) {
            if let (address, Some(ip)) = split(joined)
                && let Ok(since_ms) = since_ms.parse()
                && address.len() <= MAX_ADDRESS_BYTES
            {
                self.add(address, ip, since_ms);
            }
        }
    }

    /// The value of the header; `None` without routes.
    pub(super) fn header(&self) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }

        let routes = self.0.iter().map(|(address, (since_ms, ip))| format!("{} {since_ms}", join(address, *ip)));
        Some(routes.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_route_wins_in_any_order() {
        for header in ["m:1@10.0.0.9 1,m:1@10.0.0.2 2", "m:1@10.0.0.2 2,m:1@10.0.0.9 1"] {
            let (mut first, mut second) = (Routes::default(), Routes::default());
            first.read(header);
            second.read(&first.header().unwrap());
            assert_eq!(second.ip_of("m:1"), "10.0.0.2".parse().ok());
        }
    }

    #[test]
    fn malformed_routes_are_skipped_and_the_oldest_are_dropped() {
        let mut routes = Routes::default();
        routes.read(&format!(",m:1 1,m:1@host 1,m:1@::1,m:1@::1 x,{}@::1 1", "m".repeat(300)));
        assert_eq!(routes.header(), None);
        (0..100).for_each(|n| routes.read(&format!("m{n}:1@::1 {n}")));
        assert!(routes.0.len() == MAX_ROUTES && routes.ip_of("m99:1").is_some());
    }
}
