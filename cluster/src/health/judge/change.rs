//! Determines which results of a vote must be committed, namely the verdicts and marks that changed.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::MonotonicTime};

use super::{Judge, LastVote, ballot::VoteIndex, evidence, memory::ProbeMemory};
use crate::{
    health::{
        limits::{DETAILS_INTERVAL, MARK_LASTS, TROUBLE_FAILURES_MIN, UNREACHED_PROBERS_MIN, VERDICT_HOLD_PERCENT},
        server::{Judged, Mark, ServerRecord},
    },
    id::{Name, NodeId},
    vote::{Doubt, Finding, Judgement, Opinion},
};

/// The differences between the vote and the cluster state.
pub(super) struct PendingChanges {
    /// The results to propose.
    pub(super) results: BTreeMap<Name, Judged>,
    /// Whether further results are being held back.
    pub(super) held: bool,
}

/// Whether any prober reaches the server.
fn is_reached(last: &LastVote, name: &Name) -> bool {
    last.opinions.get(name).is_some_and(|opinions| opinions.values().any(|opinion| opinion.is_reached()))
}

impl Judge {
    /// Returns the vote results that differ from the cluster state. New verdicts are held back for a while if more
    /// servers seem about to fail, so that clients see one route change instead of one per server.
    pub(super) fn pending_changes(
        &self,
        now: MonotonicTime,
        numbers: &VoteIndex<'_>,
        judgement: &Judgement,
        last: &LastVote,
        marked_at: &BTreeMap<Name, MonotonicTime>,
    ) -> PendingChanges {
        let held_for = self.holding_since.map_or(Duration::ZERO, |since| now.duration_since(since));
        let may_hold = held_for < self.agreed.rules.fresh * VERDICT_HOLD_PERCENT / 100
            && self.is_any_failing(numbers, judgement, last);
        let mut pending = PendingChanges { results: BTreeMap::new(), held: false };
        let mut moves_any = false;
        for ((name, record), finding) in numbers.servers.iter().zip(&judgement.findings) {
            let marked = marked_at.contains_key(*name);
            let accusers = finding.accusers.iter().map(|(group, _)| numbers.group_name(*group)).collect();
            let verdict = finding.verdict.map(|verdict| (verdict, accusers));
            let known = record.verdict.as_ref().map(|known| (known.verdict, known.accusers.clone()));
            let was_new = record.mark.as_ref().is_some_and(Mark::is_of_new_server) && is_reached(last, name);
            let unreached = self.is_unreached(name, record, finding, last);
            let bad_addresses = last.bad_addresses.get(*name).cloned().unwrap_or_default();
            let moves_address = unreached != record.is_unreached()
                || !bad_addresses.iter().eq(record.mark.iter().flat_map(|mark| &mark.bad_addresses));
            if verdict == known && marked == record.mark.is_some() && !was_new && !moves_address {
                continue;
            }
            if may_hold && known.is_none() && verdict.is_some() {
                pending.held = true;
                continue;
            }
            moves_any |=
                was_new || moves_address || finding.verdict != record.verdict.as_ref().map(|known| known.verdict);
            let evidence = evidence::summarize_votes(self, last, name, record, finding, numbers);
            pending.results.insert(
                (*name).clone(),
                Judged { changed: record.changed, verdict, marked, unreached, bad_addresses, evidence },
            );
        }
        if !moves_any && self.proposed_at.is_some_and(|at| now.duration_since(at) < DETAILS_INTERVAL) {
            pending.results.clear();
        }
        pending
    }

    /// Whether DNS address records leave the server out (MH-27). A lack of reports does not end this (MH-22). The
    /// decision waits for probers that are still unsure, since a verdict may follow and clients should see a single
    /// change.
    fn is_unreached(&self, name: &Name, record: &ServerRecord, finding: &Finding, last: &LastVote) -> bool {
        let mut opinions = last.opinions.get(name).into_iter().flatten();
        let begins =
            finding.missing >= UNREACHED_PROBERS_MIN && opinions.all(|(_, opinion)| *opinion == Opinion::Missed);
        self.agreed.records_unreached
            && finding.verdict.is_none()
            && !is_reached(last, name)
            && (begins || record.is_unreached())
    }

