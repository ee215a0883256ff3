//! Wakes tasks that wait for a change, through the runtime's watch channel. A signal carries no data: woken tasks read
//! the changed state themselves.

use std::sync::{Mutex, PoisonError};

use gristmill_raft::runtime::{AsyncRuntime, Watch, WatchReceiver as _, WatchSender as _};

type Sender<Rt> = <<Rt as AsyncRuntime>::Watch as Watch>::Sender<u64>;
type Receiver<Rt> = <<Rt as AsyncRuntime>::Watch as Watch>::Receiver<u64>;

/// Notifies listeners of a change. If it is raised twice before a listener waits again, that listener wakes only once.
pub(crate) struct Signal<Rt: AsyncRuntime> {
    /// Behind a lock because not all senders are [`Sync`].
    sender: Mutex<Sender<Rt>>,
}

/// One task's view of a [`Signal`].
pub(crate) struct Listener<Rt: AsyncRuntime>(Receiver<Rt>);

impl<Rt: AsyncRuntime> Default for Signal<Rt> {
    fn default() -> Self {
        let (sender, _) = Rt::Watch::channel(0);
        Self { sender: Mutex::new(sender) }
    }
}

impl<Rt: AsyncRuntime> Signal<Rt> {
    pub(crate) fn raise(&self) {
        let sender = self.sender.lock().unwrap_or_else(PoisonError::into_inner);
        sender.send_if_modified(|n| {
            *n = n.wrapping_add(1);
            true
        });
    }

    /// Returns a listener for signals raised from now on.
    pub(crate) fn listen(&self) -> Listener<Rt> {
        Listener(self.sender.lock().unwrap_or_else(PoisonError::into_inner).subscribe())
    }
}

impl<Rt: AsyncRuntime> Listener<Rt> {
    /// Waits until the signal has been raised since the last call. Waits forever if the signal was dropped.
    pub(crate) async fn wait(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
