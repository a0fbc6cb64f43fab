//! DNS failover for ingress nodes. It tracks their addresses, decides which nodes probe them, and selects the addresses
//! for each host name.
//!
//! The leader's part is in [`publisher`].

use core::net::{IpAddr, SocketAddr};
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{codec::Since, collect::Collect};
use serde::{Deserialize, Serialize};

use super::limits::{INGRESS_PROBERS, NAME_ADDRESSES_MAX};
use crate::{
    capability::{Applied, ClusterInfo, IngressNames, NameIngress},
    id::NodeId,
    printable::some,
};

pub mod publisher;

/// The nodes that are involved in DNS.
pub type DnsNodes = BTreeMap<NodeId, DnsNode>;

/// The addresses of each name. No set is empty.
pub type NameLists = BTreeMap<String, BTreeSet<IpAddr>>;

/// A node's DNS record in the cluster state. It outlives the node's reports, because a dead host sends none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsNode {
    /// The addresses at which clients reach the node's ingress. Empty while the node serves no name.
    pub addresses: BTreeMap<SocketAddr, AddressState>,
    pub has_command: bool,
    pub has_responder: bool,
    /// The port for plain HTTP, if `addresses` has every IP address with both that port and the TLS port.
    #[serde(default, with = "Since::<5>")]
    pub plain_port: Option<u16>,
    /// Whether failing probes mean that clients fail too. It is set when a prober reaches the ingress, and cleared when
    /// a client passes a firewall that blocks the probers.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub is_public: bool,
}

impl DnsNode {
    /// Whether the node is running, but probers reach none of its addresses.
    fn is_unreached(&self) -> bool {
        !self.addresses.is_empty() && self.addresses.values().all(|state| *state == AddressState::Unreached)
    }

    /// Whether probers no longer reach the ingress, and nothing shows that clients still do.
    fn is_blocked(&self) -> bool {
        self.is_public && self.is_unreached()
    }

    /// Whether the clients of a name connect to this address of the node.
    #[must_use]
    pub fn is_used_by(&self, ingress: NameIngress, address: SocketAddr) -> bool {
        match self.plain_port {
            Some(plain) if ingress.is_secure => address.port() != plain,
            Some(plain) => address.port() == plain,
            None => true,
        }
    }
}

/// The verdict on an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressState {
    Reached,
    /// The node is running, but probes of the address fail or have not succeeded yet.
    Unreached,
    /// The address is not reached, and the node has stopped reporting.
    Dead,
    /// The address is reached, but the node has stopped reporting and no other node has a circuit to it. It accepts
    /// requests that it cannot forward. Since format level 5.
    Isolated,
}

impl AddressState {
    /// Orders the verdicts from best to worst.
    const fn rank(self) -> u8 {
        match self {
            Self::Reached => 0,
            Self::Unreached => 1,
            Self::Isolated => 2,
            Self::Dead => 3,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressView {
    /// The addresses that the node probes.
    pub targets: BTreeSet<SocketAddr>,
    /// Set only for nodes that run a DNS responder.
    pub names: NameLists,
    /// Whether the node should report that a client has connected, because probers cannot reach its ingress.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub awaits_client: bool,
}

/// A node's report for DNS failover. It has no counters or timestamps, so it adds nothing to report deltas while
/// everything is healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressReport {
    /// The addresses at which clients reach the node's ingress. Empty until the node knows them.
    pub addresses: BTreeSet<SocketAddr>,
    pub has_command: bool,
    pub has_responder: bool,
    /// Whether the node reaches each address that it probes. An address is omitted while its latest probes disagree.
    pub reaches: BTreeMap<SocketAddr, bool>,
    /// Why the DNS command is failing, if the node is the leader.
    pub failure: Option<String>,
    /// The port for plain HTTP, if `addresses` has the TLS port.
    #[serde(default, with = "Since::<5>")]
    pub plain_port: Option<u16>,
    /// Why the node's DNS responder cannot listen.
    #[serde(default, with = "Since::<5>")]
    pub responder_failure: Option<String>,
    /// Whether a client has connected since the node's view asked for one.
    #[doc(hidden)]
    #[serde(default, with = "Since::<5>")]
    pub has_new_client: bool,
}

/// Whether clients on the internet cannot reach the address.
#[must_use]
pub const fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_private() || ip.is_loopback() || matches!(ip.octets(), [100, 64..=127, ..]),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback(),
    }
}

