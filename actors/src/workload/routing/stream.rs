//! A connection from this process to a workload's replica or a link's target, as the HTTP ingress uses it.

use std::{
    collections::BTreeSet,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use postroad_cluster::{
    id::{BackendId, LinkId, NodeId},
    refusal::{Refusal, code},
    workload::{lease::Wanted, request::RequestFailure},
};
use postroad_transport::flow::{FlowCounters, is_request_refused};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::futures::OwnedNotified,
};

use super::{
    Routing,
    connect::{self, Connected},
    loads::Counted,
};
pub use super::{connect::Tried, loads::PendingRequest};
use crate::{
    ports::sleep,
    routed_link::{OwnLink, RoutedFlow},
    workload::replicas::Serving,
};

/// How long a request waits for a replica, except during a planned replacement. A failover takes about 8 s.
const HELD_SECONDS: u32 = 30;

/// The shorter limit that applies while the workload is stopped, for an announced restart (AV-43), and for the target
/// of a link.
const STOPPED_SECONDS: u32 = 8;

/// The delay before a link's target is retried. Its node counts each attempt as a rejected flow.
const TARGET_RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A connection to a replica. If it is dropped during a request without a shutdown, the replica's end is reset.
pub struct ReplicaStream {
    /// The node that runs the replica.
    pub node: NodeId,
    own: LinkId,
    backend: BackendId,
    ends: Connected,
    /// The replica at the other end, if that is on this node.
    local: Option<Serving>,
    /// How often the connection was taken from a pool.
    reuses: u32,
    /// Completes when the connection must close, because the replica moved or this node may no longer connect to it.
    revoked: Pin<Box<OwnedNotified>>,
    counters: Arc<FlowCounters>,
    /// The bytes of the current request and response so far, and the threshold above which a lane (a TCP connection for
    /// bulk data) is worth the extra copy.
    carried: u64,
    bulk_bytes: u64,
    has_ended: bool,
    was_refused: bool,
    /// Linux reports a reset only once. If a write consumed it, reads would see a normal EOF.
    was_reset: bool,
    _listed: Box<dyn RoutedFlow>,
    /// `None` while the connection is idle.
    counted: Option<Counted>,
}

const NOT_FORWARDED: &str = "this node no longer forwards connections to the workload or link";

fn absent(what: &str) -> Refusal {
    Refusal::new(code::PATH_ABSENT, what, "For details, run: postroad status")
}

impl Routing {
    /// Connects to a replica of a workload as soon as one accepts. `own` is this node's link to itself, and `tried`
    /// lists the replicas that already got the request.
    ///
    /// # Errors
    /// Fails if no replica accepts before the timeout, or if too many flows are open.
    pub async fn connect_to_next_replica(&self, own: LinkId, tried: Tried<'_>) -> Result<ReplicaStream, Refusal> {
        self.open_stream(own, tried, None).await
    }

    /// Like `connect_to_next_replica`, for a connection that a [pool](super::pool) may keep. It has to carry HTTP as
    /// [`postroad_cluster::workload::request_starts`] describes.
    ///
    /// # Errors
    /// Fails if no replica accepts before the timeout, or if too many flows are open.
    pub async fn connect_for_requests(&self, own: LinkId, tried: Tried<'_>) -> Result<ReplicaStream, Refusal> {
        self.open_stream(own, tried, Some(BackendId::MAIN)).await
    }

    /// Opens a stream. If `requests_for` is set, the stream carries HTTP requests to that backend.
    pub(super) async fn open_stream(
        &self,
        own: LinkId,
        tried: Tried<'_>,
        requests_for: Option<BackendId>,
    ) -> Result<ReplicaStream, Refusal> {
        let tries = async {
            loop {
                // Each attempt has its own flow, because a change of the link's target revokes earlier flows.
                let stream = self.try_stream(own, tried, requests_for).await?;
                if stream.is_some() || own.leads_to_replica() {
                    return Ok::<_, Refusal>(stream);
                }
                sleep(&*self.node.clock, TARGET_RETRY_PAUSE).await;
            }
        };
        let stream = tokio::select! {
            biased;
            stream = tries => stream?,
            () = self.held_for_long(own) => None,
        };
        stream.ok_or_else(|| {
            absent(&match self.links.own_link(own) {
                Some(link) if requests_for.is_some_and(|backend| backend != BackendId::MAIN) => {
                    format!("no replica of {} accepts connections on the service and port of this address", link.name)
                }
                Some(link) if own.leads_to_replica() => format!("this node cannot reach a replica of {}", link.name),
                Some(link) => format!("the target of link {} is unreachable", link.name),
                None => NOT_FORWARDED.to_owned(),
            })
        })
    }

