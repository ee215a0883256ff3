//! A semaphore with a bounded queue. It limits how many tasks run at a time, and how many wait. Waiting tasks run in
//! FIFO order.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_channel::oneshot;

pub(crate) struct BoundedSemaphore {
    max_waiting: usize,
    slots: Mutex<Slots>,
}

struct Slots {
    free: usize,
    waiting: VecDeque<oneshot::Sender<Permit>>,
}

/// A permit to run. Dropping it passes the permit to the next waiter.
pub(crate) struct Permit(Option<Arc<BoundedSemaphore>>);

impl BoundedSemaphore {
    pub(crate) fn new(at_a_time: usize, max_waiting: usize) -> Arc<Self> {
        Arc::new(Self { max_waiting, slots: Mutex::new(Slots { free: at_a_time, waiting: VecDeque::new() }) })
    }

    fn lock(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a permit. Returns `None` at once if the queue is full.
    pub(crate) async fn take(self: &Arc<Self>) -> Option<Permit> {
        let receiver = {
            let mut slots = self.lock();
            if slots.free > 0 {
                slots.free -= 1;
                return Some(Permit(Some(self.clone())));
            }

            // Cancelled waiters must not count towards `max_waiting`.
            slots.waiting.retain(|waiting| !waiting.is_canceled());
            if slots.waiting.len() >= self.max_waiting {
                return None;
            }

            let (sender, receiver) = oneshot::channel();
            slots.waiting.push_back(sender);
            receiver
        };
        receiver.await.ok()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some(semaphore) = self.0.take() else { return };
        loop {
            // Free the permit under the same lock that finds the queue empty. Otherwise a new waiter could miss it.
            let mut slots = semaphore.lock();
            let Some(next) = slots.waiting.pop_front() else {
                slots.free += 1;
                return;
            };
            drop(slots);
            match next.send(Permit(Some(semaphore.clone()))) {
                Ok(()) => return,
                // The waiter was cancelled. Empty its permit before dropping it, or `drop` would recurse.
                Err(mut permit) => drop(permit.0.take()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<T>(future: std::pin::Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn permits_pass_in_fifo_order_and_skip_cancelled_waiters() {
        let semaphore = BoundedSemaphore::new(1, 2);
        let Poll::Ready(Some(first)) = poll(pin!(semaphore.take())) else { panic!() };
        let mut second = Box::pin(semaphore.take());
        let mut third = Box::pin(semaphore.take());
        assert!(poll(second.as_mut()).is_pending() && poll(third.as_mut()).is_pending());
        assert!(matches!(poll(pin!(semaphore.take())), Poll::Ready(None)), "the queue is full");
        drop(second);
        drop(first);
        let Poll::Ready(Some(permit)) = poll(third.as_mut()) else {
            panic!("the permit must pass to the third waiter")
        };
        drop(permit);
        assert!(matches!(poll(pin!(semaphore.take())), Poll::Ready(Some(_))), "the permit is free again");
    }
}