/// Whether the address may appear in a DNS record. Nodes never probe other addresses, whatever a peer reports.
#[must_use]
pub const fn is_publishable(ip: IpAddr) -> bool {
    let is_special = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.to_ipv4_mapped().is_some(),
    };
    !is_special && !ip.is_unspecified() && !ip.is_multicast()
}

/// Returns the addresses that `prober` probes, each with its node. They belong to the next few ingress nodes in a ring
/// ordered by node id. Each address family has its own ring, because a host without IPv6 would fail to reach every IPv6
/// address.
fn targets(nodes: &DnsNodes, prober: NodeId) -> Vec<(NodeId, SocketAddr)> {
    let mut targets = Vec::new();
    for is_ipv4 in [true, false] {
        let has_family = |node: &DnsNode| node.addresses.keys().any(|address| address.is_ipv4() == is_ipv4);
        if !nodes.get(&prober).is_some_and(has_family) {
            continue;
        }
        let ring = nodes.range(prober..).skip(1).chain(nodes.range(..prober));
        for (id, node) in ring.filter(|(_, node)| has_family(node)).take(INGRESS_PROBERS) {
            let addresses = node.addresses.keys().filter(|address| address.is_ipv4() == is_ipv4);
            targets.extend(addresses.map(|address| (*id, *address)));
        }
    }
    targets
}

/// Returns the addresses to publish for a name. It picks the best available class, so the list is never empty (MH-21).
/// `serving` has the nodes that serve the name.
#[must_use]
pub fn listed(nodes: &DnsNodes, serving: &BTreeMap<NodeId, NameIngress>) -> BTreeSet<IpAddr> {
    let mut candidates = Vec::new();
    for (id, ingress) in serving {
        let Some(node) = nodes.get(id) else { continue };
        for (address, state) in node.addresses.iter().filter(|(address, _)| node.is_used_by(*ingress, **address)) {
            // If an isolated node runs the name's only backend, it is the only node that can still serve the name.
            let still_serves = *state == AddressState::Isolated && !ingress.needs_peers;
            let state = if still_serves { AddressState::Reached } else { *state };
            candidates.push((state, ingress.is_drained, address.ip()));
        }
    }
    // Many clients have no IPv6, so a name must not lose all its A records because only IPv6 is reachable.
    if !candidates.iter().any(|(state, _, ip)| ip.is_ipv4() && *state == AddressState::Reached) {
        for (state, _, ip) in &mut candidates {
            if ip.is_ipv4() && *state == AddressState::Unreached {
                *state = AddressState::Reached;
            }
        }
    }
    let best = candidates.iter().map(|(state, is_drained, _)| (state.rank(), *is_drained)).min();
    candidates.retain(|(state, is_drained, _)| Some((state.rank(), *is_drained)) == best);
    candidates.into_iter().map(|(_, _, ip)| ip).take(NAME_ADDRESSES_MAX).collect_set()
}

/// Whether probers reach at least one ingress address.
#[doc(hidden)]
#[must_use]
pub fn is_any_reached(nodes: &DnsNodes) -> bool {
    nodes.values().flat_map(|node| node.addresses.values()).any(|state| *state == AddressState::Reached)
}

/// Returns the node's addresses that clients probably cannot reach: either the node is blocked, or the address was
/// removed from a name. Other addresses that probers cannot reach may be behind a firewall that admits only a CDN.
#[doc(hidden)]
#[must_use]
pub fn unreached(nodes: &DnsNodes, names: &IngressNames, id: NodeId) -> Vec<SocketAddr> {
    let mut found = Vec::new();
    let Some(node) = nodes.get(&id) else { return found };
    for (address, verdict) in &node.addresses {
        if *verdict != AddressState::Unreached {
            continue;
        }
        let mut own = names.values().filter(|serving| {
            serving.get(&id).is_some_and(|ingress| !ingress.is_drained && node.is_used_by(*ingress, *address))
        });
        let is_any_reached = is_any_reached(nodes);
        let is_removed = |serving| is_any_reached && !listed(nodes, serving).contains(&address.ip());
        if own.any(|serving| node.is_blocked() || is_removed(serving)) {
            found.push(*address);
        }
    }
    found
}

