//! Opens connections to other nodes, with a timeout, and with exponential backoff after failures.
//!
//! Pings detect dead connections, which are then replaced.

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, select_ok};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint, Uri};

use super::address;
use super::wire::{Stream, Wire};
use crate::tls::roles::Roles;

/// First pause after a failed attempt to connect. It doubles with each further failure.
const FIRST_WAIT: Duration = Duration::from_millis(5);

/// Delay before each further IP address of a host is tried ("Happy Eyeballs", RFC 8305, section 5).
const HEAD_START: Duration = Duration::from_millis(100);

/// Flow-control window of a connection: bytes in flight that the receiver has not read yet. Twice the largest message.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;

/// Flow-control window of one call or stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// Maximum HTTP/2 frame size of responses. With the default of 16 KiB, each megabyte of segments would take 64 writes.
const FRAME_BYTES: u32 = 256 << 10;

/// Settings for opening connections.
#[derive(Debug, Clone)]
pub struct Connector {
    /// Whether connections are plain or use TLS.
    pub wire: Wire,
    /// The role that the server's certificate must have.
    pub server: Roles,
    /// Time limit for opening a connection, including the lookup of its name and the handshake.
    pub connect_within: Duration,
    /// Maximum backoff between connection attempts. This bounds how long it takes to reconnect to a node that comes
    /// back.
    pub longest_wait: Duration,
    /// Interval of pings.
    pub ping_every: Duration,
    /// A connection is replaced if a ping gets no answer for this long. With TCP retransmission alone, recovery could
    /// take up to twice as long as the network outage.
    pub ping_within: Duration,
}

impl Connector {
    /// Default settings for connections to masters, scaled to the minimum election timeout. Plain connections are
    /// limited to this machine.
    pub fn new(election_min: Duration) -> Self {
        Self {
            wire: Wire::default(),
            server: Roles::MASTER,
            connect_within: election_min * 3,
            longest_wait: election_min / 2,
            ping_every: election_min * 3,
            ping_within: election_min * 10,
        }
    }

    /// Returns a connection to `address` that opens on first use, and reopens after it breaks.
    ///
    /// # Errors
    ///
    /// The address is malformed, or unencrypted connections to it are not allowed.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, address::Error> {
        self.channel_via(address, None)
    }

    /// Like [`Connector::channel`], but tries `ip` before the IP addresses that DNS has for the host.
    pub(super) fn channel_via(&self, address: &str, ip: Option<IpAddr>) -> Result<Channel, address::Error> {
        let endpoint = self.endpoint(address)?;
        let opening = Opening { connector: self.clone(), ip, pause: Arc::default() };
        let connect = move |uri: Uri| opening.clone().open(uri);
        Ok(endpoint.connect_with_connector_lazy(tower::service_fn(connect)))
    }

    /// The settings of HTTP/2 for connections to `address`. Fails like [`Connector::channel`].
    pub(crate) fn endpoint(&self, address: &str) -> Result<Endpoint, address::Error> {
        self.wire.check(address)?;
        let malformed = |_| address::Error::Form(address.to_string());
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(malformed)?;
        Ok(endpoint
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES)
            .http2_keep_alive_interval(self.ping_every)
            .keep_alive_timeout(self.ping_within)
            .keep_alive_while_idle(true))
    }

    /// Opens one connection and performs the handshake. The caller must have checked the address with `Wire::check`.
    pub(crate) async fn open(&self, address: &str) -> io::Result<Stream> {
        self.open_via(address, None).await
    }

    async fn open_via(&self, address: &str, ip: Option<IpAddr>) -> io::Result<Stream> {
        let within = self.connect_within;
        let timeout_error = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {within:?}"));
        let opened = async {
            let stream = connect(address, ip).await?;
            stream.set_nodelay(true)?;
            self.wire.connect(stream, address, self.server).await
        };
        timeout(within, opened).await.map_err(timeout_error)?
    }
}

