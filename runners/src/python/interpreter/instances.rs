//! Frees the instances of classes that the tasks of a pass have built in their interpreters.
//!
//! Only the end of a process is sure to free a model on a GPU, which the next step or the user's program may need.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use gristmill_engine::error::{CodeFailed, Error, Message};
use gristmill_engine::job::Context;

use super::file::Interpreters;
use super::pool::{ABORT_TIMEOUT, CLOSE_TIMEOUT, ask_to_exit};

/// The task name that messages show.
const NAME: &str = "an instance";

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

    /// Ends the idle interpreters, if they may have instances. Fails if one does not exit in time.
    pub(crate) fn free(&self, context: &Context<'_>) -> Result<(), Error> {
        if !self.may_exist.swap(false, Ordering::Relaxed) {
            return Ok(());
        }

        let is_stopped = || context.stop.load(Ordering::Relaxed);
        let timeout = || if is_stopped() { ABORT_TIMEOUT } else { CLOSE_TIMEOUT };
        let mut idle = self.interpreters.pool.take_all();
        let have_exited = ask_to_exit(&mut idle, timeout);
        for interpreter in &mut idle {
            interpreter.log(context.observer, NAME);
        }
        if have_exited || is_stopped() {
            return Ok(());
        }

        let what = format!("it was not freed within {} s", CLOSE_TIMEOUT.as_secs()).into();
        let place = Message::default();
        let failed = CodeFailed { task: NAME.into(), attempts: 1, place, what, words: Vec::new(), again: None };
        Err(Error::Code(Box::new(failed)))
    }
}

impl Drop for Instances {
    fn drop(&mut self) {
        if *self.may_exist.get_mut() {
            self.interpreters.pool.clear();
        }
    }
}
