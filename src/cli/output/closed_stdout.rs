//! Whether standard output was closed when the program began.
//!
//! The standard library opens /dev/null in place of closed standard streams before `main` runs, so a job's result would
//! be lost silently. The check must run earlier, so it is registered in the `.init_array` section, whose functions the
//! C library calls first.

#![cfg_attr(target_os = "linux", allow(unsafe_code))]

use std::sync::atomic::{AtomicBool, Ordering};

static CLOSED: AtomicBool = AtomicBool::new(false);

/// Whether standard output was closed when the program started.
pub(crate) fn at_start() -> bool {
    CLOSED.load(Ordering::Relaxed)
}

// SAFETY: the section `.init_array` contains pointers to functions. The C library calls them with the arguments of `main`,
// which a function may ignore. `look` makes one system call and stores a byte: it needs nothing that is set up later.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(link_section = ".init_array")]
static LOOK: extern "C" fn() = look;

#[cfg(target_os = "linux")]
extern "C" fn look() {
    let closed = rustix::io::fcntl_getfd(rustix::stdio::stdout()).is_err();
    CLOSED.store(closed, Ordering::Relaxed);
}
