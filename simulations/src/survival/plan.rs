//! Generates the fleet, workloads and failure for a random seed. Nodes are identified by their host index.

use std::fmt;

use postroad_cluster::{
    id::Name,
    workload::{limits::VOTERS_MIN, policy::Policy},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

use crate::{
    growth::NAMES,
    owners,
    world::{CONTROLS, is_control},
};

const NODES_MAX: usize = 7;

/// The maximum number of replicas and of listed nodes per workload. With more, it would survive almost any failure.
const LISTED_MAX: usize = 3;

const SITES: [&str; 3] = ["east", "west", "north"];

/// A `--max-loss` that every copy satisfies.
const GENEROUS_LOSS_SECONDS: u32 = 120;

/// A `--max-loss` that no copy satisfies, because the owner's lease alone lasts longer.
const TIGHT_LOSS_SECONDS: u32 = owners::COPY_EVERY_SECONDS;

pub(super) struct Plan {
    pub(super) nodes: Vec<NodePlan>,
    pub(super) workloads: Vec<WorkloadPlan>,
    /// Whether plain nodes become relays only after the workloads have started. This makes the leases switch voters.
    pub(super) has_late_relays: bool,
    pub(super) earlier: Option<Earlier>,
    pub(super) firewall: Option<Firewall>,
    pub(super) loss: Loss,
}

/// A plain node that stops reaching some relays once the workloads run. It still reaches a control node.
pub(super) struct Firewall {
    pub(super) node: usize,
    pub(super) blocked: Vec<usize>,
}

/// The first three nodes are control nodes, as `setup` makes them.
pub(super) struct NodePlan {
    pub(super) host: &'static str,
    pub(super) site: &'static str,
    /// Whether a plain node is made a relay, as `workload check` advises.
    pub(super) becomes_relay: bool,
}

pub(super) struct WorkloadPlan {
    pub(super) name: Name,
    pub(super) policy: Policy,
    /// The nodes that the workload lists. Empty if it may run on any node.
    pub(super) on: Vec<usize>,
    /// The nodes whose programs connect to it.
    pub(super) consumers: Vec<usize>,
    /// The port of its replicas.
    pub(super) port: u16,
    pub(super) has_data: bool,
    /// The data loss limit for automatic promotion, if that is enabled.
    pub(super) max_loss_seconds: Option<u32>,
}

/// An event that happened to a node some time before the operator's query.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Earlier {
    Crash(usize),
    Drain(usize),
}

#[derive(Clone, Copy)]
pub(super) enum Loss {
    Host(&'static str),
    Site(&'static str),
    ControlNodes,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x7375_7276_6976_616C);
        // Take the larger of two draws, because the smallest fleets have few distinct cases.
        let count = usize::max(rng.random_range(1..=NODES_MAX), rng.random_range(1..=NODES_MAX));
        let has_sites = rng.random_bool(0.5);
        let nodes = draw_nodes(&mut rng, count, has_sites);
        let workloads = draw_workloads(&mut rng, count);

        // With fewer nodes, a crash could leave no leader to query.
        let mut earlier = None;
        if count >= CONTROLS && rng.random_ratio(1, 3) {
            let index = rng.random_range(0..count);
            earlier = Some(if rng.random_bool(0.5) { Earlier::Crash(index) } else { Earlier::Drain(index) });
        }
        let chosen = &nodes[rng.random_range(0..count)];
        let loss = match rng.random_range(0..4) {
            0 => Loss::ControlNodes,
            1 | 2 if has_sites => Loss::Site(chosen.site),
            _ => Loss::Host(chosen.host),
        };
        let has_late_relays = nodes.iter().any(|node| node.becomes_relay) && rng.random_bool(0.5);
        let mut plan = Self { nodes, workloads, has_late_relays, earlier, firewall: None, loss };
        if earlier.is_none() && rng.random_bool(0.5) {
            plan.draw_firewall(&mut rng);
        }
        plan
    }

    /// Adds a firewall if the fleet has a plain node. That node often becomes a consumer, and the loss often hits a
    /// relay that it still reaches, because the firewall would otherwise rarely matter.
    fn draw_firewall(&mut self, rng: &mut StdRng) {
        let is_relay = |index: &usize| is_control(*index) || self.nodes[*index].becomes_relay;
        let (mut relays, mut plain): (Vec<usize>, Vec<usize>) = (0..self.nodes.len()).partition(is_relay);
        plain.shuffle(rng);
        let Some(&node) = plain.first() else { return };
        let reached = relays.remove(rng.random_range(0..CONTROLS));
        relays.shuffle(rng);
        relays.truncate(rng.random_range(1..=relays.len()));
        for workload in self.workloads.iter_mut().filter(|workload| !workload.has_data) {
            if rng.random_bool(0.5) && !workload.consumers.contains(&node) {
                workload.consumers.push(node);
            }
        }
        if rng.random_bool(0.7) {
            self.loss = Loss::Host(self.nodes[reached].host);
        }
        self.firewall = Some(Firewall { node, blocked: relays });
    }

    /// Returns the node that the failure cuts off from the control nodes while they keep their quorum.
    pub(super) fn cut_off_node(&self) -> Option<usize> {
        let firewall = self.firewall.as_ref()?;
        let victims = self.victims();
        let left: Vec<usize> = (0..CONTROLS).filter(|control| !victims.contains(control)).collect();
        let is_cut_off = left.len() > CONTROLS / 2 && left.iter().all(|control| firewall.blocked.contains(control));
        is_cut_off.then_some(firewall.node)
    }

