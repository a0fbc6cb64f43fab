//! Batches the lease requests on one session.
//!
//! Polls and renewals that are due together share one call, because a call costs both ends far more than a request
//! does. Other requests join a batch only when the session has reached its limit of concurrent calls.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::{
    limits::{CALL_TIMEOUT, LEASE_BATCH_MAX, LEASE_CALLS_AT_ONCE, LEASE_REQUESTS_WAITING_MAX},
    relays::wire::session::{NodeRequest, NodeResponse},
};
use postroad_core::{
    context::{context, in_context},
    level::Level,
};
use postroad_runtime::locks::lock;
use postroad_transport::connection::Connection;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    task::{JoinSet, yield_now},
};

use crate::relay_call::ResponseFuture;

/// How long a batch waits for its slowest response, so that a slow disk does not make the other leases miss a renewal.
/// By then an election has failed, and a holder with the fastest failover setting asks again.
pub(super) const RESPONSE_WAIT: Duration = Duration::from_millis(500);

/// A relay's response or an error.
type Response = Result<Vec<u8>, String>;

/// A request and the channel for its response.
type Request = (Vec<u8>, oneshot::Sender<Response>);

/// The requests of one session that are waiting for a call.
#[derive(Debug)]
pub(super) struct LeaseCalls {
    places: Arc<Semaphore>,
    /// While this is not empty, exactly one task runs [`LeaseCalls::send_waiting`].
    waiting: Mutex<VecDeque<Request>>,
}

impl Default for LeaseCalls {
    fn default() -> Self {
        Self { places: Arc::new(Semaphore::new(LEASE_CALLS_AT_ONCE)), waiting: Mutex::default() }
    }
}

impl LeaseCalls {
    /// Sends a request in its own call if the concurrency limit allows, and returns the response.
    pub(super) async fn ask(self: &Arc<Self>, connection: &Connection, level: Level, request: Vec<u8>) -> Response {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
            return self.call_batched(connection, level, request).await;
        };
        let (sender, receiver) = oneshot::channel();
        call(connection.clone(), vec![(request, sender)], place).await;
        receive(receiver).await
    }

    /// Queues a request for the next batch, and returns the response. Each call runs in its own task, so a canceled
    /// caller does not cancel the requests of other leases.
    pub(super) async fn call_batched(
        self: &Arc<Self>,
        connection: &Connection,
        level: Level,
        request: Vec<u8>,
    ) -> Response {
        let (sender, receiver) = oneshot::channel();
        let is_first = {
            let mut waiting = lock(&self.waiting);
            if waiting.len() >= LEASE_REQUESTS_WAITING_MAX {
                return Err("too many lease requests are queued for this relay".to_owned());
            }
            waiting.push_back((request, sender));
            waiting.len() == 1
        };
        if is_first {
            tokio::spawn(in_context(context(), Arc::clone(self).send_waiting(connection.clone(), level)));
        }
        receive(receiver).await
    }

    /// Starts calls, oldest requests first, until the queue is empty.
    async fn send_waiting(self: Arc<Self>, connection: Connection, level: Level) {
        self.gather().await;
        let batch_max = if level == Level::FIRST { 1 } else { LEASE_BATCH_MAX };
        while let Ok(place) = Arc::clone(&self.places).acquire_owned().await {
            let (batch, is_last) = {
                let mut waiting = lock(&self.waiting);
                let count = waiting.len().min(batch_max);
                let batch: Vec<Request> = waiting.drain(..count).collect();
                (batch, waiting.is_empty())
            };
            tokio::spawn(in_context(context(), call(connection.clone(), batch, place)));
            if is_last {
                return;
            }
        }
    }

    /// Yields to other ready tasks for as long as they keep adding requests and the batch is not full. No timer is
    /// involved, so a single request is sent immediately.
    async fn gather(&self) {
        let mut count = 1;
        while count < LEASE_BATCH_MAX {
            yield_now().await;
            let count_now = lock(&self.waiting).len();
            if count_now == count {
                return;
            }
            count = count_now;
        }
    }
}

async fn receive(receiver: oneshot::Receiver<Response>) -> Response {
    receiver.await.unwrap_or_else(|_| Err("the node is stopping".to_owned()))
}

/// Makes one call, and passes each response to its requester.
async fn call(connection: Connection, batch: Vec<Request>, _place: OwnedSemaphorePermit) {
    let (mut requests, senders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
    let call = if requests.len() == 1 {
        NodeRequest::Lease { request: requests.remove(0) }
    } else {
        NodeRequest::Leases { requests }
    };
    let all = |error: String| vec![Err(error); senders.len()];
    let responses = match connection.call(&call, CALL_TIMEOUT).await {
        Ok(NodeResponse::Lease { response }) if senders.len() == 1 => vec![Ok(response)],
        Ok(NodeResponse::Leases { responses }) if responses.len() == senders.len() => responses,
        Ok(NodeResponse::Refused(refusal)) => all(refusal.to_string()),
        Ok(_) => all("the relay sent an unexpected response".to_owned()),
        Err(error) => all(error.to_string()),
    };
    for (sender, response) in senders.into_iter().zip(responses) {
        _ = sender.send(response);
    }
}

/// On a relay, awaits the responses for one call concurrently, because each may wait for the disk. Responses that are
/// still missing when `limit` completes become errors.
pub(super) async fn collect_responses(
    responses: Vec<ResponseFuture>,
    limit: impl Future<Output = ()>,
) -> Vec<Response> {
    let mut collected = vec![None; responses.len()];
    let mut awaited = JoinSet::new();
    for (index, response) in responses.into_iter().enumerate() {
        awaited.spawn(async move { (index, response.await) });
    }
    let collect = async {
        while let Some(Ok((index, response))) = awaited.join_next().await {
            collected[index] = Some(response);
        }
    };
    tokio::select! {
        biased;
        () = collect => {}
        () = limit => {}
    }
    let late = || Err("timed out waiting for the relay's decision".to_owned());
    collected.into_iter().map(|response| response.unwrap_or_else(late)).collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_response_times_out_without_failing_the_others() {
        let after = |seconds: u8| -> ResponseFuture {
            Box::pin(async move {
                sleep(Duration::from_secs(seconds.into())).await;
                Ok(vec![seconds])
            })
        };
        let began = Instant::now();
        let responses = collect_responses(vec![after(1), after(60), after(0)], sleep(Duration::from_secs(2))).await;
        assert!(
            matches!(&responses[..], [Ok(first), Err(_), Ok(last)] if first == &[1] && last == &[0]),
            "{responses:?}"
        );
        assert_eq!(began.elapsed(), Duration::from_secs(2));
    }
}
