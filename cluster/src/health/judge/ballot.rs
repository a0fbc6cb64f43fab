//! Builds the input of the vote: indexes for probers and servers, each prober's opinions, and the known state of each
//! server.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{behavior::Turn, collect::Collect, time::MonotonicTime};

use super::{Agreed, Judge, LastVote, memory::ProbeMemory};
use crate::{
    failure_domain::{self, FailureDomain, Membership},
    health::{sample::Sampler, server::ServerRecord},
    id::{Name, NodeId},
    vote::{self, Ballot, Group, Judgement, Subject, Verdict},
};

/// The indexes by which the vote refers to nodes, servers, zones and failure domains.
pub(super) struct VoteIndex<'a> {
    pub(super) servers: Vec<(&'a Name, &'a ServerRecord)>,
    pub(super) nodes: Vec<NodeId>,
    zones: Vec<&'a Name>,
    /// The failure domains of the nodes, followed by those of the servers.
    domains: Vec<&'a FailureDomain>,
    /// How these domains overlap.
    memberships: Vec<Membership>,
}

impl<'a> VoteIndex<'a> {
    pub(super) fn new(agreed: &'a Agreed) -> Self {
        let nodes: BTreeMap<NodeId, &FailureDomain> =
            agreed.nodes.iter().map(|(node, (_, domain))| (*node, domain)).collect_map();
        let servers: Vec<_> = agreed.servers.iter().collect();
        let server_domains = servers.iter().map(|(_, record)| record.domain(&nodes));
        let domains: Vec<&FailureDomain> = nodes.values().copied().chain(server_domains).collect();
        let verdicts = servers.iter().filter_map(|(_, record)| record.verdict.as_ref());
        let accusers = verdicts.flat_map(|verdict| verdict.accusers.iter().flatten());
        let marks = servers.iter().filter_map(|(_, record)| record.mark.as_ref());
        let accusers = accusers.chain(marks.flat_map(|mark| mark.bad_addresses.values().flatten().flatten()));
        let zones: BTreeSet<&Name> =
            domains.iter().filter_map(|domain| domain.zone.as_ref()).chain(accusers).collect_set();
        Self {
            nodes: nodes.into_keys().collect(),
            zones: zones.into_iter().collect(),
            memberships: failure_domain::groups(&domains),
            domains,
            servers,
        }
    }

    fn zone(&self, zone: &Name) -> Option<usize> {
        self.zones.binary_search(&zone).ok()
    }

    /// Returns the group for a zone name. `None` means all probers.
    pub(super) fn group(&self, zone: Option<&Name>) -> Option<Group> {
        match zone {
            Some(zone) => self.zone(zone).map(Group::Zone),
            None => Some(Group::Everyone),
        }
    }

    pub(super) fn group_name(&self, group: Group) -> Option<Name> {
        match group {
            Group::Zone(zone) => Some(self.zones[zone].clone()),
            Group::Everyone => None,
        }
    }

    /// Converts the vote's result back to names, for display.
    pub(super) fn describe(&self, ballots: &[Ballot], judgement: &Judgement) -> LastVote {
        let mut last = LastVote::default();
        for (node, ballot) in self.nodes.iter().zip(ballots) {
            for (server, opinion) in &ballot.opinions {
                last.opinions.entry(self.servers[*server].0.clone()).or_default().insert(*node, *opinion);
            }
        }
        for ((name, _), finding) in self.servers.iter().zip(&judgement.findings) {
            if finding.no_data {
                last.no_data.insert((*name).clone());
            }
            if finding.checkers_disagree {
                last.disputed.insert((*name).clone());
            }
        }
        last.discarded = judgement.discarded.iter().map(|(prober, doubt)| (self.nodes[*prober], *doubt)).collect_map();
        last
    }
}

impl Agreed {
    /// Counts the independent probers of each server. A server with too few can never be found unreachable.
    #[must_use]
    pub fn independent_probers(&self) -> BTreeMap<Name, usize> {
        let numbers = VoteIndex::new(self);
        let domains: Vec<_> = self.nodes.iter().map(|(node, (_, domain))| (*node, domain)).collect();
        let sampler = Sampler::new(&domains);
        let count = |(number, (name, record)): (usize, &(&Name, &ServerRecord))| {
            let related = &numbers.memberships[numbers.nodes.len() + number].related;
            let eligible_voter = |(node, membership): (&NodeId, &Membership)| {
                let is_prober = record.spec.node != Some(*node) && self.is_prober(&sampler, *node, name);
                membership.group.filter(|group| is_prober && !membership.is_link && !related.contains(group))
            };
            let voices: BTreeSet<usize> =
                numbers.nodes.iter().zip(&numbers.memberships).filter_map(eligible_voter).collect_set();
            ((*name).clone(), voices.len())
        };
        numbers.servers.iter().enumerate().map(count).collect_map()
    }
}

