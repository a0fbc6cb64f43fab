//! The failure scenarios that a verdict considers, each with the nodes that fail together.

use std::collections::{BTreeMap, BTreeSet};

use postroad_cluster::mutation::{self, VerdictFault};

use super::facts::{Fleet, Voters};

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Loss<'a> {
    pub(super) name: &'a str,
    nodes: BTreeSet<&'a str>,
}

impl<'a> Loss<'a> {
    const fn new(name: &'a str) -> Self {
        Self { name, nodes: BTreeSet::new() }
    }

    fn add(&mut self, other: &Self) {
        self.nodes.extend(other.nodes.iter().copied());
    }

    pub(super) fn takes(&self, node: &str) -> bool {
        self.nodes.contains(node)
    }

    /// Whether `nodes` is non-empty and all of them would be lost.
    pub(super) fn takes_all(&self, nodes: &[String]) -> bool {
        !nodes.is_empty() && nodes.iter().all(|node| self.takes(node))
    }

    pub(super) fn survivors<'n>(&self, nodes: &'n [String]) -> Vec<&'n str> {
        nodes.iter().map(String::as_str).filter(|node| !self.takes(node)).collect()
    }

    /// Whether at least `needed` of these relays would survive, but the node would reach fewer than that.
    fn cuts_off(&self, fleet: &Fleet, node: &str, relays: &[String], needed: usize) -> bool {
        if !fleet.missed.contains_key(node) {
            return false;
        }
        let left = self.survivors(relays);
        left.len() >= needed && left.iter().filter(|relay| fleet.reaches(node, relay)).count() < needed
    }

    /// Whether a quorum of the voters would remain, but a node could not reach one.
    pub(super) fn cuts_off_from_quorum(&self, fleet: &Fleet, node: &str, voters: &Voters) -> bool {
        self.cuts_off(fleet, node, &voters.working, voters.all / 2 + 1)
    }

    /// Whether a leader would remain, but a node could neither report to it nor receive changes.
    pub(super) fn cuts_off_from_leader(&self, fleet: &Fleet, node: &str) -> bool {
        self.cuts_off(fleet, node, &fleet.control_nodes, 1) && self.minority_left(&fleet.control_voters).is_none()
    }

    /// The number of voters that would remain, if they are not a quorum.
    pub(super) fn minority_left(&self, voters: &Voters) -> Option<usize> {
        let mut left = voters.working.iter().filter(|voter| !self.takes(voter)).count();
        let mut needed = voters.all / 2 + 1;
        match mutation::verdict_fault() {
            Some(VerdictFault::LostVotersCounted) => left = voters.working.len(),
            Some(VerdictFault::EveryVoterNeeded) => needed = voters.all,
            None => {}
        }
        (left < needed).then_some(left)
    }
}

pub(super) struct Losses<'a> {
    pub(super) hosts: BTreeMap<&'a str, Loss<'a>>,
    /// A site with only one host is omitted, because losing it is the same as losing that host.
    pub(super) sites: Vec<Loss<'a>>,
    pub(super) control_nodes: Loss<'a>,
}

impl<'a> Losses<'a> {
    pub(super) fn new(fleet: &'a Fleet) -> Self {
        let mut hosts = BTreeMap::new();
        for node in fleet.nodes.keys() {
            let name = fleet.host_name(node);
            let host = hosts.entry(name).or_insert_with(|| Loss::new(name));
            host.nodes.insert(node.as_str());
        }
        let mut control_nodes = Loss::new("control nodes");
        for node in &fleet.control_nodes {
            if let Some(host) = hosts.get(fleet.host_name(node)) {
                control_nodes.add(host);
            }
        }
        Self { sites: sites(fleet, &hosts), hosts, control_nodes }
    }

    /// The loss of the control nodes together with one more host.
    pub(super) fn control_nodes_and(&self, host: &str) -> Loss<'a> {
        let mut both = self.control_nodes.clone();
        if let Some(host) = self.hosts.get(host) {
            both.add(host);
        }
        both
    }
}

/// Groups the hosts that share a power supply, and those that share a network. `setup` sets both to the site's name.
fn sites<'a>(fleet: &'a Fleet, hosts: &BTreeMap<&'a str, Loss<'a>>) -> Vec<Loss<'a>> {
    let mut by_power = BTreeMap::<&str, BTreeSet<&str>>::new();
    let mut by_network = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (node, domain) in &fleet.nodes {
        let host = fleet.host_name(node);
        if let Some(power) = &domain.power {
            by_power.entry(power.as_str()).or_default().insert(host);
        }
        if let Some(network) = &domain.network {
            by_network.entry(network.as_str()).or_default().insert(host);
        }
    }
    let mut sites = Vec::new();
    for (name, members) in by_power.into_iter().chain(by_network) {
        let mut site = Loss::new(name);
        for host in members.iter().filter_map(|member| hosts.get(member)) {
            site.add(host);
        }
        if members.len() > 1 && !sites.contains(&site) {
            sites.push(site);
        }
    }
    sites
}
