//! Decides which nodes probe which servers. In a small cluster, every node probes every server. In a large cluster,
//! each server gets a sample of probers (MH-2).

use std::collections::BTreeMap;

use postroad_core::collect::Collect;

use super::limits::{EVERYONE_PROBES_MAX, PROBERS, PROBERS_PER_ZONE};
use crate::{
    failure_domain::FailureDomain,
    id::{Name, NodeId},
};

/// Chooses each server's probers from the cluster's nodes. Nodes are ordered by a hash for each server, so that adding
/// or removing a node changes few samples.
#[derive(Debug)]
pub struct Sampler {
    /// Each node with the index of its zone.
    nodes: BTreeMap<NodeId, usize>,
    /// How many nodes each zone has.
    zones: Vec<usize>,
}

impl Sampler {
    /// Creates a sampler for these nodes.
    #[must_use]
    pub fn new(domains: &[(NodeId, &FailureDomain)]) -> Self {
        let mut numbers = BTreeMap::new();
        let mut zones = Vec::new();
        let mut number = |domain: &FailureDomain| {
            let next = numbers.len();
            let number = *numbers.entry(domain.zone.clone()).or_insert(next);
            zones.resize(numbers.len(), 0);
            zones[number] += 1;
            number
        };
        let nodes = domains.iter().map(|(node, domain)| (*node, number(domain))).collect_map();
        Self { nodes, zones }
    }

    /// Whether `node` probes the server that runs on the node `own`. In a large cluster, the probers are the first
    /// three nodes of each zone, followed by further nodes until there are ten.
    #[must_use]
    pub fn is_prober(&self, node: NodeId, server: &Name, own: Option<NodeId>) -> bool {
        let Some(zone) = self.nodes.get(&node) else { return false };
        if own == Some(node) {
            return false;
        }
        if self.nodes.len() <= EVERYONE_PROBES_MAX {
            return true;
        }
        let seed = hash(server);
        let place = mix(seed, node);
        let mut before = vec![0; self.zones.len()];
        for (other, zone) in self.nodes.iter().filter(|(other, _)| Some(**other) != own) {
            before[*zone] += usize::from(mix(seed, *other) < place);
        }
        if before[*zone] < PROBERS_PER_ZONE {
            return true;
        }
        let own_zone = own.and_then(|own| self.nodes.get(&own));
        let sizes = self.zones.iter().enumerate().map(|(zone, size)| size - usize::from(own_zone == Some(&zone)));
        let zone_probers: usize = sizes.map(|size| size.min(PROBERS_PER_ZONE)).sum();
        let further_before: usize = before.iter().map(|before| before.saturating_sub(PROBERS_PER_ZONE)).sum();
        zone_probers + further_before < PROBERS
    }
}

/// FNV-1a (Fowler, Noll, Vo) over the name.
fn hash(name: &Name) -> u64 {
    name.as_str()
        .bytes()
        .fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01B3))
}

/// Returns a node's sort key in a server's order.
const fn mix(seed: u64, node: NodeId) -> (u64, NodeId) {
    // SplitMix64's finalizer (Steele, Lea, Flood 2014).
    let mut bits = seed ^ node.0.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    (bits ^ (bits >> 31), node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        text.parse().unwrap()
    }

    fn probers(nodes: u64, zones: u64, server: &str) -> Vec<NodeId> {
        let domains: Vec<FailureDomain> = (0..nodes)
            .map(|node| FailureDomain { zone: Some(name(&format!("z{}", node % zones))), ..FailureDomain::default() })
            .collect();
        let domains: Vec<_> = (0..nodes).map(NodeId).zip(&domains).collect();
        let sampler = Sampler::new(&domains);
        let server = name(server);
        (0..nodes).map(NodeId).filter(|node| sampler.is_prober(*node, &server, Some(NodeId(7)))).collect()
    }

    // MH-2, with `prober_samples_are_stable_and_evenly_spread`,
    // `probe_of_unresponsive_server_reports_step_that_timed_out`,
    // `most_probes_resume_the_last_session` and
    // `postgresql_probes_are_rarely_logged_and_fail_while_sessions_are_rejected`.
    #[test]
    fn every_server_has_enough_probers_of_each_zone() {
        assert_eq!(probers(30, 3, "fra").len(), 29, "expected every node except the server's own");
        for (zones, expected) in [(1, 10), (3, 10), (4, 12), (8, 24)] {
            for server in ["fra", "ams", "nyc-1", "nyc-2"] {
                let chosen = probers(200, zones, server);
                assert_eq!(chosen.len(), expected, "{server} with {zones} zones");
                for zone in 0..zones {
                    assert!(chosen.iter().filter(|node| node.0 % zones == zone).count() >= PROBERS_PER_ZONE);
                }
                assert!(!chosen.contains(&NodeId(7)));
            }
        }
    }

    // Adding a node changes at most one prober per sample, and changes only a few samples.
    #[test]
    fn prober_samples_are_stable_and_evenly_spread() {
        let mut changed = 0;
        let mut load = BTreeMap::new();
        for server in 0..200 {
            let server = format!("server-{server}");
            let before = probers(200, 4, &server);
            let after = probers(201, 4, &server);
            let gone = before.iter().filter(|node| !after.contains(node)).count();
            assert!(gone <= 1, "{gone} probers of {server} changed");
            changed += gone;
            for node in before {
                *load.entry(node).or_insert(0) += 1;
            }
        }
        assert!(changed <= 25, "{changed} of 200 samples");
        assert!(load.values().all(|servers| *servers <= 30), "{load:?}");
    }
}
