//! Requests about leases on one session. A node with many workloads has more of them at a time than a session has room for
//! calls, so the others wait, and then travel together.

use std::{collections::VecDeque, sync::Mutex};

use postroad_cluster::{
    limits::{CALL_TIMEOUT, LEASE_BATCH_MAX, LEASE_CALLS_AT_ONCE, LEASE_REQUESTS_WAITING_MAX},
    relays::wire::session::{NodeRequest, NodeResponse},
};
use postroad_core::level::Level;
use postroad_runtime::locks::lock;
use postroad_transport::connection::Connection;
use tokio::sync::{Semaphore, oneshot};

/// A relay's response, or why there is none.
type Answer = Result<Vec<u8>, String>;

/// The requests of one session that wait for a call.
#[derive(Debug)]
pub(super) struct LeaseCalls {
    places: Semaphore,
    waiting: Mutex<VecDeque<(Vec<u8>, oneshot::Sender<Answer>)>>,
}

impl Default for LeaseCalls {
    fn default() -> Self {
        Self { places: Semaphore::new(LEASE_CALLS_AT_ONCE), waiting: Mutex::default() }
    }
}

impl LeaseCalls {
    /// Queues a request for the relay, and returns its answer. Whichever caller gets a permit sends the oldest queued
    /// requests, so the queue needs no task of its own.
    pub(super) async fn ask(&self, connection: &Connection, level: Level, request: Vec<u8>) -> Answer {
        let (sender, mut answer) = oneshot::channel();
        {
            let mut waiting = lock(&self.waiting);
            if waiting.len() >= LEASE_REQUESTS_WAITING_MAX {
                return Err("too many requests about leases wait for this relay".to_owned());
            }
            waiting.push_back((request, sender));
        }
        let answered = loop {
            tokio::select! {
                biased;
                answered = &mut answer => break answered,
                place = self.places.acquire() => {
                    if !self.send_oldest(connection, level).await {
                        // Another caller has this request under way.
                        drop(place);
                        break answer.await;
                    }
                }
            }
        };
        answered.unwrap_or_else(|_| Err("the request was given up with another one".to_owned()))
    }

    /// Returns false if no request waits.
    async fn send_oldest(&self, connection: &Connection, level: Level) -> bool {
        let (mut requests, senders): (Vec<_>, Vec<_>) = {
            let mut waiting = lock(&self.waiting);
            let count = waiting.len().min(if level == Level::FIRST { 1 } else { LEASE_BATCH_MAX });
            waiting.drain(..count).unzip()
        };
        let call = match requests.len() {
            0 => return false,
            1 => NodeRequest::Lease { request: requests.remove(0) },
            _ => NodeRequest::Leases { requests },
        };
        let all = |error: String| vec![Err(error); senders.len()];
        let answers = match connection.call(&call, CALL_TIMEOUT).await {
            Ok(NodeResponse::Lease { response }) if senders.len() == 1 => vec![Ok(response)],
            Ok(NodeResponse::Leases { responses }) if responses.len() == senders.len() => responses,
            Ok(NodeResponse::Refused(refusal)) => all(refusal.to_string()),
            Ok(_) => all("the relay gave an unexpected answer".to_owned()),
            Err(error) => all(error.to_string()),
        };
        for (sender, answer) in senders.into_iter().zip(answers) {
            _ = sender.send(answer);
        }
        true
    }
}
