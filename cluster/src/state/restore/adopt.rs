//! Applies post-backup changes to a restored cluster: members and their keys, revoked routes, leases and epochs. None
//! of these may be rolled back. Every other change is only reported.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::Collect;

use super::{Restore, compare::RESTORED_LINK_SUFFIX};
use crate::{
    balancer::epochs::KnownEpochs,
    capability::Entry,
    command::{
        Enrolment,
        evidence::{Evidence, Finding, JoinedLater},
    },
    id::{Generation, Name, NodeId, Version},
    limits::{RECOVERY_VERSION_JUMP, RESTORE_FINDINGS_MAX},
    relays::revocation::Revocation,
    state::{Change, ClusterState, NodeRecord},
    workload::removal,
};

type Findings = BTreeSet<Finding>;

/// The prefix of a finding about what was removed together with a node.
const IS_GONE: &str = "is gone, so ";

fn kept_finding(subject: String, what: impl Into<String>) -> Finding {
    Finding { is_kept: true, subject, what: what.into() }
}

impl ClusterState {
    /// The findings of the latest restore, updated for the current state. Each stored finding reflects one node's
    /// snapshot.
    #[doc(hidden)]
    pub fn restore_findings(&self) -> impl Iterator<Item = Finding> {
        // Findings are stored as text, including those that older releases wrote, so there is no field to match on.
        let is_gone = |subject: &str| {
            subject.strip_prefix("link ").is_some_and(|name| self.links.values().all(|link| link.name.as_str() != name))
        };
        let stored = self.restore.iter().flat_map(|restore| &restore.findings);
        let current =
            stored.filter(move |finding| !(finding.what.ends_with(RESTORED_LINK_SUFFIX) && is_gone(&finding.subject)));
        // The removal was kept, and so were its consequences.
        current
            .map(|finding| Finding { is_kept: finding.is_kept || finding.what.starts_with(IS_GONE), ..finding.clone() })
    }

    pub(in crate::state) fn adopt_evidence(&mut self, entry: Entry, mut evidence: Evidence) -> Change {
        let node = evidence.node;
        let version = evidence.version;
        let is_revoked = self.revoked_nodes.contains(&node);
        let Some(mut restore) = self.restore.take_if(|restore| restore.awaits(node, version) && !is_revoked) else {
            return Change::None(None);
        };
        let mut findings = core::mem::take(&mut evidence.findings);
        // This must run before the removals, because they also change leases.
        self.adopt_leases(entry, &mut restore, &evidence, &mut findings);
        self.adopt_routes(entry, &evidence, &mut findings);
        self.adopt_removals(entry, &mut restore, &evidence, &mut findings);
        findings.extend(evidence.joined.take().map(|joined| self.adopt_node(entry, node, joined)));
        self.adopt_keys(&mut restore, &evidence, &mut findings);
        self.adopt_epochs(&restore, version, evidence.database_epochs);
        restore.heard.insert(node, version);
        restore.heard.retain(|heard, _| *heard == node || self.nodes.contains_key(heard));
        let new_findings: Vec<Finding> = findings.difference(&restore.findings).cloned().collect();
        let free_slots = RESTORE_FINDINGS_MAX.saturating_sub(restore.findings.len());
        restore.is_accepted &= new_findings.is_empty();
        restore.is_incomplete |= new_findings.len() > free_slots;
        let subjects: BTreeSet<&str> = new_findings.iter().map(|finding| finding.subject.as_str()).collect_set();
        let what = format!("{node} shows changes after the backup: {}", crate::printable::some(subjects));
        let change =
            if new_findings.is_empty() { Change::Made { what: None, outcome: None } } else { Change::Found { what } };
        // Findings that need the operator sort first, so they are never left out in favour of changes that were kept.
        restore.findings.extend(new_findings.into_iter().take(free_slots));
        self.restore = Some(restore);
        change
    }

    /// Epochs of two database clusters cannot be compared, so an older snapshot must not replace those of a newer one.
    fn adopt_epochs(&mut self, restore: &Restore, version: Version, shown: BTreeMap<Name, KnownEpochs>) {
        for (balancer, mut epochs) in shown {
            if restore.heard.iter().any(|(node, heard)| *heard > version && self.runs_balancer(*node, &balancer)) {
                let known = self.database_epochs.get(&balancer);
                epochs.retain(|id, old| {
                    known.and_then(|known| known.get(id)).is_none_or(|known| known.cluster == old.cluster)
                });
            }
            self.raise_epochs(balancer, epochs);
        }
    }