    /// Returns the running nodes that the failure takes down.
    pub(super) fn victims(&self) -> Vec<usize> {
        let mut victims = Vec::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let is_hit = match self.loss {
                Loss::Host(host) => node.host == host,
                Loss::Site(site) => node.site == site,
                Loss::ControlNodes => self.has_running_control(node.host),
            };
            if is_hit && self.runs(index) {
                victims.push(index);
            }
        }
        victims
    }

    /// Whether a node is running at the time of the operator's query.
    fn runs(&self, index: usize) -> bool {
        self.earlier != Some(Earlier::Crash(index))
    }

    fn has_running_control(&self, host: &str) -> bool {
        self.nodes.iter().enumerate().any(|(index, node)| node.host == host && is_control(index) && self.runs(index))
    }
}

impl WorkloadPlan {
    /// The port at which its consumers accept connections.
    pub(super) const fn consumer_port(&self) -> u16 {
        self.port + 1_000
    }
}

fn draw_nodes(rng: &mut StdRng, count: usize, has_sites: bool) -> Vec<NodePlan> {
    let sites = &SITES[..rng.random_range(2..=SITES.len())];
    let mut nodes: Vec<NodePlan> = Vec::new();
    for (index, name) in NAMES.into_iter().enumerate().take(count) {
        let mut host = name;
        let mut site = if has_sites { sites[rng.random_range(0..sites.len())] } else { name };
        let becomes_relay = !is_control(index) && rng.random_bool(0.6);
        // A host has at most one relay, so only a plain node can join another node's host.
        if !is_control(index) && !becomes_relay && rng.random_ratio(1, 3) {
            let neighbour = &nodes[rng.random_range(0..index)];
            host = neighbour.host;
            site = neighbour.site;
        }
        nodes.push(NodePlan { host, site, becomes_relay });
    }
    nodes
}

/// One workload of each mode that the fleet allows, and in half of the fleets one with data.
fn draw_workloads(rng: &mut StdRng, count: usize) -> Vec<WorkloadPlan> {
    let mut modes = vec![("strict", Policy::STRICT), ("available", Policy::AVAILABLE)];
    if count > 1 {
        let replicas = rng.random_range(2..=count.min(LISTED_MAX)) as u32;
        modes.push(("replicated", Policy { replicas, ..Policy::STRICT }));
    }
    let mut workloads = Vec::new();
    for (port, (name, policy)) in (8_080..).zip(modes) {
        let on = if rng.random_bool(0.5) { Vec::new() } else { draw_list(rng, count, policy) };
        let consumer_count = rng.random_range(0..=2);
        workloads.push(WorkloadPlan {
            name: name.parse().expect("valid name"),
            policy,
            on,
            consumers: draw_distinct(rng, count, consumer_count),
            port,
            has_data: false,
            max_loss_seconds: None,
        });
    }
    if rng.random_bool(0.5) {
        let on = draw_list(rng, count, Policy::STRICT);
        let max_loss_seconds = match rng.random_range(0..4) {
            _ if on.len() == 1 => None,
            0 => None,
            1 => Some(TIGHT_LOSS_SECONDS),
            _ => Some(GENEROUS_LOSS_SECONDS),
        };
        workloads.push(WorkloadPlan {
            name: owners::name(),
            policy: Policy::STRICT,
            on,
            consumers: Vec::new(),
            port: 0,
            has_data: true,
            max_loss_seconds,
        });
    }
    workloads
}

/// A list of nodes that the cluster accepts. A strict workload may list several only where relays can vote on it.
fn draw_list(rng: &mut StdRng, count: usize, policy: Policy) -> Vec<usize> {
    let longest = if policy.has_lease() && count < VOTERS_MIN { 1 } else { count.min(LISTED_MAX) };
    let length = rng.random_range(policy.replicas as usize..=longest);
    draw_distinct(rng, count, length)
}

/// Picks up to `length` distinct nodes.
fn draw_distinct(rng: &mut StdRng, count: usize, length: usize) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..count).collect();
    indexes.shuffle(rng);
    indexes.truncate(length);
    indexes
}

fn names(indexes: &[usize]) -> Vec<&'static str> {
    indexes.iter().map(|index| NAMES[*index]).collect()
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, node) in self.nodes.iter().enumerate() {
            let role = match (is_control(index), node.becomes_relay) {
                (true, _) => "control node",
                (false, true) => "relay",
                (false, false) => "plain node",
            };
            writeln!(f, "  {role} {}, on the host {} of the site {}", NAMES[index], node.host, node.site)?;
        }
        for workload in &self.workloads {
            let on = if workload.on.is_empty() { vec!["any"] } else { names(&workload.on) };
            write!(f, "  workload {}: {} on {on:?}", workload.name, workload.policy.replicas)?;
            if workload.has_data {
                writeln!(f, ", with data and --max-loss {:?}", workload.max_loss_seconds)?;
            } else {
                writeln!(f, ", reached from {:?}", names(&workload.consumers))?;
            }
        }
        if self.has_late_relays {
            writeln!(f, "  the relays were added after the workloads")?;
        }
        match self.earlier {
            Some(Earlier::Crash(index)) => writeln!(f, "  earlier, {} crashed", NAMES[index])?,
            Some(Earlier::Drain(index)) => writeln!(f, "  earlier, {} was drained", NAMES[index])?,
            None => {}
        }
        if let Some(Firewall { node, blocked }) = &self.firewall {
            writeln!(f, "  a firewall keeps {} from reaching {:?}", NAMES[*node], names(blocked))?;
        }
        match self.loss {
            Loss::Host(host) => write!(f, "  the loss: the host {host}")?,
            Loss::Site(site) => write!(f, "  the loss: the site {site}")?,
            Loss::ControlNodes => write!(f, "  the loss: the control nodes")?,
        }
        write!(f, ", with the nodes {:?}", names(&self.victims()))
    }
}
