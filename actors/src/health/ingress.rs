//! The actors for DNS failover, which keep dead hosts out of DNS. One probes other ingress nodes, and the other
//! publishes the resulting addresses on the leader.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use postroad_cluster::{
    health::{
        HealthAction,
        ingress::{
            IngressReport,
            publisher::{Agreed, Effect, Event, Publisher},
        },
        limits::{DNS_COMMAND_TIMEOUT, INGRESS_PROBE_INTERVAL, JUDGE_INTERVAL, OWN_ADDRESSES_INTERVAL},
        prober::{self, Prober},
        server::ProbeSpec,
        view::{HealthView, Target},
    },
    id::{Name, Version},
};
use postroad_core::supervision::Restart;
use postroad_raft::Consensus;
use postroad_runtime::{actor::EffectHandler, handle::Handle, locks::lock, supervisor::ChildSpec};

use super::{Health, prober::ProberHandler};
use crate::{
    addresses, agreement,
    context::NodeContext,
    ports::{dns::DnsHost, sleep},
};

/// A mask of the recent probes that must all have succeeded for an address to count as reached.
const REACHED_BITS: u16 = 0b11;

/// A mask of the recent probes that must all have failed for an address to count as missed (MH-10).
const MISSED_BITS: u16 = 0b111;

pub(super) fn children(health: &Arc<Health>) -> Vec<ChildSpec> {
    let mut children = Vec::new();
    let Some(host) = &health.node.settings.dns else { return children };
    if let Some(consensus) = &health.consensus {
        let node = Arc::clone(&health.node);
        let handler = PublisherHandler { node, host: Arc::clone(host), consensus: consensus.clone() };
        children.push(ChildSpec::actor("dns-publisher", Restart::Permanent, move |_| {
            Ok((Publisher::new(handler.host.has_command()), handler.clone()))
        }));
    }
    if host.has_ingress() {
        let health = Arc::clone(health);
        let host = Arc::clone(host);
        children.push(ChildSpec::actor("ingress-prober", Restart::Permanent, move |_| {
            let probes = ProberHandler::new(Arc::clone(&health));
            Ok((
                Prober::default(),
                IngressProberHandler { health: Arc::clone(&health), host: Arc::clone(&host), probes },
            ))
        }));
    }
    children
}

/// Builds the event that makes the prober connect to these addresses. It uses plain TCP, so neither side pays for a TLS
/// handshake.
pub(super) fn view_event(addresses: &BTreeSet<SocketAddr>) -> prober::Event {
    let mut view = HealthView { period_seconds: INGRESS_PROBE_INTERVAL.as_secs(), ..HealthView::default() };
    for (number, address) in addresses.iter().enumerate() {
        let name: Name = format!("ingress-{number}").parse().expect("a word plus a number is a valid name");
        let address = address.to_string();
        let target = Target { changed: Version(0), address, probe: ProbeSpec::default(), is_own: false, front: None };
        view.targets.insert(name, target);
    }
    prober::Event::View { view }
}

/// Returns whether this node reaches each address, omitting addresses whose recent probes disagree.
fn opinions(node: &NodeContext) -> BTreeMap<SocketAddr, bool> {
    let mut opinions = BTreeMap::new();
    let published = addresses::ingress_prober(&node.registry).and_then(|prober| prober.published());
    let Some((prober, _)) = published else { return opinions };
    let is_late = prober.report(node.now()).is_late;
    for server in prober.servers.values().filter(|server| server.count > 0) {
        let Ok(address) = server.target.address.parse::<SocketAddr>() else { continue };
        if server.failed & REACHED_BITS == 0 {
            opinions.insert(address, true);
        } else if server.failed & MISSED_BITS == MISSED_BITS && !is_late {
            opinions.insert(address, false);
        }
    }
    opinions
}

pub(super) fn publisher(node: &NodeContext) -> Option<Arc<Publisher>> {
    Some(addresses::dns_publisher(&node.registry)?.published()?.0)
}

