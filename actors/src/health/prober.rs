//! The actor that runs a node's health probes and stores which of the node's own services have responded.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use postroad_cluster::{
    health::{
        prober::{Effect, Event, ProbeSuccess, Prober},
        server::Protocol,
        view::{HealthView, HostFigures, ProbeError, ProbeStep, Target},
    },
    id::{Name, Role},
};
use postroad_core::{codec, level::Level};
use postroad_runtime::{actor::EffectHandler, handle::Handle};
use postroad_store::{KeyWrite, Table};
use postroad_transport::{
    connection::CloseCode,
    endpoint::{ExpectedPeer, transport},
    tls,
};

use super::Health;
use crate::{
    context::NodeContext,
    dial,
    ports::{probe::ProbeFuture, sleep},
};

type Me = Handle<Prober>;

/// Carries out the effects of the prober.
pub(crate) struct ProberHandler {
    health: Arc<Health>,
}

impl ProberHandler {
    pub(crate) const fn new(health: Arc<Health>) -> Self {
        Self { health }
    }

    /// Probes a server, and at the same time the listener in front of it, if there is one.
    fn probe(&self, mut target: Target, within: Duration) -> ProbeFuture {
        let probes = &self.health.server_probes;
        let Some(address) = target.front.take() else { return probes.probe(target, within) };
        let front = probes.probe(Target { address, ..target.clone() }, within);
        let service = probes.probe(target, within);
        // An unresponsive front listener must not make the entire check time out.
        let expired = sleep(&*self.health.node.clock, within * 3 / 4);
        let front = async move {
            tokio::select! {
                biased;
                outcome = front => Some(outcome.map(drop)),
                () = expired => None,
            }
        };
        Box::pin(async move {
            let (service, front) = tokio::join!(biased; service, front);
            Ok(ProbeSuccess { front, ..service? })
        })
    }
}

/// The key under which the node's store keeps [`Prober::answered`], encoded as the targets of a view.
const ANSWERED: &[u8] = b"health/answered";

/// Loads the node's own services that responded before this start.
pub(super) fn answered(node: &NodeContext) -> BTreeMap<Name, Target> {
    let read = node.store.get(Table::Setting, ANSWERED).map_err(|error| error.to_string());
    let decode = |bytes: Vec<u8>| codec::decode::<HealthView>(&bytes).map_err(|error| error.to_string());
    let kept = read.and_then(|bytes| bytes.map(decode).transpose()).unwrap_or_else(|error| {
        tracing::warn!(
            error,
            "cannot read which services were up before; a service that is down now will not be reported"
        );
        None
    });
    kept.map_or_default(|view| view.targets)
}

fn remember(node: &NodeContext, targets: BTreeMap<Name, Target>) {
    // Fronts exist only at format level 3 and above. Below that level, the previous release must be able to read this
    // value.
    let level = if targets.values().any(|target| target.front.is_some()) { Level(3) } else { Level::FIRST };
    let value = Some(codec::encode_at(level, &HealthView { targets, ..HealthView::default() }));
    let done = |kept: Result<(), _>| {
        if let Err(error) = kept {
            tracing::warn!(%error, "cannot store which services have been up; this information will be lost on \
                restart");
        }
    };
    // Errors are also passed to `done`.
    let _ =
        node.store.write_then(vec![KeyWrite { table: Table::Setting, key: ANSWERED.to_vec(), value }], Box::new(done));
}

fn measure(node: &NodeContext) -> Option<HostFigures> {
    let host = node.settings.resources.as_ref()?.host()?;
    Some(HostFigures {
        load_percent: (host.taken.cpu_percent * 100).checked_div(host.total.cpu_percent)? as u32,
        memory_free_bytes: host.total.memory_bytes.saturating_sub(host.taken.memory_bytes),
        memory_bytes: host.total.memory_bytes,
    })
}

/// Probes one of the cluster's relays by connecting as a node. This needs the node's certificate, so it is implemented
/// here and not behind the probe port.
async fn probe_relay(node: Arc<NodeContext>, target: Target) -> Result<ProbeSuccess, ProbeError> {
    let began = node.now();
    let expect = ExpectedPeer { node: None, role: Role::Relay };
    match dial::dial(&node, &target.address, tls::Protocol::Relay, expect, transport::session()).await {
        Ok(connection) => {
            let took = node.now().duration_since(began);
            connection.close(CloseCode::Done, "it was reached");
            let steps_us = [(ProbeStep::Handshake, took.as_micros() as u64)].into();
            Ok(ProbeSuccess { steps_us, ..ProbeSuccess::default() })
        }
        Err(error) => Err(ProbeError { step: ProbeStep::Handshake, detail: error.to_string() }),
    }
}

impl EffectHandler<Prober> for ProberHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Me) {
        match effect {
            Effect::Probe { server, target, timeout_ms } => {
                let node = Arc::clone(&self.health.node);
                let changed = target.changed;
                let within = Duration::from_millis(timeout_ms);
                let detail = format!("no answer within {timeout_ms} ms");
                let late = Err(ProbeError { step: ProbeStep::Connect, detail });
                let expired = Event::Probed { server: server.clone(), changed, outcome: late };
                if target.is_own
                    && let Some(host) = measure(&node)
                {
                    let _ = me.send(Event::Measured { host });
                }
                let probing = match target.probe.protocol {
                    Protocol::Relay => Box::pin(probe_relay(node, target)),
                    _ => self.probe(target, within),
                };
                me.spawn_for_event(within, expired, async move {
                    Event::Probed { server, changed, outcome: probing.await }
                });
            }
            Effect::Remember { answered } => remember(&self.health.node, answered),
            Effect::ProbeAfter { server, timer, after_ms } => {
                me.set_timer_after(Duration::from_millis(after_ms), timer, Event::ProbeTimer { server, timer });
            }
        }
    }

    fn on_start(&mut self, _me: &Me) -> Option<Event> {
        // After the actor restarts, no snapshot arrives until something changes.
        let view = self.health.node.snapshot()?.content.health.clone();
        Some(Event::View { view })
    }
}
