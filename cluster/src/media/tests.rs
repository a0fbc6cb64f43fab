//! Shared fixtures for the media tests: a table with the media relays `a`, `b`, …, and a cluster with the nodes `lb-1`
//! to `lb-5`.

mod agent;
mod balancer;
mod handover;
mod placement;
mod record;
mod table;

use postroad_core::time::{MonotonicTime, WallTime};

use super::{
    Media,
    namespace::Namespace,
    placement::{Findings, RelayHealth, RelayState},
    record::{MediaAction, MediaRecords, Published},
    table::{RelaySpec, Table},
    view::Timestamp,
};
use crate::{
    capability::{Applied, Capability, Entry},
    failure_domain::FailureDomain,
    id::{Name, NodeId, Role, Version},
    refusal::Refusal,
    state::{ClusterState, NodeRecord},
};

/// A namespace whose hash prefers `c`, then `a`, then `b`.
const FINAL: &str = "live/final";

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn namespace(text: &str) -> Namespace {
    text.parse().unwrap()
}

fn balancer(number: u64) -> Name {
    name(&format!("lb-{number}"))
}

fn relays() -> impl Iterator<Item = Name> {
    ('a'..='z').map(|letter| name(&letter.to_string()))
}

fn events() -> impl Iterator<Item = Namespace> {
    (0..100_000).map(|number| namespace(&format!("live/{number}")))
}

const fn time(ms: u64) -> MonotonicTime {
    MonotonicTime(ms * 1_000_000)
}

const fn timestamp(ms: u64) -> Timestamp {
    Timestamp { boot: 1, at: time(ms) }
}

/// A table with `count` relays and three balancers.
fn table(count: usize) -> Table {
    let spec = |relay: &Name| RelaySpec { address: format!("{relay}.example:443"), ..RelaySpec::default() };
    let relays = relays().take(count).map(|relay| (relay.clone(), spec(&relay))).collect();
    Table { balancers: (1..=3).map(balancer).collect(), relays, ..Table::default() }
}

fn spec<'a>(table: &'a mut Table, relay: &str) -> &'a mut RelaySpec {
    table.relays.get_mut(&name(relay)).unwrap()
}

/// A letter for each relay: `u` is up, `r` returning, `g` has sent GOAWAY, `x` is down, and `-` unknown.
fn health(states: &str) -> impl Iterator<Item = (Name, RelayHealth)> {
    let all = [RelayState::Up, RelayState::Returning, RelayState::Draining, RelayState::Down];
    relays().zip(states.chars()).filter_map(move |(relay, letter)| {
        Some((relay, RelayHealth { state: all["urgx".find(letter)?], ..RelayHealth::default() }))
    })
}

fn findings(states: &str) -> Findings {
    Findings {
        health: health(states).filter(|(_, health)| health.state != RelayState::Up).collect(),
        ..Findings::default()
    }
}

struct Cluster {
    state: ClusterState,
    records: MediaRecords,
}

impl Cluster {
    fn new(table: Table) -> Self {
        let node = |number| NodeRecord {
            name: balancer(number),
            public: [0; 32],
            roles: [Role::Node].into(),
            advertised: None,
            domain: FailureDomain::default(),
            joined: WallTime(0),
            ready: false,
            ready_reason: String::new(),
            drain: None,
            policy_ends: None,
            is_unreachable: false,
            awaits_promotion: false,
            was_demoted: false,
        };
        let nodes = (1..=5).map(|number| (NodeId(number), node(number))).collect();
        let state = ClusterState { nodes, ..ClusterState::default() };
        let mut cluster = Self { state, records: MediaRecords::default() };
        cluster.publish(table).unwrap();
        cluster
    }

    fn apply(&mut self, action: MediaAction) -> Result<Applied, Refusal> {
        self.state.version.0 += 1;
        let before = self.records.clone();
        let entry = Entry { version: self.state.version, at: WallTime(0) };
        let applied = Media::apply(&mut self.records, entry, action, &self.state);
        if matches!(applied, Err(_) | Ok(Applied::Unchanged)) {
            assert_eq!(self.records, before);
        }
        assert_eq!(Media::check(&self.records, &self.state), Ok(()));
        applied
    }

    fn publish(&mut self, table: Table) -> Result<Applied, Refusal> {
        self.apply(MediaAction::Publish { table: Box::new(table), reason: "a test".to_owned() })
    }

    fn current(&self) -> &Published {
        self.records.current().unwrap().0
    }

    fn version(&self) -> Version {
        self.current().version
    }
}