pub(super) fn report(health: &Health) -> IngressReport {
    let Some(host) = &health.node.settings.dns else { return IngressReport::default() };
    let addresses = lock(&health.own_addresses).clone();
    let awaits_client = health.node.snapshot().is_some_and(|snapshot| snapshot.content.health.ingress.awaits_client);
    IngressReport {
        addresses,
        has_command: host.has_command(),
        has_responder: host.has_responder(),
        reaches: opinions(&health.node),
        failure: publisher(&health.node).and_then(|publisher| publisher.failure()),
        plain_port: host.plain_port(),
        responder_failure: health.responder_failure(),
        has_new_client: host.watch_for_client(awaits_client),
    }
}

/// Probes in the same way as the server prober, and also keeps this host's own addresses up to date.
struct IngressProberHandler {
    health: Arc<Health>,
    host: Arc<dyn DnsHost>,
    probes: ProberHandler,
}

impl EffectHandler<Prober> for IngressProberHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: prober::Effect, me: &Handle<Prober>) {
        self.probes.handle_effect(effect, me);
    }

    fn on_start(&mut self, me: &Handle<Prober>) -> Option<prober::Event> {
        let health = Arc::clone(&self.health);
        let host = Arc::clone(&self.host);
        me.spawn(async move {
            loop {
                let found = host.find_addresses().await;
                *lock(&health.own_addresses) = found;
                sleep(&*health.node.clock, OWN_ADDRESSES_INTERVAL).await;
            }
        });
        let snapshot = self.health.node.snapshot()?;
        Some(view_event(&snapshot.content.health.ingress.targets))
    }
}

#[derive(Clone)]
struct PublisherHandler {
    node: Arc<NodeContext>,
    host: Arc<dyn DnsHost>,
    consensus: Consensus,
}

impl PublisherHandler {
    fn run_command(&self, term: u64, name: String, addresses: BTreeSet<IpAddr>, me: &Handle<Publisher>) {
        let host = Arc::clone(&self.host);
        let consensus = self.consensus.clone();
        let late = format!("timed out after {} s", DNS_COMMAND_TIMEOUT.as_secs());
        // The timeout includes the leadership check, so a run always ends within this time after the next leader is
        // elected.
        me.spawn_for_event(DNS_COMMAND_TIMEOUT, Event::CommandEnded { error: Some(late) }, async move {
            let is_confirmed = consensus.read_index().await.is_ok();
            if !is_confirmed || !consensus.is_leader() || consensus.leadership().get().term != term {
                return Event::CommandEnded {
                    error: Some("this node cannot confirm that it is the leader".to_owned()),
                };
            }
            let error = host.run_command(&name, &addresses).await.err();
            if let Some(reason) = &error {
                tracing::warn!(%name, %reason, "health.dns_command failed");
            } else {
                tracing::info!(%name, ?addresses, "health.dns_command updated the addresses of a name");
            }
            Event::CommandEnded { error }
        });
    }
}

impl EffectHandler<Publisher> for PublisherHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<Publisher>) {
        match effect {
            Effect::Propose { nodes } => {
                agreement::propose(
                    &self.node,
                    &self.consensus,
                    me,
                    HealthAction::Ingress { nodes },
                    Event::ProposalDone,
                );
            }
            Effect::VoteLater => me.set_timer_after(JUDGE_INTERVAL, 0, Event::VoteTimer),
            Effect::RunCommand { term, name, addresses } => self.run_command(term, name, addresses, me),
        }
    }

    fn on_start(&mut self, me: &Handle<Publisher>) -> Option<Event> {
        me.spawn(agreement::follow(
            self.consensus.clone(),
            me.clone(),
            |term| Event::LeadershipChanged { term },
            |state| Event::StateChanged { agreed: Agreed::new(&state.health.ingress, state) },
        ));
        None
    }
}
