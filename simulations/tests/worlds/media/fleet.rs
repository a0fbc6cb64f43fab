//! Three control nodes and several balancers. Whenever time advances, the balancers are checked against the true
//! history.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use postroad_actors::{
    control::status::leader_facts,
    media::{balancer::MediaHandle, status::AgentStatus},
    problem::ProblemAges,
    start::NodeHandle,
    status::{Status, status},
};
use postroad_cluster::{
    command::Action,
    id::{Name, Role, Version},
    media::{
        balancer::{Observation, Unplaced},
        placement::{Findings, RelayState},
        record::MediaAction,
        table::{Mode, RelaySpec, Table},
        view::BalancerView,
    },
};
use postroad_simulations::{
    network::PathCondition,
    world::{CONTROLS, HostPlan, World, host},
};
use tokio::time::Instant;

use crate::support::{ms, seconds};

/// The host of the first balancer.
pub(super) const FIRST: usize = CONTROLS;

/// How often balancers observe their relays and are checked.
const STEP: Duration = ms(50);

pub(super) fn name(text: &str) -> Name {
    text.parse().unwrap()
}

pub(super) struct MediaFleet {
    pub(super) world: World,
    /// The first table, with the relays `a` to `d`.
    pub(super) table: Table,
    /// Relays that are unreachable from a single host.
    pub(super) lost: BTreeSet<(usize, Name)>,
    /// A host whose disk is losing power. Its behavior from then on is ignored.
    pub(super) losing_power: Option<usize>,
    dead_since: BTreeMap<Name, Instant>,
    /// When each isolated host lost contact with all control nodes.
    isolated_since: BTreeMap<usize, Instant>,
    /// Every version, with the time at which a control node first had it.
    published: BTreeMap<Version, (Instant, Table, Findings)>,
    /// The highest version that each host has had, across restarts.
    highest: BTreeMap<usize, Option<Version>>,
    /// The relay that the first balancer with each version chose.
    placed: BTreeMap<Version, Name>,
}

impl MediaFleet {
    /// Creates the fleet, and waits until all balancers place requests.
    pub(super) async fn new(seed: u64, balancers: usize, mut table: Table) -> Self {
        let mut world = World::new(seed, PathCondition::default(), None);
        for name in ["ams", "ber", "cph"] {
            world.add(HostPlan { name, role: Role::Control });
        }
        world.init_cluster(0).await.unwrap();
        for index in 1..CONTROLS {
            world.join(index).await.unwrap();
            world.promote(index).await.unwrap();
        }
        for number in 0..balancers {
            let index = world.add(HostPlan { name: format!("lb-{number}").leak(), role: Role::Node });
            table.balancers.insert(world.hosts[index].name.clone());
            let token = world.token(Role::Node, seconds(60)).await.unwrap();
            let node = world.enrolment(index, token).unwrap().await.unwrap();
            world.enrolled(index, node);
        }
        // Start the balancers only now, because each join sends every running node two snapshots.
        for index in FIRST..world.hosts.len() {
            world.start(index).await.unwrap();
        }
        let spec = |relay| RelaySpec { address: format!("{relay}.example:443"), ..RelaySpec::default() };
        table.relays = ["a", "b", "c", "d"].map(|relay| (name(relay), spec(relay))).into();
        let (lost, losing_power, dead_since, isolated_since, published, highest, placed) = Default::default();
        let mut fleet =
            Self { world, table, lost, losing_power, dead_since, isolated_since, published, highest, placed };
        fleet.publish(0, fleet.table.clone());
        fleet.settle().await;
        fleet
    }

    pub(super) fn balancers(&self) -> Range<usize> {
        FIRST..self.world.hosts.len()
    }

    pub(super) fn node(&self, index: usize) -> &NodeHandle {
        self.world.hosts[index].node.as_ref().expect("the node runs")
    }

    fn balancer(&self, index: usize) -> &MediaHandle {
        &self.node(index).components().media.balancer
    }

    pub(super) fn view(&self, index: usize) -> BalancerView {
        self.balancer(index).routing().view().expect("the balancer has a table").clone()
    }

    pub(super) fn leader(&self) -> usize {
        self.world.leader().expect("there is a leader")
    }

    pub(super) fn agent(&self) -> AgentStatus {
        self.node(self.leader()).components().media.agent_status().expect("the leader has an agent")
    }

    pub(super) fn status(&self, index: usize) -> Status {
        let node = self.node(index);
        let seen = ProblemAges::default();
        status(node.components(), leader_facts(node.control(), &seen), &[], &seen)
    }

    /// The relay that a new viewer of the same event gets.
    pub(super) fn place(&self, index: usize) -> Result<Name, Unplaced> {
        let balancer = self.balancer(index);
        balancer.routing().place(balancer.now(), &"live/final/north/hd".parse().unwrap()).map(|placed| placed.relay)
    }

    /// How many balancers take new viewers.
    pub(super) fn placing(&self) -> usize {
        self.balancers().filter(|index| self.place(*index).is_ok()).count()
    }