/// Returns the names that clients cannot reach, because an address is [`unreached`] and no other address can replace
/// it.
#[doc(hidden)]
#[must_use]
pub fn blocked_names<'a>(nodes: &DnsNodes, names: &'a IngressNames) -> BTreeSet<&'a str> {
    let blocked: BTreeSet<SocketAddr> = nodes.keys().flat_map(|id| unreached(nodes, names, *id)).collect_set();
    let is_blocked = |serving: &BTreeMap<NodeId, NameIngress>| {
        let mut has_blocked_address = false;
        for (id, ingress) in serving {
            let Some(node) = nodes.get(id).filter(|node| !node.addresses.is_empty()) else { return false };
            for (address, state) in node.addresses.iter().filter(|(address, _)| node.is_used_by(*ingress, **address)) {
                match state {
                    AddressState::Unreached if blocked.contains(address) => has_blocked_address = true,
                    AddressState::Unreached if ingress.is_drained => {}
                    AddressState::Dead => {}
                    AddressState::Reached | AddressState::Unreached | AddressState::Isolated => return false,
                }
            }
        }
        has_blocked_address
    };
    names.iter().filter(|(_, serving)| is_blocked(serving)).map(|(name, _)| name.as_str()).collect_set()
}

fn lists(nodes: &DnsNodes, names: &IngressNames) -> NameLists {
    let lists = names.iter().map(|(name, serving)| (name.clone(), listed(nodes, serving)));
    lists.filter(|(_, addresses)| !addresses.is_empty()).collect_map()
}

pub(super) fn view(nodes: &DnsNodes, node: NodeId, cluster: &dyn ClusterInfo) -> IngressView {
    let has_responder = nodes.get(&node).is_some_and(|own| own.has_responder);
    let is_unreached = nodes.get(&node).is_some_and(DnsNode::is_unreached);
    IngressView {
        awaits_client: is_unreached && nodes.values().any(DnsNode::is_blocked),
        targets: targets(nodes, node).into_iter().map(|(_, address)| address).collect_set(),
        names: if has_responder { lists(nodes, &cluster.ingress_names()) } else { NameLists::new() },
    }
}

/// Applies the leader's findings.
pub(super) fn replace(nodes: &mut DnsNodes, found: DnsNodes, cluster: &dyn ClusterInfo) -> Applied {
    if *nodes == found {
        return Applied::Unchanged;
    }
    let mut audit_lines = Vec::new();
    for (id, node) in &found {
        let Some(name) = cluster.node_name(*id) else { continue };
        for (address, state) in &node.addresses {
            let Some(before) = nodes.get(id).and_then(|known| known.addresses.get(address)) else { continue };
            let is_reached = *state == AddressState::Reached;
            if is_reached != (*before == AddressState::Reached) {
                let what = match state {
                    AddressState::Reached => "reached",
                    AddressState::Unreached | AddressState::Dead => "not reached",
                    AddressState::Isolated => "cut off from the cluster",
                };
                audit_lines.push(format!("the ingress of {name} is {what} at {address}"));
            }
        }
    }
    *nodes = found;
    if audit_lines.is_empty() { Applied::Changed { audit: None } } else { Applied::Found { audit: some(audit_lines) } }
}

#[cfg(test)]
mod tests {
    use super::{
        AddressState::{Dead, Isolated, Reached, Unreached},
        *,
    };

    fn node(ip: &str, state: AddressState) -> DnsNode {
        DnsNode { addresses: [(SocketAddr::new(ip.parse().unwrap(), 443), state)].into(), ..DnsNode::default() }
    }

    #[test]
    fn name_lists_its_best_addresses_and_is_never_empty() {
        let ips = ["192.0.2.1", "192.0.2.2", "2001:db8::3"];
        for (states, drained, expected) in [
            ([Reached, Reached, Reached], None, vec![0, 1, 2]),
            ([Dead, Reached, Unreached], None, vec![1]),
            ([Reached, Reached, Reached], Some(0), vec![1, 2]),
            ([Reached, Unreached, Dead], Some(0), vec![0]),
            ([Unreached, Dead, Reached], None, vec![0, 2]),
            ([Dead, Dead, Dead], None, vec![0, 1, 2]),
            ([Isolated, Reached, Reached], None, vec![1, 2]),
            ([Isolated, Dead, Dead], None, vec![0]),
        ] {
            let nodes = (0..3).map(|at| (NodeId(at as u64), node(ips[at], states[at]))).collect_map();
            let ingress = |id| NameIngress { is_drained: drained == Some(id), is_secure: true, needs_peers: true };
            let serving = (0..3).map(|id| (NodeId(id), ingress(id))).collect_map();
            let expected = expected.into_iter().map(|at: usize| ips[at].parse::<IpAddr>().unwrap()).collect_set();
            assert_eq!(listed(&nodes, &serving), expected, "{states:?} {drained:?}");
        }
    }

