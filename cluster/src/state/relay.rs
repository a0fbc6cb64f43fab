//! Tracks relays that are cut off from the control nodes or from most nodes, and checks whether a relay can be removed.

use core::time::Duration;
use std::collections::{BTreeMap, BTreeSet};

use postroad_core::{collect::Collect, time::WallTime};

use super::{Change, ClusterState, NodeRecord};
use crate::{
    command::Action,
    id::{NodeId, Role},
    limits::RELAY_OFFLINE_AFTER,
    printable::some,
    refusal::{Refusal, code},
    relays::drain::{self, Phase},
    report::FleetReport,
};

impl NodeRecord {
    fn is_remote_relay(&self) -> bool {
        self.roles.contains(&Role::Relay) && !self.roles.contains(&Role::Control)
    }
}

impl ClusterState {
    pub(super) fn relay_offline(&mut self, relay: NodeId, policy_ends: Option<WallTime>) -> Result<Change, Refusal> {
        self.node_with(relay, Role::Relay)?;
        let before = core::mem::replace(&mut self.node_mut(relay)?.policy_ends, policy_ends);
        Ok(if before == policy_ends { Change::None(None) } else { Change::Made { what: None, outcome: None } })
    }

    pub(super) fn relay_verdict(&mut self, relay: NodeId, is_unreachable: bool) -> Result<Change, Refusal> {
        self.node_with(relay, Role::Relay)?;
        let record = self.node_mut(relay)?;
        if core::mem::replace(&mut record.is_unreachable, is_unreachable) == is_unreachable {
            return Ok(Change::None(None));
        }
        let name = &record.name;
        let address = record.advertised.as_deref().unwrap_or_default();
        let what = if is_unreachable {
            format!("relay {name} is unreachable: most nodes cannot reach {address}, so it is only a last resort")
        } else {
            format!("relay {name} is no longer unreachable")
        };
        Ok(Change::Found { what })
    }

    /// Records that a relay ran on a stale policy (RP-29). This is idempotent, because the relay repeats its proposal
    /// if the response is lost.
    pub(super) fn stale_policy(&self, relay: NodeId, from: WallTime, to: WallTime) -> Result<Change, Refusal> {
        let name = &self.node_with(relay, Role::Relay)?.name;
        let minutes = to.since(from).as_secs() / 60;
        let what = format!(
            "relay {name} ran on its last policy for {minutes} min, from {} to {} (relay.instance.policy.stale_period)",
            utc(from),
            utc(to)
        );
        Ok(if self.audit.iter().any(|line| line.what == what) { Change::None(None) } else { Change::made(what) })
    }

    pub(super) fn keys_pinned(&self, relay: NodeId, signer: Option<NodeId>) -> Result<Change, Refusal> {
        let named =
            |signer| self.nodes.get(&signer).map_or_else(|| signer.to_string(), |record| record.name.to_string());
        Ok(Change::made(format!(
            "relay {} refused a policy of {} that falsely revokes control nodes, and pinned their keys again",
            self.node(relay)?.name,
            signer.map_or_else(|| "an unknown signer".to_owned(), named)
        )))
    }

    /// Returns the actions that record when each offline relay's policy expires, so that later leaders know. `heard`
    /// has the time of each node's last report to this leader, and `since` is when this node became the leader.
    #[must_use]
    pub fn offline_changes(&self, heard: &BTreeMap<NodeId, WallTime>, since: WallTime, now: WallTime) -> Vec<Action> {
        let change = |(relay, record): (&NodeId, &NodeRecord)| {
            let heard = heard.get(relay).copied();
            let last = heard.unwrap_or(since);
            let ends = last.after(self.policy_lease());
            let policy_ends = match (now.since(last) >= RELAY_OFFLINE_AFTER, record.policy_ends) {
                (true, None) => Some(ends),
                // It came back between two checks, and has a newer policy.
                (true, Some(known)) if heard.is_some() && ends.since(known) > Duration::from_secs(1) => Some(ends),
                (false, Some(_)) if heard.is_some() => None,
                _ => return None,
            };
            Some(Action::RelayOffline { relay: *relay, policy_ends })
        };
        self.nodes.iter().filter(|(_, record)| record.is_remote_relay()).filter_map(change).collect()
    }

    /// The time after which an offline remote relay can no longer admit connections (RP-48). `heard` is its last report
    /// to the current leader. A lease lasts at least an hour, so by then the relay has been gone for far more than 90
    /// s.
    #[must_use]
    pub fn removable_after(&self, relay: NodeId, heard: Option<WallTime>, now: WallTime) -> Option<WallTime> {
        let record = self.nodes.get(&relay).filter(|record| record.is_remote_relay())?;
        let known = record.policy_ends.max(heard.map(|heard| heard.after(self.policy_lease())));
        Some(known.unwrap_or_else(|| now.after(self.policy_lease())))
    }