    /// Proposes a table on a control node if that node is running. Does not wait for the outcome.
    pub(super) fn publish(&self, control: usize, table: Table) {
        let Some(node) = &self.world.hosts[control].node else { return };
        let service = Arc::clone(node.service().expect("the node is a control node"));
        let action = MediaAction::Publish { table: Box::new(table), reason: "a case".to_owned() };
        tokio::spawn(async move { service.propose(Action::Capability(action.into()), None).await });
    }

    pub(super) fn set_dead(&mut self, relays: &[&str]) {
        let since = |relay| self.dead_since.get(&name(relay)).copied().unwrap_or_else(Instant::now);
        self.dead_since = relays.iter().map(|relay| (name(relay), since(relay))).collect();
    }

    /// Cuts a host off from these control nodes.
    pub(super) fn cut(&mut self, index: usize, controls: impl Iterator<Item = usize>) {
        let fabric = &self.world.fabric;
        for (from, to) in controls.flat_map(|control| [(index, control), (control, index)]) {
            fabric.set(host(from), host(to), PathCondition { cut: true, ..PathCondition::default() });
        }
        if (0..CONTROLS).all(|control| fabric.condition(host(index), host(control)).cut) {
            self.isolated_since.insert(index, Instant::now());
        }
    }

    pub(super) fn heal(&mut self) {
        self.world.fabric.heal();
        self.isolated_since.clear();
    }

    /// Reboots a host. Data that it has not synced is lost.
    pub(super) async fn reboot(&mut self, index: usize) {
        self.world.crash(index);
        self.losing_power = None;
        self.world.start(index).await.unwrap();
        self.step().await;
    }

    pub(super) async fn pass(&mut self, duration: Duration) {
        let end = Instant::now() + duration;
        self.until("time passes", Duration::MAX, |_| Instant::now() >= end).await;
    }

    pub(super) async fn until(&mut self, what: &str, limit: Duration, is: impl Fn(&Self) -> bool) {
        let began = Instant::now();
        while !is(self) {
            assert!(began.elapsed() < limit, "seed {}: timed out after {limit:?}: {what}", self.world.seed);
            self.step().await;
        }
    }

    /// Waits until all balancers use the newest version, in which all relays are up.
    pub(super) async fn settle(&mut self) {
        let is_settled = |fleet: &Self| {
            let Some((newest, (_, _, findings))) = fleet.published.last_key_value() else { return false };
            let mut reports = fleet.balancers().map(|index| fleet.balancer(index).report());
            *findings == Findings::default()
                && reports.all(|report| report.version == Some(*newest) && report.unavailable.is_none())
        };
        self.until("all balancers use the newest version", seconds(40), is_settled).await;
    }

    async fn step(&mut self) {
        self.balancers().for_each(|index| self.observe(index));
        tokio::time::sleep(STEP).await;
        for consensus in self.world.hosts.iter().filter_map(|host| host.node.as_ref()?.control().consensus.as_ref()) {
            let state = consensus.state();
            for entry in &state.media.history {
                let first = || (Instant::now(), state.media.tables[&entry.table].clone(), entry.findings.clone());
                self.published.entry(entry.version).or_insert_with(first);
            }
        }
        let losing_power = self.losing_power;
        self.balancers().filter(|index| Some(*index) != losing_power).for_each(|index| self.check(index));
    }

    fn observe(&self, index: usize) {
        self.balancer(index).set_listening(Ok(()));
        for (relay, spec) in &self.table.relays {
            let is_lost = self.dead_since.contains_key(relay) || self.lost.contains(&(index, relay.clone()));
            let observation = if is_lost { Observation::Lost("silent".to_owned()) } else { Observation::Answers };
            self.balancer(index).observe(relay, spec, observation);
        }
    }

    fn check(&mut self, index: usize) {
        let routing = self.balancer(index).routing();
        let at = (self.world.seed, index, self.world.age());
        let version = routing.view().map(|view| view.version);
        assert!(
            self.highest.insert(index, version).flatten() <= version,
            "{at:?}: the version went back to {version:?}"
        );
        let (Some(view), Ok(relay)) = (routing.view(), self.place(index)) else { return };
        let (_, table, findings) = &self.published[&view.version];
        assert_eq!((&view.table, &view.findings), (table, findings), "{at:?}");

        let replaced = self.published.range(view.version..).nth(1).map(|(_, (since, ..))| since);
        let missed = self.dead_since.iter().filter(|(dead, _)| findings.state(table, dead) != RelayState::Down);
        for (what, since) in [
            ("its version was replaced", replaced),
            ("it was cut off", self.isolated_since.get(&index)),
            ("a relay that it counts on died", missed.map(|(_, since)| since).min()),
        ] {
            let ago = since.map_or_default(Instant::elapsed);
            assert!(ago <= table.max_age() + STEP, "{at:?}: still placing, although {what} {ago:?} ago");
        }
        let knows_no_more = routing.local().iter().all(|(relay, own)| own.state <= findings.state(table, relay));
        if knows_no_more || table.mode == Mode::Redirect {
            assert_eq!(*self.placed.entry(view.version).or_insert_with(|| relay.clone()), relay, "{at:?}");
        }
    }
}
