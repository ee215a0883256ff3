//! A watch channel that wakes its receivers in the order in which they began to wait.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Poll, Waker};

use gristmill_engine::sync::lock;
use openraft_rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};

pub(crate) struct SimWatch;

struct Channel<T> {
    value: RwLock<T>,
    status: Mutex<Status>,
}

#[derive(Default)]
struct Status {
    /// Number of changes.
    version: u64,
    senders: usize,
    receivers: usize,
    waiting: Vec<Waker>,
}

pub(crate) struct Sender<T>(Arc<Channel<T>>);

pub(crate) struct Receiver<T> {
    channel: Arc<Channel<T>>,
    seen: u64,
}

impl<T> Channel<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn sender(self: &Arc<Self>) -> Sender<T> {
        lock(&self.status).senders += 1;
        Sender(self.clone())
    }

    fn receiver(self: &Arc<Self>, seen: u64) -> Receiver<T> {
        lock(&self.status).receivers += 1;
        Receiver { channel: self.clone(), seen }
    }

    fn version(&self) -> u64 {
        lock(&self.status).version
    }

    fn wake(&self) {
        let waiting = std::mem::take(&mut lock(&self.status).waiting);
        for waker in waiting {
            waker.wake();
        }
    }
}

impl Watch for SimWatch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let channel = Arc::new(Channel { value: RwLock::new(value), status: Mutex::default() });
        (channel.sender(), channel.receiver(0))
    }
}

impl<T: Send + Sync> WatchSender<SimWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if lock(&self.0.status).receivers == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|old| {
            *old = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = modify(&mut self.0.value.write().unwrap_or_else(PoisonError::into_inner));
        if is_modified {
            lock(&self.0.status).version += 1;
            self.0.wake();
        }
        is_modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.receiver(self.0.version())
    }
}

impl<T: Send + Sync> WatchReceiver<SimWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let changed = poll_fn(|context| {
            let mut status = lock(&self.channel.status);
            if self.seen != status.version {
                self.seen = status.version;
                return Poll::Ready(Ok(()));
            }
            if status.senders == 0 {
                return Poll::Ready(Err(RecvError(())));
            }
            if !status.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                status.waiting.push(context.waker().clone());
            }
            Poll::Pending
        });
        changed.await
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.channel.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        self.seen = self.channel.version();
        self.channel.read()
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.sender()
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.channel.receiver(self.seen)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        lock(&self.0.status).senders -= 1;
        if lock(&self.0.status).senders == 0 {
            self.0.wake();
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        lock(&self.channel.status).receivers -= 1;
    }
}
