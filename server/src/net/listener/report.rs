//! Logs connections that the listener closed. The first is logged at once, and then at most one line every ten seconds.
//!
//! Each line has the counts since the previous line.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::connection::End;

/// Minimum time between two lines.
const MIN_INTERVAL: Duration = Duration::from_secs(10);

/// Callback that receives the log lines.
#[derive(Clone)]
pub(super) struct LineSink(pub(super) Arc<dyn Fn(String) + Send + Sync>);

impl LineSink {
    pub(super) fn discarding() -> Self {
        Self(Arc::new(|_| {}))
    }

    pub(super) fn send(&self, line: String) {
        (self.0)(line);
    }
}

impl fmt::Debug for LineSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LineSink")
    }
}

/// Counts of closed connections since the last line.
#[derive(Debug)]
pub(super) struct Report {
    address: SocketAddr,
    max_connections: usize,
    over_limit: u64,
    silent: u64,
    malformed: u64,
    next: Instant,
}

impl Report {
    /// Creates an empty report for a listener at this address, which allows `max_connections` connections.
    pub(super) fn new(address: SocketAddr, max_connections: usize, now: Instant) -> Self {
        Self { address, max_connections, over_limit: 0, silent: 0, malformed: 0, next: now }
    }

    /// Counts a connection that was closed because the limit was reached.
    pub(super) fn over_limit(&mut self) {
        self.over_limit += 1;
    }

    /// Counts a connection that has ended.
    pub(super) fn ended(&mut self, end: End) {
        match end {
            End::Fine => {}
            End::Silent => self.silent += 1,
            End::Malformed => self.malformed += 1,
        }
    }

    /// When the next line is due. `None` if there is nothing to report.
    pub(super) fn due(&self) -> Option<Instant> {
        let unreported = self.over_limit + self.silent + self.malformed;
        if unreported > 0 { Some(self.next) } else { None }
    }

    /// Returns the line with all counts, and resets them to zero.
    pub(super) fn take_line(&mut self, now: Instant) -> String {
        self.next = now + MIN_INTERVAL;
        let mut parts = Vec::new();
        if self.over_limit > 0 {
            parts.push(format!("{} over the limit of {}", self.over_limit, self.max_connections));
        }
        if self.silent > 0 {
            parts.push(format!("{} without a complete request in time", self.silent));
        }
        if self.malformed > 0 {
            parts.push(format!("{} with invalid data", self.malformed));
        }
        self.over_limit = 0;
        self.silent = 0;
        self.malformed = 0;
        format!("closed connections at {}: {}; check which clients open them", self.address, parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_closed_connections_are_reported_in_one_line() {
        let begun = Instant::now();
        let mut report = Report::new(([127, 0, 0, 1], 7070).into(), 2, begun);
        report.ended(End::Fine);
        assert_eq!(report.due(), None);
        report.ended(End::Silent);
        assert_eq!(report.due(), Some(begun));
        let line =
            "closed connections at 127.0.0.1:7070: 1 without a complete request in time; check which clients open them";
        assert_eq!(report.take_line(begun), line);
        (0..1000).for_each(|_| report.over_limit());
        report.ended(End::Malformed);
        assert_eq!(report.due(), Some(begun + MIN_INTERVAL));
        let line = report.take_line(begun + MIN_INTERVAL);
        assert!(line.contains(": 1000 over the limit of 2, 1 with invalid data;"), "{line}");
        assert_eq!(report.due(), None);
    }
}
