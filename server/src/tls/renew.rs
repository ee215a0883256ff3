//! Reloads certificates that are replaced while a node runs.
//!
//! The files are checked every few seconds, and at once on SIGHUP.

use std::io;
use std::time::Duration;

use gristmill_cluster::node::env::Note;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{MissedTickBehavior, interval};

use super::Tls;
use crate::net::wire::Wire;

/// Interval between checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Checks the files until the returned set is dropped. Without TLS, SIGHUP keeps its default effect.
///
/// # Errors
///
/// The signal handler cannot be installed.
pub(crate) fn begin(wire: &Wire, note: impl Fn(Note) + Send + 'static) -> io::Result<JoinSet<()>> {
    let mut tasks = JoinSet::new();
    if let Wire::Tls(tls) = wire {
        // Install the handler now, not when the task first runs: until it is installed, SIGHUP ends the process.
        let hangup = signal(SignalKind::hangup())?;
        tasks.spawn(renew_for_ever(tls.clone(), hangup, CHECK_INTERVAL, note));
    }
    Ok(tasks)
}

async fn renew_for_ever(tls: Tls, mut hangup: Signal, every: Duration, note: impl Fn(Note)) {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            Some(()) = hangup.recv() => {}
        }

        let handle = tls.clone();
        let what = match spawn_blocking(move || handle.renew()).await {
            Ok(Some(Ok(()))) => loaded(&tls),
            Ok(Some(Err(e))) => format!("cannot load new certificates; keeping the old ones: {e}"),
            // Nothing has changed, or the runtime is shutting down.
            Ok(None) | Err(_) => continue,
        };
        note(Note::Trouble { what });
    }
}

fn loaded(tls: &Tls) -> String {
    let files = tls.files();
    let path = match &files.own {
        Some((cert, _)) => cert,
        None => &files.authority,
    };
    format!("loaded new certificates from {} for new connections", path.display())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::super::roles::Roles;
    use super::*;
    use crate::tls::tests::{Folder, authority};

    const BRIEF: Duration = Duration::from_millis(20);
    const SOON: Duration = Duration::from_secs(100);

    /// Checks the files every [`BRIEF`] while `during` runs, and passes the node's messages to `during`.
    fn while_renewing(folder: &Folder, during: impl FnOnce(&mpsc::Receiver<String>)) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (sender, notes) = mpsc::channel();
        let note = move |note: Note| match note {
            Note::Trouble { what } => sender.send(what).unwrap(),
            other => panic!("{other:?}"),
        };
        let tls = Tls::load(&folder.files(Roles::MASTER)).unwrap();
        runtime.spawn(async move {
            let never = signal(SignalKind::user_defined2()).unwrap();
            renew_for_ever(tls, never, BRIEF, note).await;
        });
        during(&notes);
        runtime.shutdown_background();
    }

    /// Waits until the new files are in use. Skips earlier messages: the three files are replaced one at a time, so a
    /// check may see an inconsistent set.
    fn wait_until_loaded(notes: &mpsc::Receiver<String>) {
        while !notes.recv_timeout(SOON).unwrap().contains("loaded new certificates") {}
    }

    #[test]
    fn each_change_of_the_files_is_reported_once() {
        let (folder, authority) = (Folder::new(), authority());
        folder.put(&authority, Roles::MASTER);
        while_renewing(&folder, |notes| {
            folder.put(&authority, Roles::MASTER);
            wait_until_loaded(notes);
            for broken in ["none", "none either"] {
                folder.write("own.pem", broken);
                let note = notes.recv_timeout(SOON).unwrap();
                assert!(note.contains("keeping the old ones: no certificate found in"), "{note}");
                assert_eq!(notes.recv_timeout(BRIEF * 10), Err(mpsc::RecvTimeoutError::Timeout));
            }
            folder.put(&authority, Roles::MASTER);
            wait_until_loaded(notes);
        });
    }
}
