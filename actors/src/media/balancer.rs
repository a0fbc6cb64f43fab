//! The media balancer's actor. It publishes a routing that requests read directly, so they never wait for the actor.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, RwLock},
};

use postroad_cluster::{
    id::{Name, Version},
    media::{
        balancer::{Effect, Event, MediaBalancer, Observation, Routing, Source},
        namespace::Namespace,
        placement::{Findings, RelayHealth, RelayState},
        table::{RelaySpec, Table},
        view::{BalancerReport, BalancerView},
    },
};
use postroad_core::{
    supervision::Restart,
    time::{Clock, Entropy, MonotonicTime},
};
use postroad_runtime::{
    actor::EffectHandler,
    handle::Handle,
    locks::{lock, read, write},
    registry::{ActorRegistry, RuntimeContext},
    supervisor::{ActorTree, ChildSpec},
};
use tokio::sync::{Notify, futures::Notified};

use super::traffic::Traffic;
use crate::addresses;

/// The actor's latest inputs, kept so that they can be resent after a restart.
#[derive(Debug, Default)]
struct Inputs {
    /// The view's sequence number. A view that waited for the disk may arrive after a newer one.
    number: u64,
    view: Option<Box<BalancerView>>,
    observed: BTreeMap<Name, Observation>,
}

/// The handle through which client and relay sessions use a media balancer.
#[derive(Debug)]
pub struct MediaHandle {
    clock: Arc<dyn Clock>,
    registry: ActorRegistry,
    report_soon: Arc<Notify>,
    inputs: Mutex<Inputs>,
    routing: RwLock<Arc<Routing>>,
    routing_changed: Notify,
    /// Whether the port is open, or why it is not. `None` if no port is configured.
    listening: Mutex<Option<Result<(), String>>>,
    /// The traffic counters.
    pub traffic: Arc<Traffic>,
}

impl MediaHandle {
    pub(super) fn new(
        source: Source,
        clock: Arc<dyn Clock>,
        registry: ActorRegistry,
        report_soon: Arc<Notify>,
    ) -> Arc<Self> {
        Arc::new(Self {
            clock,
            registry,
            report_soon,
            inputs: Mutex::default(),
            routing: RwLock::new(Arc::new(Routing::new(source))),
            routing_changed: Notify::new(),
            listening: Mutex::default(),
            traffic: Arc::default(),
        })
    }

    /// Starts a standalone balancer, which gets its tables through [`Self::load`].
    ///
    /// # Errors
    /// Fails if the actors cannot start.
    pub async fn start_alone(
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<(Arc<Self>, ActorTree), String> {
        let context = RuntimeContext::new(Arc::clone(&clock), entropy, "balancer");
        let handle = Self::new(Source::File, clock, context.registry.clone(), Arc::default());
        let children = vec![handle.child()];
        let failed = |reason| tracing::error!(reason, "the balancer's root supervisor gave up");
        Ok((handle, ActorTree::start(context, "node", move |_| children, failed).await?))
    }

    /// Activates a valid table from a file. Its version is the number of changes since the start.
    pub fn load(&self, table: Table) {
        let before = lock(&self.inputs).view.clone();
        if before.as_ref().is_none_or(|before| before.table != table) {
            let version = Version(before.map_or(1, |before| before.version.0 + 1));
            self.activate(
                version.0,
                Some(Box::new(BalancerView { version, table, findings: Findings::default(), confirmed: None })),
            );
        }
    }

    pub(super) fn child(self: &Arc<Self>) -> ChildSpec {
        let handle = Arc::clone(self);
        ChildSpec::actor("media", Restart::Permanent, move |_| {
            Ok((MediaBalancer::new(Routing::clone(&handle.routing())), BalancerHandler(Arc::clone(&handle))))
        })
    }

    pub(super) fn activate(&self, number: u64, view: Option<Box<BalancerView>>) {
        let inputs = &mut *lock(&self.inputs);
        if number < inputs.number {
            return;
        }
        let tables = inputs.view.as_ref().zip(view.as_ref());
        inputs.observed.retain(|relay, _| tables.is_some_and(|(old, new)| old.table.shares_relay(&new.table, relay)));
        inputs.number = number;
        inputs.view = view;
        self.send(inputs);
    }

    /// Passes an observation from the balancer's own relay session to the actor. It is ignored if the table has since
    /// assigned the relay's name to a different server.
    pub fn observe(&self, relay: &Name, server: &RelaySpec, observation: Observation) {
        let inputs = &mut *lock(&self.inputs);
        let listed = inputs.view.as_ref().and_then(|view| view.table.relays.get(relay));
        if listed.is_some_and(|listed| listed.is_same_server(server))
            && inputs.observed.get(relay) != Some(&observation)
        {
            inputs.observed.insert(relay.clone(), observation);
            if let Some(actor) = addresses::media(&self.registry) {
                let _ = actor.send(Event::Observed(inputs.observed.clone()));
            }
        }
    }

    fn send(&self, inputs: &Inputs) {
        // If the actor is restarting, it gets the inputs when it starts.
        if let Some(actor) = addresses::media(&self.registry) {
            let _ = actor.send(Event::View(inputs.view.clone()));
            let _ = actor.send(Event::Observed(inputs.observed.clone()));
        }
    }

    /// Records that the client port is open, or why it is not.
    pub fn set_listening(&self, listening: Result<(), String>) {
        *lock(&self.listening) = Some(listening);
    }

    /// Returns the current routing.
    pub fn routing(&self) -> Arc<Routing> {
        Arc::clone(&read(&self.routing))
    }

    /// Waits for the next routing that may place requests differently.
    pub fn next_routing(&self) -> Notified<'_> {
        self.routing_changed.notified()
    }