    /// Checks whether `relay remove` may remove a relay (RP-48, RP-49). `reports` come from the nodes that are online.
    ///
    /// # Errors
    /// The reason, and what to do first.
    pub fn check_relay_removal(
        &self,
        relay: NodeId,
        reports: &BTreeMap<NodeId, FleetReport>,
        heard: Option<WallTime>,
        now: WallTime,
    ) -> Result<(), Refusal> {
        let record = self.node_with(relay, Role::Relay)?;
        let name = &record.name;
        let Some(after) = self.removable_after(relay, heard, now) else {
            let message = format!("{name} is a control node, so its relay cannot be removed separately");
            let hint = format!("To remove the control node: postroad control remove {name}");
            return Err(Refusal::new(code::RELAY_LOCAL, message, hint));
        };
        if reports.contains_key(&relay) {
            let present: BTreeSet<NodeId> = reports.keys().copied().collect_set();
            let phase = record.drain.map(|drain| drain::progress(&drain, relay, reports, &present, now).phase);
            if phase != Some(Phase::Over) {
                let message = format!("{name} is still in service or has not finished draining");
                let hint = format!("Move its connections first: postroad relay drain {name}");
                return Err(Refusal::new(code::RELAY_NOT_DRAINED, message, hint));
            }
        } else if now < after {
            return Err(Refusal::new(
                code::RELAY_OFFLINE_REMOVAL_UNSAFE,
                format!(
                    "{name} is offline and may still accept connections under its last policy until {}",
                    utc(after)
                ),
                format!(
                    "Wait until then, or start the relay and drain it. If its host was destroyed or stolen, revoke it \
                     now: postroad node remove {name}"
                ),
            ));
        }
        self.check_orphans(relay, reports)
    }

    /// Rejects the removal if a consumer and its target would be left without a common ready relay.
    ///
    /// # Errors
    /// Returns `RELAY_LAST_PATH` if a link would have no path left.
    #[doc(hidden)]
    pub fn check_orphans(&self, relay: NodeId, reports: &BTreeMap<NodeId, FleetReport>) -> Result<(), Refusal> {
        let others =
            self.nodes.iter().filter(|(other, record)| **other != relay && record.ready && record.drain.is_none());
        let others: Vec<NodeId> = others.map(|(other, _)| *other).collect();
        // A node that does not report is assumed to reach every relay that does.
        let reaches = |node: NodeId, other: NodeId| match reports.get(&node) {
            Some(report) => report.relays.get(&other).is_some_and(Result::is_ok),
            None => reports.contains_key(&other),
        };
        let mut orphans = BTreeSet::new();
        for (_, link) in self.all_links() {
            let target = link.spec.target;
            let is_cut_off =
                |from: NodeId| !others.iter().any(|other| reaches(from, *other) && reaches(target, *other));
            if link.spec.consumers.keys().any(|from| *from != target && is_cut_off(*from)) {
                orphans.insert(format!("{} on {}", link.name, self.node(target)?.name));
            }
        }
        if orphans.is_empty() {
            return Ok(());
        }
        Err(Refusal::new(
            code::RELAY_LAST_PATH,
            format!(
                "without {}, no ready relay could reach these endpoints: {}",
                self.node(relay)?.name,
                some(orphans)
            ),
            "Resume or add a relay that both ends can reach, or remove those links. To check reachability: postroad \
             relay test",
        ))
    }
}

/// Formats a time as RFC 3339. The audit text is part of the replicated state, so it must not depend on a library
/// version.
fn utc(time: WallTime) -> String {
    let days = time.0 / 86_400_000;
    let seconds = time.0 / 1_000 % 86_400;
    let is_leap = |year: u64| year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    // The calendar repeats after 400 years.
    let mut year = 1_970 + days / 146_097 * 400;
    let mut day = days % 146_097;
    while day >= 365 + u64::from(is_leap(year)) {
        day -= 365 + u64::from(is_leap(year));
        year += 1;
    }
    let mut month = 1;
    for length in [31, 28 + u64::from(is_leap(year)), 31, 30, 31, 30, 31, 31, 30, 31, 30] {
        if day < length {
            break;
        }
        day -= length;
        month += 1;
    }
    format!("{year}-{month:02}-{:02}T{:02}:{:02}:{:02}Z", day + 1, seconds / 3_600, seconds / 60 % 60, seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_in_utc() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_868_799, "2000-02-29T23:59:59Z"),
            (1_798_761_600, "2027-01-01T00:00:00Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(utc(WallTime(seconds * 1_000)), text);
        }
        assert!(utc(WallTime(u64::MAX)).ends_with('Z'), "a compromised relay may report any time");
    }
}
