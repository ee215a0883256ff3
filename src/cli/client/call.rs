//! Makes calls to a cluster: sets their deadlines, waits for a cluster that is starting, and provides a shared runtime.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tonic::{Response, Status};

use crate::cli::output::{Failure, stdout};
use crate::client::options::WAIT_SECONDS;
use crate::client::{self, WITHIN};

/// Environment variable with the seconds to wait for a cluster that is starting.
const WAIT: &str = "GRISTMILL_WAIT";

/// How long to wait for a cluster that is starting, or electing a leader.
pub(crate) fn max_wait() -> Result<Duration, Failure> {
    let (default, max) = WAIT_SECONDS;
    let text = std::env::var(WAIT).unwrap_or_default();
    if text.is_empty() {
        return Ok(Duration::from_secs(default));
    }

    match text.parse() {
        Ok(seconds) if seconds <= max => Ok(Duration::from_secs(seconds)),
        _ => Err(Failure::Usage(format!("{WAIT} is invalid; set it to a number of seconds from 0 to {max}"))),
    }
}

/// The total time limit of a call: `within`, plus the wait for a cluster that is starting.
pub(crate) fn deadline(within: Duration) -> Result<Duration, Failure> {
    Ok(within + max_wait()?)
}

/// The runtime that all connections of this process share. A connection works only in the runtime that opened it.
pub(crate) fn runtime() -> Result<&'static Runtime, Failure> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::System("start network threads", e))?;
    Ok(RUNTIME.get_or_init(|| runtime))
}

/// Whether Ctrl-C aborts the current request instead of ending the program.
static SURVIVES_INTERRUPTS: AtomicBool = AtomicBool::new(false);

/// Makes Ctrl-C abort the current request instead of ending the program.
pub(crate) fn survive_interrupts() {
    SURVIVES_INTERRUPTS.store(true, Ordering::Relaxed);
}

/// Starts listening for Ctrl-C, for a command that reports the interruption itself.
pub(crate) fn interrupts() -> Result<Signal, Failure> {
    // A signal handler cannot be uninstalled, so Ctrl-C will never end the process again. Later commands in the same
    // shell must therefore watch for the signal too.
    survive_interrupts();
    let _entered = runtime()?.enter();
    signal(SignalKind::interrupt()).map_err(|e| Failure::System("install signal handlers", e))
}

/// Runs a request on the program's runtime.
pub(crate) fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut result = None;
    wait(pin!(async { result = Some(future.await) }))?;
    result.unwrap_or_else(|| Err(Failure::Interrupted { begun: stdout::has_begun() }))
}

/// Runs a future to completion. After `survive_interrupts` has been called, Ctrl-C aborts it. Takes a `dyn Future`, so
/// that the runtime's code is not monomorphised for each command.
fn wait(future: Pin<&mut dyn Future<Output = ()>>) -> Result<(), Failure> {
    let runtime = runtime()?;
    if !SURVIVES_INTERRUPTS.load(Ordering::Relaxed) {
        runtime.block_on(future);
        return Ok(());
    }

    runtime.block_on(async {
        tokio::select! {
            biased;
            () = future => {}
            Ok(()) = tokio::signal::ctrl_c() => {}
        }
    });
    Ok(())
}

/// Runs a method of the client on the program's runtime.
pub(crate) fn finish<T>(method: impl Future<Output = Result<T, client::Error>>) -> Result<T, Failure> {
    block_on(async { Ok(method.await?) })
}

/// Runs one call of a generated client on the program's runtime.
pub(crate) fn done<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Failure> {
    block_on(answered(call))
}

/// Waits for the answer to one call, for at most [`WITHIN`] plus the wait for the cluster.
pub(crate) async fn answered<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Failure> {
    answered_within(WITHIN, call).await
}

/// Waits for the answer to one call, for at most `within` plus the wait for the cluster.
pub(crate) async fn answered_within<T>(
    within: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Failure> {
    Ok(client::answered_within(deadline(within)?, call).await?)
}
