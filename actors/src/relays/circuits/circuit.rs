//! Tracks the streams that are open on one established circuit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use postroad_cluster::{
    limits::{FLOWS_PER_CIRCUIT, TUNNELS_WAITING_MAX},
    relays::{admission_cache::AdmissionCache, lane::trunk::Demand},
};
use postroad_core::time::MonotonicTime;
use postroad_runtime::locks::lock;
use postroad_transport::{
    connection::Connection,
    credit::{CircuitCredit, CreditFlows, FlowCredit},
    flow::Tether,
    lane::trunk::{FlowPieces, Outbox, TrunkFlows},
    node_socket::CircuitKey,
};
use tokio::sync::Notify;

/// An established circuit.
#[derive(Debug)]
pub struct Circuit {
    pub key: CircuitKey,
    pub connection: Connection,
    used: Mutex<Used>,
    /// Notified when the last stream, or the last marked one, has ended.
    emptied: Notify,
    /// See [`super::Circuits::recheck`].
    recheck: Arc<Notify>,
    admission_cache: Mutex<AdmissionCache>,
    pub(crate) trunk: Mutex<Trunk>,
    /// `None` if the other end's release does not support credit.
    pub(crate) credit: Option<Arc<CircuitCredit>>,
}

/// The trunk on which this end sends.
#[derive(Debug, Default)]
pub(crate) struct Trunk {
    pub(crate) demand: Demand,
    /// Set from when the trunk starts opening until all of its pieces have arrived.
    pub(crate) is_running: bool,
    /// Set once the trunk has its lane.
    pub(crate) outbox: Option<Arc<Outbox>>,
}

#[derive(Debug, Default)]
struct Used {
    streams: u64,
    /// The number of admitted streams that the other end opened.
    admitted: u64,
    /// The other end's stream limit, if it was raised.
    allowed: u64,
    closing: bool,
    /// When a flow that this end had opened last ended.
    flow_ended: Option<MonotonicTime>,
    /// The streams that carry or may later carry a flow, by stream number.
    tethers: BTreeMap<u64, Arc<Tether>>,
    /// Streams of the other end whose pieces or notices arrived before the stream itself.
    early: BTreeMap<u64, Arc<Tether>>,
    /// The streams that a handover has marked.
    marked: BTreeSet<u64>,
    /// An exclusive upper bound on the numbers of the streams that this end has opened for flows.
    opened_below: u64,
    /// An exclusive upper bound on the numbers of the streams that this end has accepted.
    accepted_below: u64,
    /// The number of the other end's handovers that are in progress.
    holds: u32,
}

/// Counts a stream as open until dropped, which prevents its circuit from being closed as surplus.
#[derive(Debug)]
pub struct StreamGuard {
    circuit: Arc<Circuit>,
    admitted: bool,
    /// The stream's number and tether, for as long as a handover must account for the stream.
    tied: Option<(u64, Arc<Tether>)>,
}

impl StreamGuard {
    pub fn circuit(&self) -> &Arc<Circuit> {
        &self.circuit
    }

    /// The stream's tether, through which a handover detaches the flow from the stream.
    pub(crate) fn tether(&self) -> Option<&Arc<Tether>> {
        self.tied.as_ref().map(|(_, tether)| tether)
    }

    /// The check and the insert happen under one lock, so a handover sees every stream that it did not block.
    pub(super) fn tie_opened(&mut self, stream: u64, is_leaving: &AtomicBool) -> bool {
        let mut used = lock(&self.circuit.used);
        if used.holds > 0 || is_leaving.load(Ordering::SeqCst) {
            return false;
        }
        used.opened_below = used.opened_below.max(stream + 1);
        let tether = used.tethers.entry(stream).or_insert_with(|| self.circuit.new_tether(stream));
        self.tied = Some((stream, Arc::clone(tether)));
        true
    }

    /// Excludes the stream from handovers because it has no flow to detach.
    pub(crate) fn untie(&mut self) {
        let Some((stream, _)) = self.tied.take() else { return };
        let mut used = lock(&self.circuit.used);
        used.tethers.remove(&stream);
        if used.marked.remove(&stream) && used.marked.is_empty() {
            self.circuit.emptied.notify_waiters();
        }
    }

