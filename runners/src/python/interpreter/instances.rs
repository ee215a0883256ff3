//! Frees the instances of classes that the tasks of a pass have built in their interpreters.
//!
//! Only the end of a process is sure to free a model on a GPU, which the next step or the user's program may need.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::file::Interpreters;

/// Dropping it frees the instances too, because a failed pass is not ended.
pub(crate) struct Instances {
    interpreters: Arc<Interpreters>,
    may_exist: AtomicBool,
}

impl Instances {
    pub(crate) fn new(interpreters: Arc<Interpreters>) -> Self {
        Self { interpreters, may_exist: false.into() }
    }

    /// Notes that a task or one of its helpers may build an instance.
    pub(crate) fn expect(&self) {
        self.may_exist.store(true, Ordering::Relaxed);
    }

    pub(crate) fn free(&self) {
        if self.may_exist.swap(false, Ordering::Relaxed) {
            self.interpreters.pool.clear();
        }
    }
}

impl Drop for Instances {
    fn drop(&mut self) {
        self.free();
    }
}
