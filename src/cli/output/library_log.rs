//! Prints the `tracing` events of libraries, filtered by `RUST_LOG`. Nothing is printed if the variable is not set.
//!
//! Only libraries whose events were audited not to contain secrets can be selected: see [`allowed`].

use std::io;

use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::{self, MakeWriter};
use tracing_subscriber::prelude::*;

/// Passes each event that `RUST_LOG` selects to `print`, as a line that begins with the event's spans and module. Does
/// not replace a subscriber that is already installed.
pub(crate) fn install(print: impl Fn(Level, &str) + Send + Sync + 'static) {
    let text = std::env::var("RUST_LOG").unwrap_or_default();
    if text.is_empty() {
        return;
    }

    match text.parse() {
        Ok(selected) => drop(subscriber(selected, print).try_init()),
        Err(e) => print(Level::WARN, &format!("RUST_LOG is ignored: {e}; write it like warn,openraft=info")),
    }
}

fn subscriber(selected: Targets, print: impl Fn(Level, &str) + Send + Sync + 'static) -> impl Subscriber + Send + Sync {
    let lines = fmt::layer().without_time().with_level(false).with_writer(Printer(print));
    tracing_subscriber::registry().with(lines).with(allowed()).with(selected)
}

/// The module prefixes of the libraries that may log, each with its most verbose allowed level.
fn allowed() -> Targets {
    Targets::new()
        // Safe at every level: openraft logs only the length of a command, and object_store removes URLs from the
        // errors that it logs.
        .with_targets(["openraft", "kube", "object_store"].map(|library| (library, LevelFilter::TRACE)))
        // Limited to `debug`, because at `trace` these libraries log headers and buffers.
        .with_targets(["h2", "hyper", "tonic", "tower"].map(|library| (library, LevelFilter::DEBUG)))
        // kube 5.0 logs a whole response that it cannot parse (`client/mod.rs`), which may be a Secret or hold a token.
        .with_target("kube_client::client", LevelFilter::OFF)
        .with_targets(
            ["kube_client::client::builder", "kube_client::client::tls"].map(|part| (part, LevelFilter::TRACE)),
        )
}

struct Printer<P>(P);

/// Receives one formatted event, which `fmt` writes in a single call.
struct Line<'p, P> {
    print: &'p P,
    level: Level,
}

impl<'p, P: Fn(Level, &str) + 'p> MakeWriter<'p> for Printer<P> {
    type Writer = Line<'p, P>;

    fn make_writer(&'p self) -> Line<'p, P> {
        Line { print: &self.0, level: Level::INFO }
    }

    fn make_writer_for(&'p self, event: &Metadata<'_>) -> Line<'p, P> {
        Line { print: &self.0, level: *event.level() }
    }
}

impl<P: Fn(Level, &str)> io::Write for Line<'_, P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (self.print)(self.level, String::from_utf8_lossy(bytes).trim());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn printed(selected: &str) -> Vec<String> {
        let (sender, lines) = mpsc::channel();
        let print = move |level, line: &str| sender.send(format!("{level} {line}")).unwrap();
        tracing::subscriber::with_default(subscriber(selected.parse().unwrap(), print), || {
            tracing::info!(target: "openraft::core", term = 2, "elected");
            tracing::debug!(target: "kube_client::client::builder", "requesting");
            tracing::warn!(target: "kube_client::client", "a response with a token");
            tracing::trace!(target: "h2::hpack", "a header with a token");
            tracing::error!(target: "unchecked", "a password");
        });
        lines.try_iter().collect()
    }

    #[test]
    fn only_selected_events_without_secrets_are_printed() {
        let (raft, kube) = ("INFO openraft::core: elected term=2", "DEBUG kube_client::client::builder: requesting");
        assert_eq!(printed("trace"), [raft, kube]);
        assert_eq!(printed("info"), [raft]);
        assert_eq!(printed("warn,kube=debug"), [kube]);
        assert_eq!(printed("kube_client::client=warn,h2=trace,unchecked"), [""; 0]);
    }
}
