//! Apps for Gristmill as WebAssembly, in Rust: a type that implements [`App`], and [`export!`].
//!
//! ```sh
//! cargo build --release --target wasm32-unknown-unknown -p gristmill-guest --example wordcount
//! gristmill run wasm target/wasm32-unknown-unknown/release/examples/wordcount.wasm books/ -o out
//! ```
//!
//! The export is a plain module whose functions follow the canonical ABI of the world `gristmill:app/app`
//! (`docs/guides/wasm.md`). Gristmill converts it to a component by itself. `abi` implements that ABI, `pairs` the format of
//! pairs, and `sums` a table for apps that count.
//! If a function returns an error, its task fails with that text. A panic fails the task without a text.

#![warn(missing_docs)]

pub mod abi;
mod pairs;
mod sums;

pub use pairs::{Pairs, Values};
pub use sums::Sums;

/// The stage that a task runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Turns records into pairs.
    Map,
    /// Turns pairs into lines.
    Reduce,
}

/// The task description passed to [`App::begin`].
#[derive(Clone, Copy, Debug)]
pub struct Task<'t> {
    /// The stage to run.
    pub stage: Stage,
    /// The name of the input that is mapped.
    pub input: &'t str,
    /// Whether batches are lines with their line ends. Otherwise they are records, each prefixed with its length (32
    /// bits, little-endian).
    pub lines: bool,
}

/// An app. Each task creates its own instance.
pub trait App: Sized {
    /// Begins a task.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    fn begin(task: Task<'_>) -> Result<Self, String>;

    /// Maps a batch of whole records, about 1 MiB of them, to pairs.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    fn map(&mut self, records: &[u8], out: &mut Pairs) -> Result<(), String>;

    /// Ends a map task. Pairs that the app still holds must be emitted here.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    fn mapped(&mut self, out: &mut Pairs) -> Result<(), String> {
        let _ = out;
        Ok(())
    }

    /// Combines values of a key before the shuffle. These may be only some of the key's values.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    fn combine(&mut self, key: &[u8], values: Values<'_>, out: &mut Pairs) -> Result<(), String> {
        for value in values {
            out.push(key, value);
        }
        Ok(())
    }

    /// Reduces all values of a key to lines of the output. Keys come in the order of their bytes.
    ///
    /// # Errors
    /// An error fails the task with the error's text.
    fn reduce(&mut self, key: &[u8], values: Values<'_>, out: &mut Vec<u8>) -> Result<(), String>;
}

/// Adds to a counter of the job. The amount is discarded unless the task succeeds.
pub fn count(group: &str, name: &str, amount: i64) {
    abi::count(group, name, amount);
}

/// Reports the progress of the task as a text.
pub fn status(text: &str) {
    abi::status(text);
}

/// Logs a line for users.
pub fn log(line: &str) {
    abi::log(line);
}

/// Exports an app, including its `combine` function if listed: `export!(WordCount)` or `export!(WordCount, combine)`.
#[macro_export]
macro_rules! export {
    ($app:ty) => {
        $crate::abi::exports!($app);
    };
    ($app:ty, combine) => {
        $crate::abi::exports!($app);
        const _: () = {
            #[unsafe(no_mangle)]
            extern "C" fn combine(pointer: *mut u8, len: usize) -> *mut $crate::abi::Area {
                // SAFETY: by the ABI, the bytes are valid and owned by the guest.
                let pairs = unsafe { $crate::abi::take_bytes(pointer, len) };
                APP.with_borrow_mut(|app| $crate::abi::combine(app, pairs))
            }
            #[unsafe(no_mangle)]
            extern "C" fn cabi_post_combine(area: *mut $crate::abi::Area) {
                // SAFETY: by the ABI, the host has read this result.
                unsafe { $crate::abi::free(area) }
            }
        };
    };
}