    /// Returns the current time on the clock that ages are measured with.
    pub fn now(&self) -> MonotonicTime {
        self.clock.now()
    }

    pub(super) fn is_wanted(&self) -> bool {
        lock(&self.inputs).view.is_some() || lock(&self.listening).is_some()
    }

    /// Builds the balancer's report.
    pub fn report(&self) -> BalancerReport {
        let routing = self.routing();
        let now = self.now();
        let listening = lock(&self.listening).clone();
        let listening = listening.unwrap_or_else(|| Err("media.listen is not set in its postroad.toml".to_owned()));
        let unplaced = routing.place(now, &Namespace::default()).err();
        let mut report = BalancerReport {
            made: routing.timestamp(now),
            version: routing.view().map(|view| view.version),
            age_ms: routing.age(now).map(|age| age.as_millis() as u64),
            unavailable: listening.err().or_else(|| unplaced.map(|why| why.to_string())),
            refused_snapshot: None,
            relays: routing.local().clone(),
            namespaces: self.traffic.namespaces(|namespace, relay| reason(&routing, now, namespace, relay)),
            totals: self.traffic.totals(),
        };
        report.clean();
        report
    }
}

/// Explains why a namespace is at a relay.
fn reason(routing: &Routing, now: MonotonicTime, namespace: &Namespace, relay: &Name) -> String {
    match routing.place(now, namespace) {
        Ok(placed) if placed.relay == *relay => placed.to_string(),
        Ok(_) if routing.table().is_some_and(|table| table.splits(namespace)) => {
            "a prefix is announced on all media relays".to_owned()
        }
        Ok(placed) => format!("moving to {}: {placed}", placed.relay),
        Err(why) => format!("kept from an earlier placement; {why}"),
    }
}

struct BalancerHandler(Arc<MediaHandle>);

impl EffectHandler<MediaBalancer> for BalancerHandler {
    type Reply = ();

    fn handle_effect(&mut self, effect: Effect, me: &Handle<MediaBalancer>) {
        match effect {
            Effect::Route(routing) => {
                let version = routing.view().map(|view| view.version);
                let before = std::mem::replace(&mut *write(&self.0.routing), routing.into());
                if !self.0.routing().places_like(&before, me.now()) {
                    self.0.routing_changed.notify_waiters();
                }
                if let Some(version) =
                    version.filter(|version| before.view().is_none_or(|before| before.version != *version))
                {
                    tracing::info!(%version, "media table activated");
                }
            }
            Effect::LogRelay(relay, RelayHealth { state: RelayState::Down, reason, .. }) => {
                tracing::warn!(%relay, reason, "media relay is down");
            }
            Effect::LogRelay(relay, health) => tracing::info!(%relay, "media relay is {}", health.state),
            Effect::Report(next) => {
                self.0.report_soon.notify_waiters();
                if let Some(next) = next {
                    me.set_timer_after(next, 0, Event::ReportTimer);
                }
            }
            Effect::ReturnAt(deadline) => me.set_timer(deadline, 1, Event::ReturnTimer),
        }
    }

    fn on_start(&mut self, _me: &Handle<MediaBalancer>) -> Option<Event> {
        self.0.send(&lock(&self.0.inputs));
        Some(Event::ReportTimer)
    }
}