impl Judge {
    pub(super) fn ballots(&self, turn: Turn, numbers: &VoteIndex<'_>) -> Vec<Ballot> {
        let index_of = |node: &NodeId| numbers.nodes.binary_search(node).ok();
        // A service that is known to be down gives no information about the network path to its host.
        let host = |(name, record): &(&Name, &ServerRecord)| {
            let index = index_of(&record.spec.node?)?;
            if self.is_healthy(name, record) == Some(false) { None } else { Some(index) }
        };
        let host_of: Vec<Option<usize>> = numbers.servers.iter().map(host).collect();
        let ballot = |(number, node): (usize, &NodeId)| {
            let memory = self.probers.get(node);
            let opinion = |(server, (name, record)): (usize, &(&Name, &ServerRecord))| {
                // A node's check of its own service is a self-report, not a vote.
                let probes = memory?.probes.get(*name)?;
                if record.spec.node == Some(*node) {
                    return None;
                }
                let probes = Some(probes).filter(|probes| probes.changed == record.changed)?.probes(turn.now);
                Some((server, vote::opinion(&probes, record.times_hidden(turn.wall), &self.agreed.rules)?))
            };
            let opinions: Vec<_> = numbers.servers.iter().enumerate().filter_map(opinion).collect();
            let is_lossy =
                |server: &usize| self.probes(*node, numbers.servers[*server].0).is_some_and(ProbeMemory::is_lossy);
            let mut hosts = BTreeMap::new();
            for (host, opinion) in opinions.iter().filter_map(|(server, opinion)| Some((host_of[*server]?, opinion))) {
                *hosts.entry(host).or_insert(false) |= opinion.is_reached();
            }
            Ballot {
                hosts,
                sessions: memory.into_iter().flat_map(|memory| &memory.sessions).filter_map(index_of).collect_set(),
                domain: numbers.memberships[number].group,
                links_domains: numbers.memberships[number].is_link,
                zone: numbers.domains[number].zone.as_ref().and_then(|zone| numbers.zone(zone)),
                is_checker: self.agreed.is_checker(*node),
                is_late: memory.is_some_and(|memory| memory.is_late),
                lossy: opinions.iter().map(|(server, _)| *server).filter(is_lossy).collect_set(),
                opinions,
            }
        };
        numbers.nodes.iter().enumerate().map(ballot).collect()
    }

    pub(super) fn subjects(&self, now: MonotonicTime, numbers: &VoteIndex<'_>) -> Vec<Subject> {
        let subject = |(number, (name, record)): (usize, &(&Name, &ServerRecord))| {
            let own = record.spec.node.map(|node| self.probers.get(&node));
            let verdict = record.verdict.as_ref();
            let index = numbers.nodes.len() + number;
            Subject {
                related: numbers.memberships[index].related.clone(),
                zone: numbers.domains[index].zone.as_ref().and_then(|zone| numbers.zone(zone)),
                is_checker: record.spec.checker,
                is_healthy: self.is_healthy(name, record),
                // A node that has not reported in this term has been silent since the term started.
                silent_for: own.map(|own| now.duration_since(own.map_or(self.since, |own| own.heard))),
                verdict: verdict.map(|verdict| verdict.verdict),
                accusers: verdict
                    .iter()
                    .flat_map(|verdict| &verdict.accusers)
                    .filter_map(|zone| numbers.group(zone.as_ref()))
                    .collect(),
            }
        };
        numbers.servers.iter().enumerate().map(subject).collect()
    }

    /// Returns the last health report from the server's own node. An unavailable server stays unavailable until a
    /// healthy report arrives, even across a leader change (MH-22).
    fn is_healthy(&self, name: &Name, record: &ServerRecord) -> Option<bool> {
        let probes = self.probes(record.spec.node?, name);
        let reported = probes.filter(|probes| probes.changed == record.changed).and_then(|probes| probes.is_healthy);
        let was_unavailable = record.verdict.as_ref().is_some_and(|verdict| verdict.verdict == Verdict::Unavailable);
        reported.or(was_unavailable.then_some(false))
    }
}
