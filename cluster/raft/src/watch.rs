//! A deterministic watch channel that wakes tasks in the order in which they started waiting. tokio's watch channel
//! wakes them in a random order, which a random seed cannot reproduce.

use std::{
    fmt,
    future::poll_fn,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard},
    task::{Poll, Waker},
};

use openraft_rt::{
    OptionalSend, OptionalSync,
    watch::{self, RecvError, SendError},
};

/// Implements openraft's watch channel trait.
pub(crate) struct Watch;

/// The sending half of the channel.
pub(crate) struct Sender<T>(Arc<Channel<T>>);

/// The receiving half of the channel. It may miss intermediate values, but never the latest one.
pub struct Subscription<T> {
    channel: Arc<Channel<T>>,
    number: u64,
    seen_version: u64,
}

struct Channel<T> {
    value: RwLock<T>,
    ends: Mutex<ChannelState>,
}

#[derive(Default)]
struct ChannelState {
    version: u64,
    senders: usize,
    subscriptions: usize,
    last_number: u64,
    /// At most one waker per subscription.
    waiting: Vec<(u64, Waker)>,
}

impl<T> Channel<T> {
    fn ends(&self) -> MutexGuard<'_, ChannelState> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn subscribe(channel: &Arc<Self>, seen_version: Option<u64>) -> Subscription<T> {
        let mut ends = channel.ends();
        ends.subscriptions += 1;
        ends.last_number += 1;
        let number = ends.last_number;
        let seen_version = seen_version.unwrap_or(ends.version);
        drop(ends);
        Subscription { channel: Arc::clone(channel), number, seen_version }
    }

    /// Runs `change` and wakes all waiters if it returns true. Waking can run arbitrary code, so it happens outside the
    /// lock.
    fn wake(&self, change: impl FnOnce(&mut ChannelState) -> bool) {
        let mut ends = self.ends();
        let waiting = if change(&mut ends) { mem::take(&mut ends.waiting) } else { Vec::new() };
        drop(ends);
        for (_, waker) in waiting {
            waker.wake();
        }
    }
}

/// Creates a channel with an initial value, which is marked as seen.
pub(crate) fn channel<T>(value: T) -> (Sender<T>, Subscription<T>) {
    let ends = ChannelState { senders: 1, ..ChannelState::default() };
    let channel = Arc::new(Channel { value: RwLock::new(value), ends: Mutex::new(ends) });
    let subscription = Channel::subscribe(&channel, None);
    (Sender(channel), subscription)
}

impl<T> Sender<T> {
    /// Changes the value, and wakes the waiters if `change` reports a change.
    pub(crate) fn modify(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let changed = change(&mut self.0.value.write().unwrap_or_else(PoisonError::into_inner));
        if changed {
            self.0.wake(|ends| {
                ends.version += 1;
                true
            });
        }
        changed
    }

    /// Creates another receiver. The current value is marked as seen.
    pub(crate) fn subscription(&self) -> Subscription<T> {
        Channel::subscribe(&self.0, None)
    }
}

impl<T> Subscription<T> {
    /// Returns the current value and marks it as seen.
    pub fn get(&mut self) -> T
    where
        T: Clone,
    {
        self.seen_version = self.channel.ends().version;
        self.channel.read().clone()
    }

    /// Waits for a value that has not been seen yet. Returns `false` if all senders have been dropped.
    pub async fn changed(&mut self) -> bool {
        let Self { channel, number, seen_version } = self;
        poll_fn(|context| {
            let mut ends = channel.ends();
            if ends.version != *seen_version {
                *seen_version = ends.version;
                return Poll::Ready(true);
            }
            if ends.senders == 0 {
                return Poll::Ready(false);
            }
            match ends.waiting.iter_mut().find(|(waiting, _)| waiting == number) {
                Some((_, waker)) => waker.clone_from(context.waker()),
                None => ends.waiting.push((*number, context.waker().clone())),
            }
            Poll::Pending
        })
        .await
    }

    /// Waits for a value that meets `condition` and returns it. Returns `None` if all senders are dropped first.
    pub async fn until(&mut self, mut condition: impl FnMut(&T) -> bool) -> Option<T>
    where
        T: Clone,
    {
        loop {
            let value = self.get();
            if condition(&value) {
                return Some(value);
            }
            if !self.changed().await {
                return None;
            }
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.ends().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.wake(|ends| {
            ends.senders -= 1;
            ends.senders == 0
        });
    }
}

impl<T> Clone for Subscription<T> {
    fn clone(&self) -> Self {
        Channel::subscribe(&self.channel, Some(self.seen_version))
    }
}

impl<T> Drop for Subscription<T> {
    fn drop(&mut self) {
        let mut ends = self.channel.ends();
        ends.subscriptions -= 1;
        ends.waiting.retain(|(number, _)| *number != self.number);
    }
}

impl<T: fmt::Debug> fmt::Debug for Subscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Subscription").field(&*self.channel.read()).finish()
    }
}

impl watch::Watch for Watch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Subscription<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Subscription<T>) {
        channel(value)
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchSender<Watch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.ends().subscriptions == 0 {
            return Err(SendError(value));
        }
        self.modify(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        self.modify(modify)
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Subscription<T> {
        self.subscription()
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchReceiver<Watch, T> for Subscription<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        if Self::changed(self).await { Ok(()) } else { Err(RecvError(())) }
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.channel.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        self.seen_version = self.channel.ends().version;
        self.channel.read()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
    }

    #[test]
    fn waiters_wake_in_fifo_order() {
        block_on(async {
            let (sender, _first) = channel(0);
            let (woken, order) = mpsc::channel();
            let tasks: Vec<_> = (0..20)
                .map(|number| {
                    let mut subscription = sender.subscription();
                    let woken = woken.clone();
                    tokio::spawn(async move {
                        assert!(subscription.changed().await);
                        woken.send(number).unwrap();
                    })
                })
                .collect();
            tokio::task::yield_now().await;
            assert!(sender.modify(|value| {
                *value = 1;
                true
            }));
            for task in tasks {
                task.await.unwrap();
            }
            assert_eq!(order.try_iter().collect::<Vec<_>>(), (0..20).collect::<Vec<_>>());
        });
    }

    #[test]
    fn subscriber_sees_the_last_value_and_channel_close() {
        block_on(async {
            let (sender, mut subscription) = channel(0);
            for value in 1..=3 {
                sender.modify(|current| {
                    *current = value;
                    true
                });
            }
            assert!(!sender.modify(|_| false));
            assert!(subscription.changed().await);
            assert_eq!(subscription.get(), 3);
            let other = sender.clone();
            drop(sender);
            let waits = tokio::spawn(async move { subscription.until(|value| *value == 9).await });
            tokio::task::yield_now().await;
            drop(other);
            assert_eq!(waits.await.unwrap(), None);
        });
    }

    #[test]
    fn cancelled_wait_leaks_no_waiter() {
        let (sender, mut subscription) = channel(());
        block_on(async {
            for _ in 0..10 {
                tokio::select! {
                    biased;
                    _ = subscription.changed() => unreachable!(),
                    () = tokio::task::yield_now() => {}
                }
            }
        });
        assert_eq!(sender.0.ends().waiting.len(), 1);
        drop(subscription);
        assert!(sender.0.ends().waiting.is_empty());
    }
}
