//! The actor that probes one database node. It resolves the node's name, runs the probe, and sends the result to the
//! balancer's `database` actor.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use postroad_cluster::balancer::database::{
    self, DatabaseBalancer,
    evidence::{LeaderLock, ProbeError, ProbeErrorKind, ProbeResult},
    prober::{Effect, Event, Prober},
    report::Report,
};
use postroad_core::time::Clock;
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use postroad_transport::network::Network;

use super::{Shared, addresses::Addresses, memory::StateStore, probe::DatabaseProbe};
use crate::ports::sleep;

type Me = Handle<Prober>;

/// Carries out a prober's effects.
pub(super) struct ProberHandler {
    /// The path of the `database` actor.
    database: String,
    node: String,
    listed: String,
    probing: Arc<Probing>,
    store: Option<StateStore>,
}

impl ProberHandler {
    pub(super) fn new(shared: &Shared, node: String, listed: String) -> Self {
        let memory = shared.memory.as_ref().map_or_default(StateStore::load);
        let remembered = memory.nodes.get(&node).filter(|kept| kept.listed == listed).map(|kept| kept.address);
        let probing = Arc::new(Probing {
            clock: Arc::clone(&shared.clock),
            network: Arc::clone(&shared.network),
            addresses: Addresses::new(listed.clone(), &shared.config.settings, remembered),
            port: shared.config.probes.of(&node),
        });
        Self { database: shared.database(), node, listed, probing, store: shared.memory.clone() }
    }

    fn send_event(&self, outcome: Box<ProbeResult>, lock: Option<LeaderLock>, me: &Me) {
        let balancer = me.registry().and_then(|registry| registry.find::<DatabaseBalancer, Report>(&self.database));
        let event = database::Event::Probed { node: self.node.clone(), listed: self.listed.clone(), outcome, lock };
        // If the balancer is busy or restarting, it gets the next result instead. This is safe because evidence
        // expires.
        if let Some(Err(error)) = balancer.map(|balancer| balancer.send(event)) {
            tracing::debug!(node = self.node, %error, "cannot report a probe result to the balancer");
        }
    }
}

/// The resources of a running probe.
struct Probing {
    clock: Arc<dyn Clock>,
    network: Arc<dyn Network>,
    addresses: Addresses,
    port: Arc<dyn DatabaseProbe>,
}

/// The result of a probe, and the leader lock state from Patroni.
type Found = (Box<ProbeResult>, Option<LeaderLock>);

impl Probing {
    async fn probe_node(self: Arc<Self>, probe: u64) -> Event {
        let unresolved = |reason: String| (Box::new(Err(ProbeError::new(ProbeErrorKind::Name, reason))), None);
        let pause = |duration: Duration| sleep(&*self.clock, duration);
        let is_refusal: fn(&Found) -> bool = |found| found.0.is_err();
        let (outcome, lock) = match self.addresses.refresh(|listed| self.network.resolve(listed), pause).await {
            Ok(()) => match self.addresses.try_all(pause, |address| self.probe_address(address), is_refusal).await {
                Ok(found) | Err(Some(found)) => found,
                Err(None) => unresolved(String::new()),
            },
            Err(error) => unresolved(error.to_string()),
        };
        Event::Answered { probe, outcome, lock }
    }

    /// An error means that no server is alive at this address.
    async fn probe_address(&self, address: SocketAddr) -> Result<Found, Found> {
        let (outcome, lock) = tokio::join!(biased; self.port.probe(address), self.port.leader_lock(address));
        let is_alive = outcome.as_ref().err().is_none_or(|failure| failure.cause.is_refusal());
        let found = (Box::new(outcome), lock);
        if is_alive { Ok(found) } else { Err(found) }
    }
}

impl EffectHandler<Prober> for ProberHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Probe { probe, within_ms } => {
                if let Some(store) = &self.store {
                    store.retry();
                }
                let work = Arc::clone(&self.probing).probe_node(probe);
                me.spawn_for_event(Duration::from_millis(within_ms), Event::Expired { probe }, work);
            }
            Effect::DueAt { at } => me.set_timer(at, 0, Event::Due),
            Effect::Tell { outcome, lock } => self.send_event(outcome, lock, me),
        }
    }

    fn on_start(&mut self, _me: &Me) -> Option<Event> {
        Some(Event::Started)
    }
}
