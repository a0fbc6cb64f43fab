//! How the API stops a node that has left its cluster.

use tokio::sync::watch;

#[derive(Clone, Copy, Debug, Default)]
struct Leaving {
    /// Requests to leave that are under way.
    requests: usize,
    has_left: bool,
}

/// Lets the API stop the node, once it has left its cluster.
#[derive(Debug)]
pub struct StopSignal(watch::Sender<Leaving>);

/// The end of a [`StopSignal`] on which the node waits.
#[derive(Debug)]
pub struct Stopping(watch::Receiver<Leaving>);

/// Why a node is no longer a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    Left,
    Removed,
}

/// A request to leave, until it is dropped.
pub(super) struct LeaveRequest<'a>(&'a StopSignal);

impl StopSignal {
    pub fn new() -> (Self, Stopping) {
        let (sender, receiver) = watch::channel(Leaving::default());
        (Self(sender), Stopping(receiver))
    }

    pub(super) fn request(&self) -> LeaveRequest<'_> {
        self.0.send_modify(|leaving| leaving.requests += 1);
        LeaveRequest(self)
    }
}

impl LeaveRequest<'_> {
    pub(super) fn succeed(self) {
        self.0.0.send_modify(|leaving| leaving.has_left = true);
    }
}

impl Drop for LeaveRequest<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|leaving| leaving.requests -= 1);
    }
}

impl Stopping {
    /// Completes when the node has left, or when `removed` has completed. The news of a node's removal may overtake the
    /// answer to its own request, so a request that is under way decides. The API's timeout bounds that wait.
    pub async fn departure(mut self, removed: impl Future<Output = ()>) -> Departure {
        let left = async { self.0.wait_for(|leaving| leaving.has_left).await.is_ok() };
        tokio::select! {
            biased;
            true = left => return Departure::Left,
            () = removed => {}
        }
        match self.0.wait_for(|leaving| leaving.has_left || leaving.requests == 0).await {
            Ok(leaving) if leaving.has_left => Departure::Left,
            _ => Departure::Removed,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn a_node_that_hears_of_its_removal_before_the_answer_to_its_request_has_left() {
        for (succeeds, expected) in [(true, Departure::Left), (false, Departure::Removed)] {
            let (stop, stopping) = StopSignal::new();
            let request = stop.request();
            let answered = async move {
                tokio::task::yield_now().await;
                if succeeds {
                    request.succeed();
                }
            };
            assert_eq!(tokio::join!(stopping.departure(ready(())), answered).0, expected);
        }
    }

    #[tokio::test]
    async fn either_event_alone_stops_the_node() {
        let (stop, stopping) = StopSignal::new();
        stop.request().succeed();
        assert_eq!(stopping.departure(pending()).await, Departure::Left);
        let (_stop, stopping) = StopSignal::new();
        assert_eq!(stopping.departure(ready(())).await, Departure::Removed);
    }
}