    /// Counts one of the other end's streams as admitted. This raises that end's stream limit to twice the admitted
    /// streams plus [`TUNNELS_WAITING_MAX`]. Further tunnels wait at the other end, like a listen backlog, and cost
    /// nothing here.
    pub(crate) fn admit(&mut self) {
        self.admitted = true;
        let mut used = lock(&self.circuit.used);
        used.admitted += 1;
        let flows = 2 * used.admitted;
        self.circuit.allow(used, flows);
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.untie();
        let mut used = lock(&self.circuit.used);
        used.streams -= 1;
        used.admitted -= u64::from(self.admitted);
        if used.streams == 0 {
            self.circuit.emptied.notify_waiters();
            self.circuit.recheck.notify_waiters();
        }
    }
}

impl Circuit {
    pub(super) fn new(
        key: CircuitKey,
        connection: Connection,
        credit: Option<Arc<CircuitCredit>>,
        recheck: Arc<Notify>,
    ) -> Self {
        let (used, admission_cache, trunk) = Default::default();
        Self { key, connection, used, emptied: Notify::new(), recheck, admission_cache, trunk, credit }
    }

    fn new_tether(&self, stream: u64) -> Arc<Tether> {
        let credit = self.credit.as_ref().map(|credit| FlowCredit::new(credit, stream));
        Arc::new(Tether::with_credit(credit))
    }

    /// Returns the tether of a stream that the other end refers to, unless the stream has ended or cannot have started.
    fn find_tether(&self, stream: u64) -> Option<Arc<Tether>> {
        // The two lowest bits of a QUIC stream ID encode its initiator and type.
        let is_of_peer = stream % 4 == u64::from(self.connection.quinn().side().is_client());
        let mut used = lock(&self.used);
        if !is_of_peer || stream < used.accepted_below {
            return used.tethers.get(&stream).cloned();
        }
        if (stream - used.accepted_below) / 4 > used.allowed.max(TUNNELS_WAITING_MAX as u64) {
            return None;
        }
        Some(Arc::clone(used.early.entry(stream).or_insert_with(|| self.new_tether(stream))))
    }

    /// Raises the other end's stream limit to `flows` plus [`TUNNELS_WAITING_MAX`].
    fn allow(&self, mut used: MutexGuard<'_, Used>, flows: u64) {
        let waiting = TUNNELS_WAITING_MAX as u64;
        let wanted = (flows + waiting).min(FLOWS_PER_CIRCUIT.into());
        // The limit is raised in steps, because each change is announced to the other end.
        if wanted < used.allowed + waiting / 2 {
            return;
        }
        used.allowed = wanted;
        drop(used);
        self.connection.quinn().set_max_concurrent_bi_streams((wanted as u32).into());
    }

    /// Allows the other end to reattach this many detached flows concurrently.
    pub(crate) fn expect_flows(&self, flows: u64) {
        if flows > 0 {
            self.allow(lock(&self.used), flows);
        }
    }

    /// Reserves a stream, or returns `None` if the circuit is closing. Both use one lock, so no stream can open between
    /// the check that a circuit is empty and its close.
    pub(crate) fn reserve_stream(self: &Arc<Self>) -> Option<StreamGuard> {
        let mut used = lock(&self.used);
        if used.closing {
            return None;
        }
        used.streams += 1;
        Some(StreamGuard { circuit: Arc::clone(self), admitted: false, tied: None })
    }

    /// Like `reserve_stream`, for the next stream that the other end opened. The stream gets its tether immediately.
    pub(crate) fn accept_stream(self: &Arc<Self>, stream: u64) -> Option<StreamGuard> {
        let mut used = lock(&self.used);
        used.accepted_below = stream + 1;
        let tether = used.early.remove(&stream).unwrap_or_else(|| self.new_tether(stream));
        if used.closing {
            return None;
        }
        used.streams += 1;
        used.tethers.insert(stream, Arc::clone(&tether));
        Some(StreamGuard { circuit: Arc::clone(self), admitted: false, tied: Some((stream, tether)) })
    }

    /// Starts rejecting new streams if none is open. Returns `false` if a stream is open.
    pub(crate) fn close_if_empty(&self) -> bool {
        let mut used = lock(&self.used);
        used.closing |= used.streams == 0;
        used.closing
    }

    /// Starts rejecting new streams because the other end is closing the circuit.
    pub(crate) fn close(&self) {
        lock(&self.used).closing = true;
    }

