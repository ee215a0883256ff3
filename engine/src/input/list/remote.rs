//! Inputs that are not files on this machine, such as objects in a bucket. The caller of a job supplies them, because
//! the engine does not use the network.

use std::io::{self, Read};
use std::sync::Arc;
use std::{fmt, ptr};

use crate::input::sample::Sequential;

/// Reads the bytes of a remote input. Calls block, and come from many threads.
pub trait ReadRemote: Send + Sync {
    /// Reads at `offset`, and returns the number of bytes read: 0 only at the end. The caller reads sequentially, so an
    /// implementation may prefetch the following bytes.
    ///
    /// # Errors
    /// Fails if the bytes cannot be read.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Like [`ReadRemote::read_at`], but for an isolated read, after which prefetching would be wasted.
    ///
    /// # Errors
    /// Fails if the bytes cannot be read.
    fn peek_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(buf, offset)
    }

    /// A version string that changes whenever the content does, such as an ETag.
    fn version(&self) -> Option<String> {
        None
    }
}

/// The bytes of a remote input. Clones share them.
#[derive(Clone)]
pub struct Remote(pub Arc<dyn ReadRemote>);

impl Remote {
    pub(super) fn reader(&self) -> Box<dyn Read + Send> {
        let bytes = self.0.clone();
        let read = move |buf: &mut [u8], offset| bytes.read_at(buf, offset);
        Box::new(Sequential::new(Box::new(read)))
    }
}

impl PartialEq for Remote {
    fn eq(&self, other: &Self) -> bool {
        ptr::addr_eq(Arc::as_ptr(&self.0), Arc::as_ptr(&other.0))
    }
}

impl Eq for Remote {}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Remote")
    }
}
