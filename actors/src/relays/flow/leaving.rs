//! Detaches all flows of a departing worker and hands them over to the next worker.
//!
//! On each circuit, a task runs an *exchange* with the other end ([`detaching`]). This module advances all exchanges
//! together and waits for them: first until the peers agree, and then until the flows have left their streams. After
//! that the worker either deposits the flows and exits, or cancels the handover and resumes them.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use postroad_cluster::{
    id::NodeId,
    limits::{DETACH_AGREE_TIMEOUT, DETACH_CHECK_INTERVAL, DETACH_IDLE_TIMEOUT, DETACH_TIMEOUT, LEAVE_TIMEOUT},
};
use postroad_core::level::Level;
use postroad_runtime::locks::lock;
use postroad_transport::node_socket::CircuitKey;

use super::{
    Ending,
    departure::{Departure, DepartureRequest, Exchange, Progress},
    detaching,
};
use crate::{
    ports::{
        handover::{Deferred, Detached, Stragglers},
        sleep,
    },
    relays::{RelaysContext, circuits::Circuit},
};

/// The handover port's key for the flow state and sockets (parcels) that are passed to the next worker.
pub(super) const KIND: &str = "flow";

/// Whether the other end of a circuit can detach flows. Releases that read only the first format level cannot.
fn can_detach(circuit: &Circuit) -> bool {
    circuit.connection.level() > Level::FIRST
}

/// Whether a circuit's flows will not detach, because its exchange failed while the circuit is still open. The flows of
/// a closed circuit are worth waiting for, because they either end or become ready on their own.
fn preserves_flows(departure: &Departure) -> bool {
    departure.exchange.progress() == Progress::Unable && departure.circuit.connection.close_reason().is_none()
}

impl RelaysContext {
    /// How many flows a handover of this node would reset, because the release at their other end cannot detach them.
    pub fn flows_without_handover(&self) -> u64 {
        let mut count = 0;
        for (key, flows) in self.flows.by_circuit() {
            if self.circuits.get(key).is_some_and(|circuit| !can_detach(&circuit)) {
                count += flows;
            }
        }
        count
    }

    /// Brings every flow to a state from which another worker can resume it. All peers must agree before any flow
    /// stops, so an unreachable peer defers the handover without pausing the open flows.
    pub(in crate::relays) async fn detach_flows(&self, stragglers: Stragglers) -> Result<Detached, Deferred> {
        self.circuits.set_leaving(true);
        self.wait_for_peers_to_agree(stragglers).await?;
        self.wait_for_flows_to_detach(stragglers).await?;
        let kept = self.flows.kept.sockets();
        // Flows with both ends on this host are counted separately, and are all kept.
        let listed = lock(&self.flows.open).values().filter(|flow| flow.ending != Ending::Local).count() as u64;
        Ok(Detached { kept: kept + self.flows.local.count(), reset: listed.saturating_sub(kept) })
    }

    /// Asks every peer to stop opening flows, and waits for the responses. A peer that times out defers the handover.
    /// With [`Stragglers::Reset`], the handover continues without that peer.
    async fn wait_for_peers_to_agree(&self, stragglers: Stragglers) -> Result<(), Deferred> {
        let have_all_agreed = || self.advance_exchanges(DepartureRequest::Hold, Progress::Holding).is_empty();
        if self.poll_until(DETACH_AGREE_TIMEOUT, have_all_agreed).await {
            return Ok(());
        }
        let late = self.advance_exchanges(DepartureRequest::Hold, Progress::Holding);
        if stragglers == Stragglers::Defer
            && let Some((peer, _)) = late.first()
        {
            let peer = self.peer_name(*peer);
            let seconds = DETACH_AGREE_TIMEOUT.as_secs();
            return Err(Deferred(format!(
                "{peer} has open connections to this node and did not respond within {seconds} s"
            )));
        }
        for (_, exchange) in late {
            exchange.reach(Progress::Unable);
        }
        Ok(())
    }

    /// Detaches the flows from their streams and waits for them. A flow that times out defers the handover. With
    /// [`Stragglers::Reset`], the handover continues without that flow.
    async fn wait_for_flows_to_detach(&self, stragglers: Stragglers) -> Result<(), Deferred> {
        if self.poll_until(DETACH_TIMEOUT, || self.detach_and_find_straggler().is_none()).await {
            return Ok(());
        }
        if let Some(peer) = self.detach_and_find_straggler()
            && stragglers == Stragglers::Defer
        {
            let peer = self.peer_name(peer);
            let seconds = DETACH_TIMEOUT.as_secs();
            return Err(Deferred(format!(
                "after {seconds} s, a connection to {peer} was still opening or had data in flight"
            )));
        }
        Ok(())
    }