    /// Completes when no stream is open on it.
    pub(crate) async fn emptied(&self) {
        self.until(|used| used.streams == 0).await;
    }

    /// Completes when no flow uses a marked stream.
    pub(crate) async fn detached(&self) {
        self.until(|used| used.marked.is_empty()).await;
    }

    async fn until(&self, is_done: impl Fn(&Used) -> bool) {
        loop {
            let emptied = self.emptied.notified();
            tokio::pin!(emptied);
            emptied.as_mut().enable();
            if is_done(&lock(&self.used)) {
                return;
            }
            emptied.await;
        }
    }

    /// Whether a stream is open on it.
    pub fn is_busy(&self) -> bool {
        lock(&self.used).streams > 0
    }

    pub fn is_closing(&self) -> bool {
        lock(&self.used).closing
    }

    /// Gives access to the circuit's prefetched tunnel admissions.
    pub(crate) fn admission_cache<T>(&self, act: impl FnOnce(&mut AdmissionCache) -> T) -> T {
        act(&mut lock(&self.admission_cache))
    }

    /// Records that a flow that this end opened has ended.
    pub(crate) fn note_flow_ended(&self, now: MonotonicTime) {
        lock(&self.used).flow_ended = Some(now);
    }

    /// How many streams are open, and when a flow that this end had opened last ended.
    pub(super) fn usage(&self) -> (u64, Option<MonotonicTime>) {
        let used = lock(&self.used);
        (used.streams, used.flow_ended)
    }

    pub(super) fn serves(&self) -> bool {
        let Used { closing, holds, .. } = *lock(&self.used);
        !closing && holds == 0 && self.connection.close_reason().is_none()
    }

    /// Blocks new flows, and returns an exclusive upper bound on the stream numbers that this end has opened for flows.
    pub(super) fn hold(&self) -> u64 {
        let mut used = lock(&self.used);
        used.holds += 1;
        used.opened_below
    }

    pub(super) fn release(&self) {
        lock(&self.used).holds -= 1;
    }

    /// Whether this end has accepted all of the other end's streams with numbers less than `below`.
    pub(crate) fn has_accepted(&self, below: u64) -> bool {
        lock(&self.used).accepted_below >= below
    }

    /// Whether any stream carries or may later carry a flow.
    pub(crate) fn has_flows(&self) -> bool {
        !lock(&self.used).tethers.is_empty()
    }

    /// Whether a flow is still on a marked stream.
    pub(crate) fn is_detaching(&self) -> bool {
        !lock(&self.used).marked.is_empty()
    }

    /// Returns the streams of flows with their tethers. Tethers must be used without holding the lock, because they
    /// wake their owners.
    pub(crate) fn tethers(&self) -> Vec<(u64, Arc<Tether>)> {
        lock(&self.used).tethers.iter().map(|(stream, tether)| (*stream, Arc::clone(tether))).collect()
    }

    /// Marks a stream for detaching and returns its tether, or `None` if this end has no flow on it.
    pub(crate) fn mark(&self, stream: u64) -> Option<Arc<Tether>> {
        let mut used = lock(&self.used);
        let tether = Arc::clone(used.tethers.get(&stream)?);
        used.marked.insert(stream);
        drop(used);
        tether.mark().then_some(tether)
    }

    /// Handles the end of the circuit. A flow that has received all of its bytes outlives the circuit, and must be
    /// ready for a handover.
    pub(crate) fn drain_flows(&self) {
        for (_, tether) in self.tethers() {
            tether.drain();
        }
    }
}

impl TrunkFlows for Circuit {
    fn streams(&self) -> Vec<u64> {
        lock(&self.used).tethers.keys().copied().collect()
    }

    fn with(&self, stream: u64, act: &mut dyn FnMut(&FlowPieces) -> bool) {
        if let Some(tether) = self.find_tether(stream)
            && act(&tether.pieces)
        {
            tether.wake();
        }
    }
}

impl CreditFlows for Circuit {
    fn with_credit(&self, stream: u64, act: &mut dyn FnMut(&FlowCredit) -> bool) {
        if let Some(tether) = self.find_tether(stream)
            && tether.credit.as_ref().is_some_and(act)
        {
            tether.wake();
        }
    }
}
