//! Signals: the first asks the job to stop and clean up, the second ends the process at once. The engine checks `STOP`
//! while it works.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::flag;

/// Set to ask the job to stop.
pub(crate) static STOP: AtomicBool = AtomicBool::new(false);
/// Set by the first signal. `STOP` cannot be used for this, because other events set it too, and the first signal after
/// such an event would then be mistaken for the second.
static SIGNALLED: AtomicBool = AtomicBool::new(false);
/// The signal that set `STOP`.
static SIGNAL: AtomicUsize = AtomicUsize::new(0);
/// Set by SIGXFSZ. The handler exists so that exceeding the file size limit causes a write error instead of killing the
/// process.
static FILE_LIMIT: AtomicBool = AtomicBool::new(false);

/// Starts to record signals. Later calls have no effect.
pub(crate) fn listen() -> io::Result<()> {
    static LISTENS: AtomicBool = AtomicBool::new(false);
    let was_listening = LISTENS.swap(true, Ordering::SeqCst);
    if was_listening {
        return Ok(());
    }

    for signal in [SIGINT, SIGTERM, SIGHUP] {
        // Under nohup, SIGHUP is ignored, and must stay ignored.
        if signal == SIGHUP && is_ignored(signal) {
            continue;
        }
        flag::register_conditional_shutdown(signal, 128 + signal, &SIGNALLED)?;
        flag::register(signal, &SIGNALLED)?;
        flag::register_usize(signal, &SIGNAL, signal as usize)?;
        flag::register(signal, &STOP)?;
    }

    flag::register(SIGXFSZ, &FILE_LIMIT)?;
    Ok(())
}

/// The signal that asked the job to stop, if one did.
pub(crate) fn received() -> Option<u8> {
    u8::try_from(SIGNAL.load(Ordering::SeqCst)).ok().filter(|signal| *signal > 0)
}

fn is_ignored(signal: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    let signal_bit = 1 << (signal - 1);
    mask.is_some_and(|mask| mask & signal_bit != 0)
}
