//! A node's listener: accepts connections, serves all services on them, and closes those that exceed its limits.
//!
//! `bounds` defines the limits. `connection` serves one connection over `stream`, and `head` checks request heads.
//! `files` keeps the number of connections below the process's limit on open files, and `report` logs how many
//! connections were closed.

mod bounds;
mod connection;
mod files;
mod head;
mod report;
mod stream;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::service::Routes;

use super::address;
use super::wire::Wire;
pub(crate) use bounds::{Bounds, bounds};
use connection::ConnectionContext;
use report::{LineSink, Report};

/// Pause after a failed accept.
const PAUSE: Duration = Duration::from_millis(50);

/// Why a node cannot listen at an address.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is malformed, or unencrypted connections are not allowed on it.
    #[error(transparent)]
    Address(#[from] address::Error),
    /// The system cannot listen at the address.
    #[error("cannot listen at {address}")]
    Listen { address: String, source: io::Error },
}

/// A bound address that does not serve requests yet.
#[derive(Debug)]
pub(crate) struct Listener {
    tcp: TcpListener,
    address: SocketAddr,
    wire: Wire,
    lines: LineSink,
}

impl Listener {
    /// Binds an address. Port 0 means any free port.
    ///
    /// # Errors
    ///
    /// The address is in use, or it is not a loopback address and plain connections are limited to this machine.
    pub(crate) async fn bind(address: &str, wire: Wire) -> Result<Self, Error> {
        wire.check(address)?;
        let failed = |source| Error::Listen { address: address.to_string(), source };
        let tcp = TcpListener::bind(address).await.map_err(failed)?;
        let address = tcp.local_addr().map_err(failed)?;
        Ok(Self { tcp, address, wire, lines: LineSink::discarding() })
    }

    /// Calls `report` with one line that says how many connections were closed and why, at most every ten seconds.
    #[must_use]
    pub(crate) fn on_trouble(mut self, report: impl Fn(String) + Send + Sync + 'static) -> Self {
        self.lines = LineSink(Arc::new(report));
        self
    }

    /// Returns another listener on the same socket, which can serve requests before this listener does.
    ///
    /// # Errors
    ///
    /// The socket cannot be duplicated.
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        let twin = std::net::TcpListener::from(self.tcp.as_fd().try_clone_to_owned()?);
        let wire = self.wire.clone();
        let lines = self.lines.clone();
        Ok(Self { tcp: TcpListener::from_std(twin)?, address: self.address, wire, lines })
    }

    /// The bound address, with the actual port.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `stop` completes, then gives running requests a moment to finish.
    pub(crate) async fn serve(self, services: Routes, stop: impl Future<Output = ()>) {
        self.serve_within(bounds(), services, stop).await;
    }

    pub(crate) async fn serve_within(self, bounds: &'static Bounds, services: Routes, stop: impl Future<Output = ()>) {
        let (stopping, stopped) = watch::channel(false);
        let context = ConnectionContext { wire: self.wire, routes: services.prepare(), bounds, stopped };
        let max_connections = files::connections(bounds.connections);
        let mut report = Report::new(self.address, max_connections, Instant::now());
        let mut open = JoinSet::new();
        let mut stop = pin!(stop);

        loop {
            let due = report.due();
            tokio::select! {
                () = &mut stop => break,
                Some(ended) = open.join_next() => {
                    if let Ok(end) = ended {
                        report.ended(end);
                    }
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    let line = report.take_line(Instant::now());
                    self.lines.send(line);
                }
                accepted = self.tcp.accept() => match accepted {
                    Ok(_) if open.len() >= max_connections => report.over_limit(),
                    Ok((tcp, _)) => {
                        open.spawn(connection::serve(context.clone(), tcp));
                    }
                    // The client hung up, or the process is temporarily out of file descriptors.
                    Err(_) => sleep(PAUSE).await,
                }
            }
        }

        drop(self.tcp);
        stopping.send_replace(true);
        let ended = async { while open.join_next().await.is_some() {} };

        // Connections that are still open end when `open` is dropped.
        let _ = timeout(bounds.grace, ended).await;
    }
}
