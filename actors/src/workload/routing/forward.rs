//! The retry loop for HTTP requests. It tries one replica after another, until one responds or another attempt could do
//! harm (AV-42, AV-45).
//!
//! The caller does the I/O for each attempt, so the ingress and the simulation run the same loop.
//!
//! Each client connection reserves memory for a request's future, so that future must stay small. Most requests reuse
//! an idle connection, and the future that opens a new connection is boxed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use postroad_cluster::{
    id::NodeId,
    workload::{
        online::Outages,
        request::{Miss, RequestAttempts, RequestFailure},
    },
};
use postroad_runtime::locks::lock;

use super::{
    Routing,
    pool::{ReplicaPool, Reusable},
    stream::{ReplicaStream, Tried},
};
pub use super::{http_route::HttpRoute, outcomes::WatchedRequest};
use crate::ports::sleep;

/// Forwards requests to replicas. `H` is an HTTP/2 connection.
pub struct Forwarder<H> {
    routing: Arc<Routing>,
    /// The idle connections of each protocol. Both pools are `None` if connections are not reused.
    pub http1: Option<Arc<ReplicaPool<ReplicaStream>>>,
    pub http2: Option<Arc<ReplicaPool<H>>>,
    /// The recent outages of the workloads and links that have an error page.
    outages: Mutex<Outages>,
    repeats_writes: bool,
}

/// The parts of a request that are the same for all attempts.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub route: &'a HttpRoute,
    pub method: &'a str,
    pub is_http2: bool,
    /// The client's identity, if the request belongs to a sticky session.
    pub session: Option<&'a [u8]>,
    /// Whether the request is a long poll, in which case a late response does not indicate a hung replica.
    pub is_long_poll: bool,
    /// Whether the operator has configured an error page, which the client gets while the route is down.
    pub has_page: bool,
}

/// The body of a request.
pub trait Body {
    /// Whether the whole body is in memory, so that it can be sent more than once.
    fn is_held(&self) -> bool;

    /// Returns the body for one attempt. A buffered body is copied, and any other body is moved out of `self`.
    #[must_use]
    fn for_try(&mut self) -> Self;
}

/// The connection for one attempt.
pub enum Connection<H> {
    /// A new connection, or an idle one with HTTP/1.1.
    Stream(ReplicaStream),
    /// An idle connection with HTTP/2.
    Http2(H),
}

/// Why a replica did not respond to a request. `B` is the request body, and `E` is an error in reading it from the
/// client.
pub enum Unanswered<B, E> {
    /// The replica's node rejected the request before its first byte, because the replica must not receive it.
    Refused,
    /// No byte of the request was sent. Its body is returned for the next attempt.
    Unsent(Box<B>, String),
    /// The replica may have executed the request.
    Sent(String),
    /// The replica still has the request, but did not respond in time.
    Late,
    /// The client did not send the complete request.
    Incomplete(E),
}

/// Why the client gets no response from a replica.
#[derive(Debug)]
pub enum Failure<E> {
    /// No replica accepted a connection.
    Unreached(String),
    /// The last replica failed the request, and it must not be sent to another.
    Failed(String),
    /// The last replica did not respond in time.
    Late,
    /// The client did not send the complete request.
    Incomplete(E),
}

/// The outcome of a request.
#[derive(Debug)]
pub struct Forwarded<A, F> {
    pub answer: Result<A, F>,
    /// The node of the replica that responded, or that failed last.
    pub node: Option<NodeId>,
    pub tries: u32,
}

/// The state that changes between attempts.
struct Progress<'a, B> {
    body: &'a mut B,
    attempts: RequestAttempts,
    /// The nodes whose replicas have failed the request.
    tried: BTreeSet<NodeId>,
}

impl<H: Reusable> Forwarder<H> {
    /// Creates a forwarder. `repeats_writes` means that the operator allows PUT and DELETE requests to be sent twice.
    #[must_use]
    pub fn new(routing: &Arc<Routing>, reuses_connections: bool, repeats_writes: bool) -> Self {
        Self {
            routing: Arc::clone(routing),
            http1: if reuses_connections { Some(ReplicaPool::new(Arc::clone(routing))) } else { None },
            http2: if reuses_connections { Some(ReplicaPool::new(Arc::clone(routing))) } else { None },
            outages: Mutex::default(),
            repeats_writes,
        }
    }

