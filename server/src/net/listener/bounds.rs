//! Limits on connections and requests.
//!
//! They are in one place because they depend on each other.

use std::sync::LazyLock;
use std::time::Duration;

/// Maximum bytes of a request's head (request line and headers).
pub(super) const HEAD_BYTES: u32 = 16 << 10;
/// Maximum headers of a request.
pub(super) const HEADERS: usize = 100;
/// Maximum bytes of the header `authorization`.
pub(super) const CREDENTIALS_BYTES: usize = 8 << 10;
/// Flow-control window of a connection: bytes that have arrived but were not read yet. Twice the largest message.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Flow-control window of one call or stream.
pub(super) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Maximum bytes of an HTTP/2 frame. A larger frame ends the connection.
pub(super) const FRAME_BYTES: u32 = 16 << 10;
/// Maximum concurrent calls and streams on one connection.
pub(super) const STREAMS: u32 = 1024;
/// Maximum number of streams that a client may open and reset before the server accepts them. Exceeding it closes the
/// connection.
pub(super) const RESET_STREAMS: usize = 20;
/// Maximum number of streams that the server may reset because of protocol errors by the client. Exceeding it closes
/// the connection.
pub(super) const BROKEN_STREAMS: usize = 256;
/// Size of the buffers of an HTTP/1 connection, in bytes.
pub(super) const BUFFER_BYTES: usize = 64 << 10;

/// Limits that tests can lower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// Maximum number of open connections.
    pub connections: usize,
    /// Timeout for receiving the head of a request. For the first request, it starts when the connection opens. For
    /// later requests, it starts at their first byte.
    pub head: Duration,
    /// Maximum idle time between two requests on an HTTP/1 connection.
    pub idle: Duration,
    /// Time limit for the whole body of a JSON request.
    pub body: Duration,
    /// Maximum wait for the next piece of an uploaded file.
    pub silence: Duration,
    /// Time for running requests to finish when the listener stops.
    pub grace: Duration,
}

impl Bounds {
    /// The default limits, as used in release builds.
    pub(crate) const RELEASED: Self = Self {
        connections: 16_384,
        head: Duration::from_secs(15),
        idle: Duration::from_secs(75),
        body: Duration::from_secs(30),
        silence: Duration::from_secs(60),
        grace: Duration::from_secs(2),
    };
}

/// The limits of this process.
pub(crate) fn bounds() -> &'static Bounds {
    static BOUNDS: LazyLock<Bounds> = LazyLock::new(|| {
        #[cfg(feature = "failpoints")]
        return crate::failpoint::bounds();
        #[cfg(not(feature = "failpoints"))]
        Bounds::RELEASED
    });
    &BOUNDS
}