    async fn try_stream(
        &self,
        own: LinkId,
        tried: Tried<'_>,
        requests_for: Option<BackendId>,
    ) -> Result<Option<ReplicaStream>, Refusal> {
        let for_requests = requests_for.is_some();
        let backend = requests_for.unwrap_or(BackendId::MAIN);
        let link = self.links.own_link(own).map(|link| OwnLink { for_requests, backend, ..link });
        let link = link.ok_or_else(|| absent(NOT_FORWARDED))?;
        let counters = Arc::new(FlowCounters::new(self.node.clock.clone()));
        let flow = Arc::clone(&self.links).begin_flow(own, &counters).ok_or_else(|| {
            Refusal::new(code::TOO_MANY, "too many connections are open on this node", "Try again shortly")
        })?;
        let served_before = self.serving(&link.name, backend);
        let reached = if own.leads_to_replica() {
            connect::reach(self, &*flow, &link, tried).await
        } else {
            connect::reach_target(self, &*flow, own).await
        };
        let Some((node, ends)) = reached else { return Ok(None) };
        let is_known = |before: &Serving| node == self.node.me && self.serving(&link.name, backend) == Some(*before);
        Ok(Some(ReplicaStream {
            node,
            own,
            backend,
            ends,
            local: served_before.filter(is_known),
            reuses: 0,
            revoked: Box::pin(flow.ended()),
            counters,
            carried: 0,
            // The other end offers a lane after `lane_after_bytes`. Use half of that, to be ready in time.
            bulk_bytes: self.node.settings.lane_after_bytes / 2,
            has_ended: false,
            was_refused: false,
            was_reset: false,
            _listed: flow,
            counted: Some(self.loads.count(own, node)),
        }))
    }

    /// Completes when a request has waited too long for a replica, or for the target of a link.
    async fn held_for_long(&self, own: LinkId) {
        let arrived = self.node.now();
        let mut seconds = 0;
        while seconds < if !own.leads_to_replica() || self.is_stopped(own) { STOPPED_SECONDS } else { HELD_SECONDS } {
            sleep(&*self.node.clock, Duration::from_secs(1)).await;
            seconds += 1;
        }
        if let Some(link) = self.links.own_link(own).filter(|_| own.leads_to_replica()) {
            self.wait_for_replacement(&link.name, arrived).await;
        }
    }

    /// Whether the workload is supposed to be stopped.
    pub(super) fn is_stopped(&self, own: LinkId) -> bool {
        let Some(link) = self.links.own_link(own) else { return true };
        let Some(accepted) = self.node.snapshot() else { return true };
        let workloads = &accepted.content.workloads;
        let is_wanted = workloads.workloads.get(&link.name).is_some_and(|item| item.lease.wanted != Wanted::Stopped);
        !is_wanted && workloads.targets.get(&link.name).is_none_or(|targets| targets.nodes.is_empty())
    }

    /// Records a request that is sent to a replica. While that replica leaves all its requests unanswered, other
    /// replicas are preferred.
    #[must_use]
    pub fn note_request(&self, own: LinkId, node: NodeId) -> PendingRequest {
        self.loads.record_request(own, node, self.node.clock.clone(), Arc::clone(&self.answers))
    }

    /// Whether a replica has pending requests from this node, and has not responded to any of them recently.
    #[deprecated(
        note = "a slow replica keeps its requests, and replica selection already accounts for unresponsive replicas"
    )]
    pub fn is_silent(&self, own: LinkId, node: NodeId) -> bool {
        self.loads.get(own).get(&node).is_some_and(|load| load.is_silent(self.node.now()))
    }

    /// Records how a replica responded to a request. After a failure, other replicas are tried first (AV-42).
    pub fn note_answer(&self, own: LinkId, node: NodeId, failure: Option<RequestFailure>) {
        if failure == Some(RequestFailure::Unanswered) {
            self.answers.count(own, node, self.node.now(), true);
        }
        match failure {
            None => self.loads.served(own, node),
            Some(RequestFailure::Unsent) => self.loads.refused(own, node, self.node.now()),
            Some(_) => self.loads.failed(own, node, self.node.now()),
        }
    }

    /// Whether the workload has a replica on a node other than these.
    pub fn has_other_replica(&self, own: LinkId, nodes: &BTreeSet<NodeId>) -> bool {
        let targets = self.links.own_link(own).and_then(|link| self.replicas(&link.name));
        own.leads_to_replica() && targets.is_some_and(|targets| !targets.nodes.is_subset(nodes))
    }
}