    /// Starts to watch a client's request, whose outcome shows whether its address works. `target` is the request's
    /// path and query.
    #[must_use]
    pub fn watch(&self, route: &HttpRoute, method: &str, target: &str) -> WatchedRequest<'_> {
        WatchedRequest::new(&self.routing, route, method, target)
    }

    /// Records that a request is still waiting for its replica after `DELAYED_AFTER`.
    #[doc(hidden)]
    pub fn note_delay(&self, route: &HttpRoute) {
        self.routing.note_delay(route);
    }

    /// Closes the idle connections.
    pub fn close_idle(&self) {
        if let Some(pool) = &self.http1 {
            pool.clear();
        }
        if let Some(pool) = &self.http2 {
            pool.clear();
        }
    }

    /// Decides who gets a request while its address moves from a link to a workload (AV-14). If the link does, `route`
    /// is replaced by the link's route.
    ///
    /// The link gets requests until the workload has come online. If the link's service is down too, the request waits
    /// for whichever comes up first. If the wait for the link times out, the request goes to the workload.
    pub async fn settle_move(&self, route: &mut HttpRoute) {
        let Some((link, address)) = route.predecessor.take().map(|boxed| *boxed) else { return };
        if self.routing.has_moved(&address).await {
            return;
        }
        let mut stream = self.http1.as_ref().and_then(|pool| pool.take(link.own, &link.workload));
        if stream.is_none() {
            let nobody = BTreeSet::new();
            stream = tokio::select! {
                biased;
                connected = self.routing.connect_for_requests(link.own, Tried::Last(&nobody)) => connected.ok(),
                () = self.routing.until_moved(&address) => None,
            };
        }
        let Some(stream) = stream else { return };
        // The connection only served to prove that the link's service is up. The request may take it from the pool.
        match &self.http1 {
            Some(pool) => pool.put(stream),
            None => stream.close(),
        }
        *route = link;
    }

    /// Tries replicas until one responds to the request, or no further attempt is allowed.
    ///
    /// `send` makes one attempt, and returns the status and head of the response. `note_try` receives the node and
    /// number of each attempt when it starts, because the client may disconnect before it ends.
    pub async fn pass<B: Body, A, E, F: Future<Output = Result<(u16, A), Unanswered<B, E>>>>(
        &self,
        request: &Request<'_>,
        body: &mut B,
        mut note_try: impl FnMut(NodeId, u32),
        send: impl Fn(Connection<H>, B) -> F,
    ) -> Forwarded<A, Failure<E>> {
        let is_repeatable = body.is_held() && RequestAttempts::is_repeatable(request.method, self.repeats_writes);
        let attempts = RequestAttempts { began: self.routing.node.now(), tries: 0, unanswered: 0, is_repeatable };
        // A request uses an idle connection only if its body is buffered, because it must be resent after a rejection.
        // Only the first attempt uses one, because whatever broke one idle connection may have broken the others.
        let mut idle = if body.is_held() && request.session.is_none() { self.take_idle(request) } else { None };
        let own = request.route.own;
        let mut progress = Progress { body, attempts, tried: BTreeSet::new() };
        loop {
            let is_reused = idle.is_some();
            let mut connection = match idle.take() {
                Some(connection) => connection,
                None => match Box::pin(self.connect(request, &progress.tried)).await {
                    Ok(stream) => Connection::Stream(stream),
                    Err(reason) => {
                        let result = Err(Failure::Unreached(reason));
                        return Forwarded { answer: result, node: None, tries: progress.attempts.tries };
                    }
                },
            };
            let node = match &mut connection {
                Connection::Stream(stream) => stream.node,
                Connection::Http2(connection) => connection.stream().node,
            };
            progress.attempts.tries += 1;
            note_try(node, progress.attempts.tries);
            let pending = if request.is_long_poll { None } else { Some(self.routing.note_request(own, node)) };
            let responded = send(connection, progress.body.for_try()).await;
            if let Some(pending) = pending {
                match &responded {
                    Ok((status, _)) => pending.answered_with(*status),
                    // Dropping it records that the request ended without a response.
                    Err(_) => drop(pending),
                }
            }
            if let Some(result) = self.classify_attempt(request.route, node, responded, is_reused, &mut progress) {
                return Forwarded { answer: result, node: Some(node), tries: progress.attempts.tries };
            }
        }
    }

    fn take_idle(&self, request: &Request<'_>) -> Option<Connection<H>> {
        let HttpRoute { own, workload, backend, .. } = request.route;
        if request.is_http2 {
            let pool = self.http2.as_ref()?;
            pool.take_for_backend(*own, workload, *backend).map(Connection::Http2)
        } else {
            let pool = self.http1.as_ref()?;
            pool.take_for_backend(*own, workload, *backend).map(Connection::Stream)
        }
    }

    /// Closes the idle connections of a route to one replica.
    fn forget_idle(&self, route: &HttpRoute, node: NodeId) {
        if let Some(pool) = &self.http1 {
            pool.forget_backend(route.own, node, route.backend);
        }
        if let Some(pool) = &self.http2 {
            pool.forget_backend(route.own, node, route.backend);
        }
    }

    /// Opens a new connection for an attempt. `tried` lists the nodes whose replicas failed the request.
    async fn connect(&self, request: &Request<'_>, tried: &BTreeSet<NodeId>) -> Result<ReplicaStream, String> {
        let node = &*self.routing.node;
        let own = request.route.own;
        // A session decides the order of the replicas only until one has failed the request.
        let session_order = if tried.is_empty() { self.order_for_session(request) } else { None };
        let tried = match &session_order {
            Some(nodes) => Tried::Ranked(nodes),
            None => Tried::Last(tried),
        };
        let limit = self.wait_limit_in_outage(request);
        let connecting = std::pin::pin!(self.routing.open_stream(own, tried, Some(request.route.backend)));
        let connected = match limit {
            Some(limit) => tokio::select! {
                biased;
                connected = connecting => Some(connected),
                () = sleep(&*node.clock, limit) => None,
            },
            None => Some(connecting.await),
        };
        if request.has_page {
            let is_reached = matches!(connected, Some(Ok(_)));
            lock(&self.outages).note(own, node.now(), is_reached);
        }
        match connected {
            Some(Ok(stream)) => Ok(stream),
            Some(Err(refusal)) => Err(refusal.message),
            None => Err("nothing has been available since an earlier request timed out".to_owned()),
        }
    }

    /// The order of the replicas for a request's session. Returns `None` if the request has no session, or if the
    /// snapshot lists no replicas to choose from.
    fn order_for_session(&self, request: &Request<'_>) -> Option<Vec<NodeId>> {
        let client = request.session?;
        let accepted = self.routing.node.snapshot()?;
        let replicas = accepted.content.workloads.targets.get(&request.route.workload)?;
        Some(order_for_client(client, &replicas.nodes))
    }

    /// The shortened connection timeout during an outage, if it applies. Once a request has timed out, a GET waits only
    /// briefly before it gets the operator's error page.
    fn wait_limit_in_outage(&self, request: &Request<'_>) -> Option<Duration> {
        if !request.has_page || request.method != "GET" {
            return None;
        }
        lock(&self.outages).wait_limit(request.route.own, self.routing.node.now())
    }

    /// Records the outcome of an attempt, and decides what the client gets. Returns `None` if another attempt follows.
    fn classify_attempt<B, A, E>(
        &self,
        route: &HttpRoute,
        node: NodeId,
        responded: Result<(u16, A), Unanswered<B, E>>,
        is_reused: bool,
        progress: &mut Progress<'_, B>,
    ) -> Option<Result<A, Failure<E>>> {
        let routing = &*self.routing;
        let own = route.own;
        let (miss, reason) = match responded {
            Ok((status, result)) => {
                let failure = RequestFailure::of_status(status);
                routing.note_answer(own, node, failure);
                let Some(failure) = failure else { return Some(Ok(result)) };
                progress.tried.insert(node);
                let has_other = routing.has_other_replica(own, &progress.tried);
                if progress.attempts.is_repeated(routing.node.now(), failure, has_other) {
                    return None;
                }
                return Some(Ok(result));
            }
            Err(Unanswered::Incomplete(error)) => return Some(Err(Failure::Incomplete(error))),
            Err(Unanswered::Late) => {
                routing.note_answer(own, node, Some(RequestFailure::Unanswered));
                return Some(Err(Failure::Late));
            }
            Err(Unanswered::Unsent(body, reason)) => {
                *progress.body = *body;
                (Miss::Unsent, Some(reason))
            }
            Err(Unanswered::Refused) => (Miss::Refused, None),
            Err(Unanswered::Sent(reason)) => (Miss::Sent, Some(reason)),
        };

        // The connection closed without a response.
        if is_reused {
            self.forget_idle(route, node);
        }
        let now = routing.node.now();
        // `None` means that this failure does not count as an attempt, so the request is always retried.
        let failure = progress.attempts.count_miss(now, miss, is_reused)?;
        progress.tried.insert(node);
        routing.note_answer(own, node, Some(failure));
        if progress.attempts.is_repeated(now, failure, true) {
            return None;
        }
        // Only `Refused` has no message. It reaches this point only on a new connection, where it counts as a reset.
        let reason = reason.unwrap_or_else(|| "the connection was reset".to_owned());
        Some(Err(Failure::Failed(reason)))
    }
}

/// Orders the nodes for this client's sessions by rendezvous hashing. Every ingress computes the same order, and adding
/// or removing a node moves only that node's clients.
fn order_for_client(client: &[u8], nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let mut by_hash = BTreeMap::new();
    for node in nodes {
        let hash = postroad_trust::sha256(&[&node.0.to_be_bytes(), client]);
        by_hash.insert(hash, *node);
    }
    by_hash.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_spread_and_keep_their_node_when_another_is_removed() {
        let three = BTreeSet::from([1, 2, 3].map(NodeId));
        let two = BTreeSet::from([1, 2].map(NodeId));
        let mut first = BTreeSet::new();
        for number in 0..30 {
            let client = format!("192.0.2.{number}");
            let mut before = order_for_client(client.as_bytes(), &three);
            first.insert(before[0]);
            before.retain(|node| *node != NodeId(3));
            assert_eq!(before, order_for_client(client.as_bytes(), &two));
        }
        assert_eq!(first, three);
    }
}
