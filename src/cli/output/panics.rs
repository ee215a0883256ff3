//! Reports a panic once, in the error message of the command, and not also from the thread that panicked.
//!
//! The engine turns a panic of an app into an error. The hook installed here therefore prints nothing, and remembers
//! the last panic in case nothing catches it. With `RUST_BACKTRACE` set, the standard library's report is printed too.

use std::panic;
use std::sync::{Mutex, PoisonError};

static LAST: Mutex<String> = Mutex::new(String::new());

/// Installs the hook.
pub(crate) fn install_hook() {
    let wants_backtrace = std::env::var_os("RUST_BACKTRACE").is_some_and(|value| value != "0");
    let standard = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or("no message");
        let place = panic.location().map(|location| format!(" at {location}")).unwrap_or_default();
        *LAST.lock().unwrap_or_else(PoisonError::into_inner) = format!("{message}{place}");
        if wants_backtrace {
            standard(panic);
        }
    }));
}

/// Message and place of the last panic.
pub(crate) fn last() -> String {
    LAST.lock().unwrap_or_else(PoisonError::into_inner).clone()
}
