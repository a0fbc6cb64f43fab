//! Votes separately on each address of a server that has several, because network blocking applies to individual
//! addresses (MH-28).

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{Judge, ballot::VoteIndex, memory::ProbeMemory};
use crate::{
    health::{
        limits::{ADDRESSES_PER_SERVER_MAX, UNREACHED_PROBERS_MIN},
        server::BadAddresses,
    },
    id::{Name, NodeId},
    vote::{self, Ballot, Count, Group, Judgement, Opinion, Subject, Verdict},
};

/// The input of the per-address vote, which builds on the per-server vote.
pub(super) struct AddressVote<'a> {
    pub(super) judge: &'a Judge,
    pub(super) now: MonotonicTime,
    pub(super) numbers: &'a VoteIndex<'a>,
    pub(super) ballots: &'a [Ballot],
    pub(super) subjects: &'a [Subject],
    pub(super) judgement: &'a Judgement,
}

type Accusers = Vec<(Group, Count)>;

/// The result of the per-address vote.
#[derive(Default)]
pub(super) struct AddressFindings {
    /// The bad addresses of each server that has no verdict.
    bad: BTreeMap<Name, BadAddresses>,
    /// The servers that are unreachable, with the groups that miss one of their addresses.
    unreachable: Vec<(usize, Accusers)>,
}

impl AddressFindings {
    /// Merges these verdicts into the per-server verdicts, and returns the bad addresses of the remaining servers.
    pub(super) fn amend(self, judgement: &mut Judgement) -> BTreeMap<Name, BadAddresses> {
        for (server, accusers) in self.unreachable {
            let finding = &mut judgement.findings[server];
            finding.by_address = finding.verdict.replace(Verdict::Unreachable).is_none();
            let groups = accusers.into_iter().chain(finding.accusers.iter().copied()).collect_map();
            finding.accusers = groups.into_iter().collect();
        }
        self.bad
    }
}

impl AddressVote<'_> {
    pub(super) fn count(&self) -> AddressFindings {
        let mut found = AddressFindings::default();
        if !self.judge.agreed.records_addresses {
            return found;
        }
        let mut probers = vec![Vec::new(); self.subjects.len()];
        for (prober, (node, ballot)) in self.numbers.nodes.iter().zip(self.ballots).enumerate() {
            for (server, _) in &ballot.opinions {
                probers[*server].push((prober, *node));
            }
        }
        for (server, probers) in probers.iter().enumerate() {
            if matches!(self.judgement.findings[server].verdict, None | Some(Verdict::Unreachable)) {
                self.judge_server(server, probers, &mut found);
            }
        }
        found
    }

    /// Judges the addresses of one server and adds the result to `found`. `probers` are those with a fresh opinion of
    /// it.
    fn judge_server(&self, server: usize, probers: &[(usize, NodeId)], found: &mut AddressFindings) {
        let (name, record) = self.numbers.servers[server];
        let heard: Vec<(usize, &ProbeMemory)> =
            probers.iter().filter_map(|(prober, node)| Some((*prober, self.judge.probes(*node, name)?))).collect();
        let marked = record.mark.as_ref().map(|mark| mark.bad_addresses.clone());
        let before = marked.unwrap_or_else(|| self.addresses_from_verdict(server, &heard));
        let reported = || heard.iter().flat_map(|(_, probes)| &probes.addresses);
        // Forget an address that the name no longer resolves to. A lack of reports is not evidence of that (MH-22).
        let is_known = heard.iter().any(|(_, probes)| probes.last.is_ok());
        let kept = before.keys().copied().filter(|_| !is_known);
        let all: BTreeSet<IpAddr> = reported().map(|(address, _)| *address).chain(kept).collect_set();
        let failing: BTreeSet<IpAddr> =
            reported().filter(|(_, failed)| **failed != 0).map(|(address, _)| *address).collect_set();
        let suspects = all.iter().filter(|address| failing.contains(address) || before.contains_key(address));
        let accused =
            |address: &IpAddr| Some((*address, self.accusers(server, *address, &heard, before.get(address))?));
        let bad = suspects.filter_map(accused).take(ADDRESSES_PER_SERVER_MAX).collect_map();
        let mut accusers: Accusers = bad.values().flatten().copied().collect();
        if self.judgement.findings[server].verdict.is_some() {
            // A group that has stopped reporting upholds the verdict. The other groups stay on record for when it
            // reports again.
            accusers.retain(|(group, _)| self.subjects[server].accusers.contains(group));
            found.unreachable.push((server, accusers));
            return;
        }
        // A prober that reaches the server but lists no addresses may be using an address that is not in this set.
        let is_complete = heard.iter().all(|(_, probes)| probes.last.is_err() || !probes.addresses.is_empty());
        let names = |groups: &Accusers| groups.iter().map(|(group, _)| self.numbers.group_name(*group)).collect();
        let bad: BadAddresses = if bad.len() < all.len() {
            bad.iter().map(|(address, groups)| (*address, names(groups))).collect_map()
        } else if is_known && is_complete && !accusers.is_empty() {
            found.unreachable.push((server, accusers));
            return;
        } else {
            before.into_iter().filter(|(address, _)| record.mark.is_some() && bad.contains_key(address)).collect_map()
        };
        if !bad.is_empty() {
            found.bad.insert(name.clone(), bad);
        }
    }

    /// Reconstructs the bad addresses behind a verdict, which records its groups but not the addresses that each group
    /// missed. Each group keeps accusing the addresses that it currently fails to reach. This prevents a new leader,
    /// which has not seen a run of failures yet, from returning the server to service (MH-22).
    fn addresses_from_verdict(&self, server: usize, heard: &[(usize, &ProbeMemory)]) -> BadAddresses {
        let mut accused = BadAddresses::new();
        for group in &self.subjects[server].accusers {
            let members = heard.iter().filter(|(prober, _)| group.has(&self.ballots[*prober]));
            let failing = members.flat_map(|(_, probes)| &probes.addresses).filter(|(_, failed)| **failed & 1 == 1);
            for address in failing.map(|(address, _)| *address).collect_set() {
                accused.entry(address).or_default().push(self.numbers.group_name(*group));
            }
        }
        accused
    }

    /// Returns the groups that accuse an address, or `None` if the address is good. The list is empty if the address is
    /// bad only because a checker misses it or because no prober reaches it.
    fn accusers(
        &self,
        server: usize,
        address: IpAddr,
        heard: &[(usize, &ProbeMemory)],
        before: Option<&Vec<Option<Name>>>,
    ) -> Option<Accusers> {
        let rules = &self.judge.agreed.rules;
        let was_bad = before.is_some();
        let opinion = |(prober, probes): &(usize, &ProbeMemory)| {
            Some((*prober, vote::opinion(&probes.probes_at(address, self.now)?, usize::from(was_bad), rules)?))
        };
        let opinions: Vec<(usize, Opinion)> = heard.iter().filter_map(opinion).collect();
        let is_reached = opinions.iter().any(|(_, opinion)| opinion.is_reached());
        let subject = Subject {
            is_healthy: None,
            verdict: before.map(|groups| if groups.is_empty() { Verdict::Blocked } else { Verdict::Unreachable }),
            accusers: before.into_iter().flatten().filter_map(|zone| self.numbers.group(zone.as_ref())).collect(),
            ..self.subjects[server].clone()
        };
        let finding = vote::judge_address(self.ballots, self.judgement, &subject, opinions, rules);
        let is_unreached = !is_reached && (was_bad || finding.missing >= UNREACHED_PROBERS_MIN);
        (finding.verdict.is_some() || is_unreached).then_some(finding.accusers)
    }
}