    #[test]
    fn name_is_blocked_if_its_only_ingress_is_unreached_while_another_is_reached() {
        let serving = |ids: &[u64]| ids.iter().map(|id| (NodeId(*id), NameIngress::default())).collect_map();
        let names = [("shared.test".to_owned(), serving(&[1, 2])), ("solo.test".to_owned(), serving(&[2]))].into();
        for (first, second, expected) in [
            (Reached, Unreached, vec!["solo.test"]),
            (Reached, Reached, vec![]),
            (Unreached, Reached, vec![]),
            // The firewalls may admit only a CDN.
            (Unreached, Unreached, vec![]),
        ] {
            let nodes = [(NodeId(1), node("192.0.2.1", first)), (NodeId(2), node("192.0.2.2", second))].into();
            assert_eq!(Vec::from_iter(blocked_names(&nodes, &names)), expected, "{first:?} {second:?}");
        }
    }

    #[test]
    fn name_is_blocked_if_probers_no_longer_reach_any_of_its_nodes() {
        for (what, states, is_public, drained, is_blocked) in [
            ("every ingress was reached earlier", [Unreached, Unreached], true, None, true),
            ("the firewalls admit only a CDN", [Unreached, Unreached], false, None, false),
            ("the other node is dead", [Unreached, Dead], true, None, true),
            ("the other node is drained", [Unreached, Unreached], true, Some(1), true),
            ("the other node is reached", [Unreached, Reached], true, None, false),
            ("dead nodes are a different problem", [Dead, Dead], true, None, false),
        ] {
            let record = |id: u64| DnsNode { is_public, ..node(&format!("192.0.2.{id}"), states[id as usize]) };
            let nodes = (0..2).map(|id| (NodeId(id), record(id))).collect_map();
            let ingress = |id| NameIngress { is_drained: drained == Some(id), ..NameIngress::default() };
            let names = [("shop.test".to_owned(), (0..2).map(|id| (NodeId(id), ingress(id))).collect_map())].into();
            assert_eq!(blocked_names(&nodes, &names).contains("shop.test"), is_blocked, "{what}");
        }
    }

    #[test]
    fn isolated_node_stays_listed_if_it_runs_the_only_backend() {
        let nodes = [(NodeId(1), node("192.0.2.1", Isolated)), (NodeId(2), node("192.0.2.2", Reached))].into();
        let forwarding = NameIngress { needs_peers: true, ..NameIngress::default() };
        let serving = [(NodeId(1), NameIngress::default()), (NodeId(2), forwarding)].into();
        assert_eq!(listed(&nodes, &serving).len(), 2);
    }

    #[test]
    fn name_is_judged_by_the_port_of_its_scheme() {
        let ip = |host| IpAddr::from([192, 0, 2, host]);
        let with_ports = |host, plain, secure| {
            let addresses = [(SocketAddr::new(ip(host), 80), plain), (SocketAddr::new(ip(host), 443), secure)].into();
            (NodeId(host.into()), DnsNode { addresses, plain_port: Some(80), ..DnsNode::default() })
        };
        let nodes = [with_ports(1, Unreached, Reached), with_ports(2, Reached, Unreached)].into();
        for (is_secure, expected) in [(true, 1), (false, 2)] {
            let ingress = NameIngress { is_secure, ..NameIngress::default() };
            let serving = [(NodeId(1), ingress), (NodeId(2), ingress)].into();
            assert_eq!(listed(&nodes, &serving), [ip(expected)].into(), "secure: {is_secure}");
        }
    }

    #[test]
    fn a_node_probes_a_few_addresses_of_its_own_family() {
        let mut nodes = (0..500).map(|id| (NodeId(id), node("192.0.2.1", Reached))).collect_map();
        nodes.insert(NodeId(1), node("2001:db8::1", Reached));
        let probed = |prober| targets(&nodes, NodeId(prober)).iter().map(|(id, _)| id.0).collect::<Vec<_>>();
        assert_eq!(probed(498), [499, 0, 2, 3, 4]);
        assert!(probed(1).is_empty());
    }
}