    /// Whether any server has no verdict yet but is no longer reached by any prober.
    fn is_any_failing(&self, numbers: &VoteIndex<'_>, judgement: &Judgement, last: &LastVote) -> bool {
        let is_failing = |((name, _), finding): (&(&Name, &ServerRecord), &Finding)| {
            let opinions = last.opinions.get(*name).map_or(0, BTreeMap::len);
            finding.verdict.is_none() && !is_reached(last, name) && opinions >= self.agreed.rules.probers_min()
        };
        numbers.servers.iter().zip(&judgement.findings).any(is_failing)
    }

    /// Returns the marked servers, each with the last time at which its mark was justified. A server is marked if it
    /// has no verdict but some prober cannot reach it reliably (MH-10, MH-14). A mark persists for a while after its
    /// cause is gone.
    pub(super) fn marks(
        &self,
        now: MonotonicTime,
        numbers: &VoteIndex<'_>,
        judgement: &Judgement,
        last: &LastVote,
    ) -> BTreeMap<Name, MonotonicTime> {
        let mut marks = BTreeMap::new();
        let faulty = self.faulty_probers(numbers, judgement, last);
        let undecided =
            numbers.servers.iter().zip(&judgement.findings).filter(|(_, finding)| finding.verdict.is_none());
        for ((name, record), finding) in undecided {
            let is_new = record.mark.as_ref().is_some_and(Mark::is_of_new_server);
            let has_reason = is_new && !is_reached(last, name)
                || finding.unseen_by.iter().any(|prober| !faulty.contains(&numbers.nodes[*prober]))
                || last.bad_addresses.contains_key(*name)
                || finding.checkers_disagree
                || self.is_unreached(name, record, finding, last)
                || self.is_lossy(name, last, &faulty);
            // A new leader does not know when the cause of a mark ended.
            let before = self.marked_at.get(*name).copied().or(record.mark.as_ref().map(|_| self.since));
            let before = if is_new { None } else { before };
            let at = if has_reason { Some(now) } else { before };
            if let Some(at) = at.filter(|at| now.duration_since(*at) < MARK_LASTS) {
                marks.insert((*name).clone(), at);
            }
        }
        marks
    }

    /// Returns the probers whose failures are probably their own fault, and which therefore mark no server (MH-12).
    /// These are:
    ///
    /// - probers that the vote discarded as late or contradicted
    /// - probers that have trouble with half of their servers while most probers reach those servers reliably
    fn faulty_probers(&self, numbers: &VoteIndex<'_>, judgement: &Judgement, last: &LastVote) -> BTreeSet<NodeId> {
        let discarded =
            judgement.discarded.iter().filter(|(_, doubt)| matches!(doubt, Doubt::Late | Doubt::Contradicted { .. }));
        let has_recent_failures = |probes: &ProbeMemory| {
            probes.recent.iter().filter(|(answered, _)| !answered).count() >= TROUBLE_FAILURES_MIN
        };
        let is_server_healthy = |name: &Name| {
            let opinions = || last.opinions.get(name).into_iter().flatten();
            let is_steady = |node: &NodeId| self.probes(*node, name).is_some_and(|probes| !has_recent_failures(probes));
            2 * opinions().filter(|(node, opinion)| opinion.is_reached() && is_steady(node)).count()
                > opinions().count()
        };
        let is_faulty = |node: NodeId, probes: &BTreeMap<Name, ProbeMemory>| {
            let is_on_other_node =
                |name: &Name| self.agreed.servers.get(name).is_some_and(|record| record.spec.node != Some(node));
            let neighbors = || probes.iter().filter(|(name, _)| is_on_other_node(name));
            let all = neighbors().count();
            let wrong =
                neighbors().filter(|(name, memory)| has_recent_failures(memory) && is_server_healthy(name)).count();
            all >= self.agreed.rules.neighbors_min && 2 * wrong >= all
        };
        let suspects = self.probers.iter().filter(|(node, memory)| is_faulty(**node, &memory.probes));
        discarded.map(|(prober, _)| numbers.nodes[*prober]).chain(suspects.map(|(node, _)| *node)).collect_set()
    }

    /// Whether some prober reaches the server but loses many probes.
    fn is_lossy(&self, name: &Name, last: &LastVote, faulty: &BTreeSet<NodeId>) -> bool {
        let mut opinions = last.opinions.get(name).into_iter().flatten();
        opinions.any(|(node, opinion)| {
            *opinion != Opinion::Missed
                && !faulty.contains(node)
                && self.probes(*node, name).is_some_and(ProbeMemory::is_lossy)
        })
    }
}
