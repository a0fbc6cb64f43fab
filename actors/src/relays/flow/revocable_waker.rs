//! Polls a future with a waker that stops referring to its task once the future is dropped.
//!
//! If `received_reset` is canceled after a stream's last byte has arrived, quinn keeps its waker until the circuit
//! ends. A task's own waker would keep that task's memory allocated, which is a few kilobytes for each short flow.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, Mutex},
    task::{Context, Wake, Waker},
};

use postroad_runtime::locks::lock;

/// Forwards wakeups to a task, as long as it has one.
#[derive(Default)]
struct Forwarder(Mutex<Option<Waker>>);

impl Wake for Forwarder {
    fn wake(self: Arc<Self>) {
        let task = lock(&self.0).take();
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// Removes the task from the forwarder when it is dropped.
#[derive(Default)]
struct Registration(Arc<Forwarder>);

impl Registration {
    fn set_task(&self, task: Option<Waker>) {
        *lock(&self.0.0) = task;
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.set_task(None);
    }
}

pub(super) async fn with_revocable_waker<F: Future>(future: F) -> F::Output {
    let registration = Registration::default();
    let waker = Waker::from(Arc::clone(&registration.0));
    let mut future = pin!(future);
    poll_fn(|context| {
        registration.set_task(Some(context.waker().clone()));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicUsize, Ordering},
        task::Poll,
    };

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn stored_waker_wakes_the_task_but_does_not_outlive_the_wait() {
        let task = Arc::new(Task::default());
        let stored = Mutex::new(None);
        let mut waiting = Box::pin(with_revocable_waker(poll_fn(|context| {
            *lock(&stored) = Some(context.waker().clone());
            Poll::<()>::Pending
        })));
        let mut poll = || waiting.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(&task))));
        assert!(poll().is_pending());
        lock(&stored).take().unwrap().wake();
        assert_eq!(task.0.load(Ordering::Relaxed), 1);

        assert!(poll().is_pending());
        drop(waiting);
        assert!(lock(&stored).is_some());
        assert_eq!(Arc::strong_count(&task), 1);
    }
}