    fn adopt_removals(&mut self, entry: Entry, restore: &mut Restore, evidence: &Evidence, findings: &mut Findings) {
        let is_older = |node: &&NodeId| **node < restore.node;
        let controls: Vec<NodeId> = evidence.controls.iter().filter(is_older).copied().collect();
        let removed: Vec<NodeId> = evidence.removed.iter().filter(is_older).copied().collect();
        for control in controls {
            if !self.revoked_nodes.contains(&control) && !self.nodes.contains_key(&control) {
                restore.signers.insert(control);
                self.revoke_node(control);
            }
        }
        for node in removed {
            // It may have been stolen, so what it signs proves nothing.
            restore.signers.remove(&node);
            let Some(record) = self.nodes.get(&node) else {
                self.revoke_node(node);
                continue;
            };
            let subject = format!("node {}", record.name);
            let changes = self.remove_with_dependants(entry, node);
            findings.insert(kept_finding(subject.clone(), "was removed, and stays removed"));
            let undone =
                |change| Finding { is_kept: false, subject: subject.clone(), what: format!("{IS_GONE}{change}") };
            findings.extend(changes.into_iter().map(|effect| effect.text).map(undone));
        }
    }

    fn adopt_node(&mut self, entry: Entry, node: NodeId, joined: JoinedLater) -> Finding {
        let JoinedLater { name, roles, public, advertised, domain } = joined;
        let subject = format!("node {name}");
        let enrolment = Enrolment { name, public, advertised, domain };
        if !self.nodes.contains_key(&node) {
            if let Err(refusal) = self.check_new_node(&enrolment, &roles) {
                let what = format!("joined, and has to join again: {}", refusal.message);
                return Finding { is_kept: false, subject, what };
            }
            self.nodes.insert(node, NodeRecord::new(enrolment, roles, entry.at));
        }
        kept_finding(subject, "joined, and stays a member")
    }

    fn adopt_keys(&mut self, restore: &mut Restore, evidence: &Evidence, findings: &mut Findings) {
        for (node, public) in &evidence.keys {
            let known = restore.keys.get(node).copied().unwrap_or(restore.backup);
            let Some(record) = self.nodes.get(node) else { continue };
            if known >= evidence.version || *node >= restore.node {
                continue;
            }
            restore.keys.insert(*node, evidence.version);
            if record.public != *public && self.nodes.values().all(|other| other.public != *public) {
                findings
                    .insert(kept_finding(format!("node {}", record.name), "was re-enrolled, and keeps its new key"));
                self.nodes.entry(*node).and_modify(|record| record.public = *public);
            }
        }
    }

    fn adopt_routes(&mut self, entry: Entry, evidence: &Evidence, findings: &mut Findings) {
        for link in &evidence.removed_links {
            if let Some(name) = self.drop_link(entry, *link) {
                findings.insert(kept_finding(format!("link {name}"), "was removed, and stays removed"));
            }
        }
        for (link, generation) in &evidence.generations {
            let Some(record) = self.links.get_mut(link).filter(|record| record.generation < *generation) else {
                continue;
            };
            // Another node may know an even higher value.
            let below_generation = Generation(generation.0.saturating_add(RECOVERY_VERSION_JUMP));
            record.generation = below_generation;
            self.revocations.revoke(*link, Revocation { below_generation, version: entry.version, at: entry.at });
        }
        for name in &evidence.rerouted {
            if let Some(record) = self.workloads.workloads.get_mut(name) {
                record.links_version = entry.version;
            }
        }
    }

    /// Two sets of voters could elect two replicas. The newest set known to any node therefore wins, and a workload
    /// stops while its set is known to be outdated and the newer one is unknown.
    fn adopt_leases(&mut self, entry: Entry, restore: &mut Restore, evidence: &Evidence, findings: &mut Findings) {
        for (name, lease) in &evidence.leases {
            let Some(record) = self.workloads.workloads.get_mut(name).filter(|record| record.has_lease()) else {
                continue;
            };
            let is_held = restore.held.contains(name);
            let was_wanted = record.is_wanted();
            if !removal::adopt_lease(record, entry, lease, is_held) {
                continue;
            }
            restore.held.remove(name);
            if record.is_wanted() != (was_wanted || is_held) {
                let what = if record.is_wanted() { "was started, and runs" } else { "was stopped, and stays stopped" };
                findings.insert(kept_finding(format!("workload {name}"), what));
            }
        }
        for name in &evidence.unknown_leases {
            let record = self.workloads.workloads.get_mut(name);
            if record.is_some_and(|record| removal::hold_lease(record, evidence.node, evidence.version)) {
                restore.held.insert(name.clone());
                restore.is_accepted = false;
            }
        }
    }
}
