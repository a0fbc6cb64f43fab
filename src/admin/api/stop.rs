//! The signal that the API uses to stop a node that has left its cluster.

use std::sync::Mutex;

use postroad_runtime::locks::lock;
use tokio::sync::{oneshot, watch};

/// Lets the API stop the node, once it has left its cluster.
#[derive(Debug)]
pub struct StopSignal {
    left: Mutex<Option<oneshot::Sender<()>>>,
    /// The number of leave requests in progress.
    requests: watch::Sender<usize>,
}

/// Why a node is no longer a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    Left,
    Removed,
}

/// A guard that marks a leave request as in progress until it is dropped.
pub(super) struct LeaveRequest<'a>(&'a StopSignal);

impl StopSignal {
    /// Creates the signal and the receiver that the node waits on.
    pub fn new() -> (Self, oneshot::Receiver<()>) {
        let (sender, receiver) = oneshot::channel();
        (Self { left: Mutex::new(Some(sender)), requests: watch::Sender::new(0) }, receiver)
    }

    /// Completes when the node has left, or when `removed` completes. The node may learn of its removal before it gets
    /// the response to its own leave request, so this waits for any request in progress to decide. The API's timeout
    /// bounds that wait.
    pub fn departure<F: Future<Output = ()>>(
        &self,
        mut left: oneshot::Receiver<()>,
        removed: F,
    ) -> impl Future<Output = Departure> + use<F> {
        let mut requests = self.requests.subscribe();
        async move {
            tokio::select! {
                biased;
                Ok(()) = &mut left => return Departure::Left,
                () = removed => {}
            }
            // If the API has stopped, no request is in progress either.
            let _ = requests.wait_for(|requests| *requests == 0).await;
            if left.try_recv().is_ok() { Departure::Left } else { Departure::Removed }
        }
    }

    pub(super) fn request(&self) -> LeaveRequest<'_> {
        self.requests.send_modify(|requests| *requests += 1);
        LeaveRequest(self)
    }
}

impl LeaveRequest<'_> {
    pub(super) fn succeed(self) {
        if let Some(sender) = lock(&self.0.left).take() {
            // A node that is already stopping does not need to be notified.
            let _ = sender.send(());
        }
    }
}

impl Drop for LeaveRequest<'_> {
    fn drop(&mut self) {
        self.0.requests.send_modify(|requests| *requests -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn removal_seen_before_leave_response_counts_as_leaving() {
        for (succeeds, expected) in [(true, Departure::Left), (false, Departure::Removed)] {
            let (stop, left) = StopSignal::new();
            let request = stop.request();
            let respond = async move {
                tokio::task::yield_now().await;
                if succeeds {
                    request.succeed();
                }
            };
            assert_eq!(tokio::join!(stop.departure(left, ready(())), respond).0, expected);
        }
    }

    #[tokio::test]
    async fn leave_or_removal_alone_stops_node() {
        let (stop, left) = StopSignal::new();
        stop.request().succeed();
        assert_eq!(stop.departure(left, pending()).await, Departure::Left);
        let (stop, left) = StopSignal::new();
        assert_eq!(stop.departure(left, ready(())).await, Departure::Removed);
    }
}