    /// Ends all exchanges because the handover was canceled. New flows may open again, and detached flows get new
    /// streams.
    pub(in crate::relays) fn resume_flows(&self) {
        for departure in std::mem::take(&mut *lock(&self.flows.departures)).into_values() {
            departure.exchange.request(DepartureRequest::Stay);
        }
        self.circuits.set_leaving(false);
    }

    /// Deposits the flows that are ready, resets the others, and asks the peers to close their circuits. The peers do
    /// the closing because this worker is about to exit and could not retransmit a lost close.
    pub(in crate::relays) async fn deposit_flows(&self) -> io::Result<()> {
        let parcels = self.flows.kept.pack(self.node.now());
        let mut closing = Vec::new();
        for departure in lock(&self.flows.departures).values() {
            departure.exchange.request(DepartureRequest::Leave);
            if departure.exchange.progress() == Progress::Complete {
                closing.push(Arc::clone(&departure.circuit));
            }
        }
        let deposited = if parcels.is_empty() { Ok(()) } else { self.node.handover.port.deposit(KIND, parcels) };
        let are_all_closed = || closing.iter().all(|circuit| circuit.connection.close_reason().is_some());
        self.poll_until(LEAVE_TIMEOUT, are_all_closed).await;
        deposited
    }

    /// Polls a condition for at most `limit`. Returns whether it was met in time.
    async fn poll_until(&self, limit: Duration, is_met: impl Fn() -> bool) -> bool {
        let until = self.node.now().saturating_add(limit);
        while !is_met() {
            if self.node.now() >= until {
                return false;
            }
            sleep(&*self.node.clock, DETACH_CHECK_INTERVAL).await;
        }
        true
    }

    /// Advances every circuit's exchange to `request`, starting one where needed. Returns the exchanges that have not
    /// reached `wanted` and are worth waiting for, each with its peer.
    fn advance_exchanges(&self, request: DepartureRequest, wanted: Progress) -> Vec<(NodeId, Arc<Exchange>)> {
        let mut departures = lock(&self.flows.departures);
        let now = self.node.now();
        for circuit in self.circuits.all() {
            self.begin_exchange(&mut departures, circuit);
        }
        let mut late = Vec::new();
        for Departure { circuit, exchange, since } in departures.values() {
            exchange.request(request);
            let progress = exchange.progress();
            // An unresponsive peer without flows gets only a short timeout, because it may be down and has nothing to
            // lose.
            let is_awaited =
                progress > Progress::Asked || circuit.has_flows() || now.duration_since(*since) < DETACH_IDLE_TIMEOUT;
            if progress < wanted && is_awaited {
                late.push((circuit.key.peer, Arc::clone(exchange)));
            }
        }
        late
    }

    /// Starts a circuit's exchange unless it already has one. Ends the exchange of any earlier circuit with the same
    /// key.
    fn begin_exchange(&self, departures: &mut BTreeMap<CircuitKey, Departure>, circuit: Arc<Circuit>) {
        if departures.get(&circuit.key).is_some_and(|known| Arc::ptr_eq(&known.circuit, &circuit)) {
            return;
        }
        let exchange = Arc::<Exchange>::default();
        if can_detach(&circuit) {
            let leading = detaching::lead(Arc::clone(&circuit), Arc::clone(&exchange), self.node.clock.clone());
            self.node.io_runtime.spawn(leading);
        } else {
            exchange.reach(Progress::Unable);
        }
        let replaced = departures.insert(circuit.key, Departure { circuit, exchange, since: self.node.now() });
        if let Some(replaced) = replaced {
            replaced.exchange.request(DepartureRequest::Stay);
        }
    }

    /// Tells every exchange to detach its flows. Returns the peer of an exchange or flow that is not ready yet but may
    /// still become ready.
    fn detach_and_find_straggler(&self) -> Option<NodeId> {
        if let Some((peer, _)) = self.advance_exchanges(DepartureRequest::Detach, Progress::Complete).first() {
            return Some(*peer);
        }
        let departures = lock(&self.flows.departures);
        let open = lock(&self.flows.open);
        for (number, flow) in open.iter() {
            // Only a flow with an application's socket is handed over here, and it is ready once it is kept.
            if flow.ending != Ending::Socket || self.flows.kept.has(*number) {
                continue;
            }
            let departure = flow.view.circuit.and_then(|key| departures.get(&key));
            if !departure.is_some_and(preserves_flows) {
                return Some(flow.view.peer);
            }
        }
        None
    }

    /// The name of a peer for messages, or its id if the snapshot does not have it.
    fn peer_name(&self, peer: NodeId) -> String {
        if let Some(accepted) = self.node.snapshot()
            && let Some(known) = accepted.content.peers.get(&peer)
        {
            return known.name.to_string();
        }
        if peer == self.node.me { self.node.name.to_string() } else { peer.to_string() }
    }
}