/// Connects to the first IP address that accepts. The attempts run concurrently, because an attempt to a deleted pod's
/// address hangs instead of failing.
async fn connect(address: &str, ip: Option<IpAddr>) -> io::Result<TcpStream> {
    let resolved = async {
        let mut attempts = Vec::new();
        let sockets = lookup_host(address).await?;
        for (rank, socket) in (0..).zip(sockets) {
            let attempt = after(HEAD_START * rank, TcpStream::connect(socket));
            attempts.push(attempt.boxed());
        }
        first_connection(attempts).await
    };

    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    match ip.zip(port) {
        Some(announced) => {
            let direct = TcpStream::connect(announced).boxed();
            let by_name = after(HEAD_START, resolved).boxed();
            first_connection(vec![direct, by_name]).await
        }
        None => resolved.await,
    }
}

async fn after<T>(pause: Duration, work: impl Future<Output = T>) -> T {
    // Skip a zero sleep, which would still last until the timer's next millisecond tick.
    if !pause.is_zero() {
        sleep(pause).await;
    }
    work.await
}

/// The first connection that opens, or the last error.
async fn first_connection(attempts: Vec<BoxFuture<'_, io::Result<TcpStream>>>) -> io::Result<TcpStream> {
    if attempts.is_empty() {
        return Err(io::Error::other("the name has no address"));
    }
    select_ok(attempts).await.map(|(stream, _)| stream)
}

/// Opens the connections to one address.
#[derive(Clone)]
struct Opening {
    connector: Connector,
    ip: Option<IpAddr>,
    pause: Arc<Mutex<Pause>>,
}

/// Backoff state of the connection attempts to one address.
#[derive(Default)]
struct Pause {
    until: Option<Instant>,
    wait: Duration,
    why: String,
}

impl Pause {
    /// Fails if the backoff has not elapsed yet.
    fn check(&self, now: Instant) -> io::Result<()> {
        match self.remaining(now) {
            Some(remaining) => Err(io::Error::other(format!("{}; next attempt in {remaining:?}", self.why))),
            None => Ok(()),
        }
    }

    /// The remaining pause at `now`.
    fn remaining(&self, now: Instant) -> Option<Duration> {
        let remaining = self.until?.checked_duration_since(now)?;
        if remaining.is_zero() { None } else { Some(remaining) }
    }

    fn failed(&mut self, now: Instant, why: &io::Error, longest: Duration) {
        let shortest = FIRST_WAIT.min(longest);
        self.wait = (self.wait * 2).clamp(shortest, longest);
        self.until = Some(now + self.wait);
        self.why = why.to_string();
    }
}

type Connected = Pin<Box<dyn Future<Output = io::Result<TokioIo<Stream>>> + Send>>;

impl Opening {
    fn open(self, uri: Uri) -> Connected {
        Box::pin(async move {
            self.pause().check(Instant::now())?;
            let address = uri.authority().map(|authority| authority.as_str()).unwrap_or_default();
            let opened = self.connector.open_via(address, self.ip).await.map(TokioIo::new);
            match &opened {
                Ok(_) => *self.pause() = Pause::default(),
                Err(e) => self.pause().failed(Instant::now(), e, self.connector.longest_wait),
            }
            opened
        })
    }

    fn pause(&self) -> MutexGuard<'_, Pause> {
        self.pause.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_after_failures_double_up_to_a_limit() {
        let (mut pause, now, longest) = (Pause::default(), Instant::now(), Duration::from_millis(50));
        assert_eq!(pause.remaining(now), None);
        for wait in [5, 10, 20, 40, 50, 50] {
            pause.failed(now, &io::Error::other("gone"), longest);
            assert_eq!(pause.remaining(now), Some(Duration::from_millis(wait)));
            assert_eq!(pause.remaining(now + Duration::from_millis(wait)), None);
        }
        pause = Pause::default();
        pause.failed(now, &io::Error::other("gone"), Duration::from_millis(1));
        assert_eq!(pause.remaining(now), Some(Duration::from_millis(1)));
    }
}
