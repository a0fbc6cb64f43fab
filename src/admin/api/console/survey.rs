//! Polls nodes for their reports while someone is viewing a page that needs them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_actors::context::NodeContext;
use postroad_cluster::id::NodeId;
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};

use crate::{api::compat, model::answers::Answer};

/// How often other nodes are polled while someone is viewing a page.
pub(super) const FLEET_AGE: Duration = Duration::from_secs(2);

/// How many nodes are queried concurrently.
pub(super) const POLLED_NODES_MAX: usize = 8;

/// How long a page waits for responses. A node that forwards the request waits one second for the entire page.
const WAIT: Duration = Duration::from_millis(400);

/// Older responses are not shown. Polling 500 nodes that are 100 ms away takes less than half of this.
const RESPONSE_AGE_MAX: Duration = Duration::from_secs(15);

/// The latest response from each node to one kind of request.
#[derive(Debug)]
pub(super) struct Survey<T> {
    answers: Arc<Mutex<BTreeMap<NodeId, TimestampedResponse<T>>>>,
    /// When the last round started. The lock is held during a round, so that rounds never overlap.
    round: Arc<tokio::sync::Mutex<Option<MonotonicTime>>>,
}

type TimestampedResponse<T> = (MonotonicTime, Answer<T>);

impl<T> Default for Survey<T> {
    fn default() -> Self {
        Self { answers: Arc::default(), round: Arc::default() }
    }
}

impl<T: Send + Sync + 'static> Survey<T> {
    /// Returns recent responses to `request` from the other `nodes`. Late responses appear on the next refresh.
    pub(super) async fn poll_nodes<F: Future<Output = Answer<T>> + Send + 'static>(
        &self,
        context: &Arc<NodeContext>,
        mut nodes: BTreeSet<NodeId>,
        request: impl Fn(NodeId) -> F,
    ) -> BTreeMap<NodeId, Answer<T>> {
        let now = context.now();
        nodes.remove(&context.me);
        let mut waits = {
            let mut answers = lock(&self.answers);
            answers.retain(|node, (at, _)| nodes.contains(node) && now.duration_since(*at) < RESPONSE_AGE_MAX);
            answers.len() < nodes.len()
        };
        if let Ok(mut round) = Arc::clone(&self.round).try_lock_owned()
            && round.is_none_or(|at| now.duration_since(at) >= FLEET_AGE)
        {
            *round = Some(now);
            waits = true;
            let mut asking = JoinSet::new();
            let permits = Arc::new(Semaphore::new(POLLED_NODES_MAX));
            for node in nodes {
                let request = request(node);
                let permits = Arc::clone(&permits);
                let context = Arc::clone(context);
                let answers = Arc::clone(&self.answers);
                asking.spawn(async move {
                    let _permit = permits.acquire_owned().await;
                    let response = request.await;
                    lock(&answers).insert(node, (context.now(), response));
                });
            }
            tokio::spawn(async move {
                while asking.join_next().await.is_some() {}
                drop(round);
            });
        }
        if waits {
            let _ = timeout(WAIT, self.round.lock()).await;
        }
        lock(&self.answers).iter().map(|(node, (_, answer))| (*node, answer.clone())).collect()
    }
}

/// Classifies an error from `fetch_report`. An older release has no error code for an unknown page, so this
/// matches its message.
pub(super) fn missing_report<T>(reason: String) -> Answer<T> {
    if reason.starts_with(compat::NO_PAGE) { Answer::OlderRelease } else { Answer::Silent(reason) }
}
