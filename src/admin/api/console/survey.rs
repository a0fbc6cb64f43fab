//! Polls nodes for their reports while someone is viewing a page that needs them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::id::NodeId;
use postroad_runtime::locks::lock;
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, timeout},
};

use crate::{api::compat, model::answers::Answer};

/// How often other nodes are polled while someone is viewing a page.
pub(super) const FLEET_AGE: Duration = Duration::from_secs(2);

/// How many nodes are queried concurrently.
pub(super) const POLLED_NODES_MAX: usize = 8;

/// How many unresponsive nodes are retried concurrently. They have their own limit, so they cannot delay the others.
const RETRIED_NODES_MAX: usize = 2;

/// How long a page waits for responses. A node that forwards the request waits one second for the entire page.
const WAIT: Duration = Duration::from_millis(400);

/// Older responses are not shown. Polling 500 nodes that are 100 ms away takes less than half of this.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(15);

/// The latest response from each node to one kind of request. Nodes are polled independently of each other.
#[derive(Debug)]
pub(super) struct Survey<T>(Arc<Shared<T>>);

#[derive(Debug)]
struct Shared<T> {
    nodes: Mutex<BTreeMap<NodeId, PolledNode<T>>>,
    /// When requests were last started.
    polled_at: Mutex<Option<Instant>>,
    responded: Notify,
    permits: Semaphore,
    retry_permits: Semaphore,
}

#[derive(Debug)]
struct PolledNode<T> {
    /// Whether a request is in progress. A node never has more than one.
    is_pending: bool,
    response: Option<(Instant, Answer<T>)>,
}

impl<T> PolledNode<T> {
    fn recent_response(&self) -> Option<&Answer<T>> {
        self.response.as_ref().filter(|(at, _)| at.elapsed() < RESPONSE_AGE_MAX).map(|(_, response)| response)
    }

    const fn has_failed(&self) -> bool {
        matches!(self.response, Some((_, Answer::Silent(_))))
    }
}

impl<T> Default for Survey<T> {
    fn default() -> Self {
        Self(Arc::new(Shared {
            nodes: Mutex::default(),
            polled_at: Mutex::default(),
            responded: Notify::new(),
            permits: Semaphore::new(POLLED_NODES_MAX),
            retry_permits: Semaphore::new(RETRIED_NODES_MAX),
        }))
    }
}

impl<T: Send + Sync + 'static> Survey<T> {
    /// Returns recent responses to `request` from `nodes`, except for `me`. Late responses appear on the next refresh.
    pub(super) async fn poll_nodes<F: Future<Output = Answer<T>> + Send + 'static>(
        &self,
        me: NodeId,
        mut nodes: BTreeSet<NodeId>,
        request: impl Fn(NodeId) -> F,
    ) -> BTreeMap<NodeId, Answer<T>> {
        nodes.remove(&me);
        let has_started = self.start_requests(&nodes, request);
        let is_awaited = |(node, polled): (&NodeId, &PolledNode<T>)| {
            let is_wanted = match polled.recent_response() {
                None => true,
                Some(Answer::Silent(_)) => false,
                Some(_) => has_started,
            };
            polled.is_pending && is_wanted && nodes.contains(node)
        };
        let responses = async {
            loop {
                // Subscribe before checking, so that no response is missed between the two.
                let responded = self.0.responded.notified();
                if !lock(&self.0.nodes).iter().any(&is_awaited) {
                    return;
                }
                responded.await;
            }
        };
        let _ = timeout(WAIT, responses).await;
        let known = lock(&self.0.nodes);
        nodes.iter().filter_map(|node| Some((*node, known.get(node)?.recent_response()?.clone()))).collect()
    }

    /// Whether requests are in progress, not counting retries of unresponsive nodes.
    pub(super) fn is_busy(&self) -> bool {
        lock(&self.0.nodes).values().any(|polled| polled.is_pending && !polled.has_failed())
    }

    /// Sends a request to each node that has none in progress, unless that was done recently. Returns whether it did.
    fn start_requests<F: Future<Output = Answer<T>> + Send + 'static>(
        &self,
        nodes: &BTreeSet<NodeId>,
        request: impl Fn(NodeId) -> F,
    ) -> bool {
        let mut polled_at = lock(&self.0.polled_at);
        if polled_at.is_some_and(|at| at.elapsed() < FLEET_AGE) {
            return false;
        }
        *polled_at = Some(Instant::now());
        let mut known = lock(&self.0.nodes);
        known.retain(|node, polled| polled.is_pending || nodes.contains(node));
        for &node in nodes {
            let polled = known.entry(node).or_insert(PolledNode { is_pending: false, response: None });
            if polled.is_pending {
                continue;
            }
            polled.is_pending = true;
            let is_retry = polled.has_failed();
            let request = request(node);
            let shared = Arc::clone(&self.0);
            tokio::spawn(async move {
                let permits = if is_retry { &shared.retry_permits } else { &shared.permits };
                let _permit = permits.acquire().await;
                let result = request.await;
                let response = Some((Instant::now(), result));
                lock(&shared.nodes).insert(node, PolledNode { is_pending: false, response });
                shared.responded.notify_waiters();
            });
        }
        true
    }
}

/// Classifies an error from `fetch_report`. An older release has no error code for an unknown page, so this
/// matches its message.
pub(super) fn missing_report<T>(reason: String) -> Answer<T> {
    if reason.starts_with(compat::NO_PAGE) { Answer::OlderRelease } else { Answer::Silent(reason) }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn dead_nodes_neither_hide_nor_delay_the_others() {
        // The dead nodes come first, and there may be more of them than concurrent requests.
        for (dead, failure_seconds) in [(1, 600), (1, 8), (20, 1)] {
            let survey = Survey::default();
            let live = NodeId(dead + 1);
            let request = |node| async move {
                if node == live {
                    return Answer::Given(Arc::new(Instant::now()));
                }
                sleep(Duration::from_secs(failure_seconds)).await;
                Answer::Silent("timed out".to_owned())
            };
            for refresh in 0..60 {
                let started = Instant::now();
                let responses = survey.poll_nodes(NodeId(0), (0..=live.0).map(NodeId).collect(), request).await;
                if refresh >= 10 {
                    let is_fresh =
                        matches!(responses.get(&live), Some(Answer::Given(at)) if at.elapsed() < 2 * FLEET_AGE);
                    assert!(is_fresh, "{dead} dead nodes, refresh {refresh}: {responses:?}");
                    assert!(started.elapsed().is_zero() || failure_seconds == 600, "the page waited for a dead node");
                }
                sleep(Duration::from_secs(1)).await;
            }
        }
    }
}