impl ReplicaStream {
    /// Whether the connection closed because the replica's node rejected the last request. The replica received no part
    /// of that request.
    #[must_use]
    pub const fn was_refused(&self) -> bool {
        self.was_refused
    }

    /// Announces the expected number of bytes, so that a large body uses a lane from the start.
    pub fn expect(&mut self, bytes: u64) {
        if let (Connected::Remote(stream), true) = (&mut self.ends, bytes >= self.bulk_bytes) {
            stream.allow_lanes();
        }
    }

    /// Closes a connection whose request and response are both complete.
    pub fn close(mut self) {
        self.counted = None;
    }

    /// Whether nothing has arrived since the last response: no data, EOF or error.
    pub(super) fn is_quiet(&mut self) -> bool {
        Pin::new(self).poll_read(&mut Context::from_waker(Waker::noop()), &mut ReadBuf::new(&mut [0])).is_pending()
    }

    /// Whether a request on this connection can only reach a serving replica. `serving` is the replica that serves on
    /// this node.
    pub(super) fn leads_to(&self, serving: Option<Serving>) -> bool {
        match &self.ends {
            Connected::Local(_) => {
                self.local.is_some_and(|local| local.allows_reuse(serving, self.reuses)) || !self.own.leads_to_replica()
            }
            Connected::Remote(stream) => stream.is_guarded(),
        }
    }

    /// Stops counting the connection as load. Returns its pool key, or `None` if it cannot be reused.
    pub(super) fn make_idle(&mut self) -> Option<(LinkId, NodeId, BackendId)> {
        self.counted = None;
        self.leads_to(self.local).then_some((self.own, self.node, self.backend))
    }

    pub(super) fn resume(&mut self, counted: Counted) {
        self.counted = Some(counted);
        self.carried = 0;
        self.reuses = self.reuses.saturating_add(1);
    }

    fn note_carried(&mut self, bytes: usize) {
        self.carried += bytes as u64;
        self.expect(self.carried);
    }
}

impl AsyncRead for ReplicaStream {
    fn poll_read(mut self: Pin<&mut Self>, waker: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let this = &mut *self;
        if this.revoked.as_mut().poll(waker).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        match &mut this.ends {
            Connected::Local(tcp) => loop {
                ready!(tcp.read.poll_readable(waker))?;
                match tcp.read.try_read(buffer.initialize_unfilled()) {
                    Ok(0) if this.was_reset => return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                    Ok(count) => break buffer.advance(count),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => return Poll::Ready(Err(error)),
                }
            },
            Connected::Remote(stream) => ready!(Pin::new(stream).poll_read(waker, buffer))
                .inspect_err(|error| this.was_refused |= is_request_refused(error))?,
        }
        let count = buffer.filled().len() - before;
        this.counters.note_received(count);
        this.note_carried(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ReplicaStream {
    fn poll_write(mut self: Pin<&mut Self>, waker: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let written = match &mut this.ends {
            Connected::Local(tcp) => ready!(tcp.write.poll_write(waker, &[IoSlice::new(bytes)]))
                .inspect_err(|error| this.was_reset |= error.kind() == io::ErrorKind::ConnectionReset)?,
            Connected::Remote(stream) => ready!(Pin::new(stream).poll_write(waker, bytes))
                .inspect_err(|error| this.was_refused |= is_request_refused(error))?,
        };
        this.counters.note_sent(written);
        this.note_carried(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.ends {
            Connected::Local(tcp) => ready!(tcp.write.poll_shutdown(waker))?,
            Connected::Remote(stream) => ready!(Pin::new(stream).poll_shutdown(waker))?,
        }
        self.has_ended = true;
        Poll::Ready(Ok(()))
    }
}

impl Drop for ReplicaStream {
    fn drop(&mut self) {
        if self.counted.is_none() && !self.has_ended {
            // The shutdown completes immediately, and fails only if the connection is already closed.
            let _ = Pin::new(&mut *self).poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
        if let (Connected::Local(tcp), false) = (&mut self.ends, self.has_ended) {
            tcp.write.reset();
        }
    }
}
