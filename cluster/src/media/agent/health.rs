//! Determines the health of media relays from what the balancers observe on their own sessions.

use std::collections::{BTreeMap, BTreeSet};

use postroad_core::collect::{Collect, StableSort};

use crate::{
    id::Name,
    media::{
        placement::{Findings, RelayHealth, RelayState},
        table::Table,
        view::BalancerReport,
    },
};

type Reports<'a> = BTreeMap<&'a Name, &'a BalancerReport>;

/// Assigns each relay the median of the reported states, because all balancers must use the same state.
///
/// A balancer that reaches no relay has lost its own network, and is ignored unless that is true of all balancers. If
/// the result has no usable relay, each relay gets the best state that any balancer reports.
pub(super) fn judge(table: &Table, before: &Findings, reports: &Reports<'_>) -> Findings {
    let mut connected = reports.clone();
    connected.retain(|_, report| {
        table.relays.keys().any(|relay| state(report, relay).is_some_and(|relay_state| relay_state != RelayState::Down))
    });
    let voters = if connected.is_empty() { reports } else { &connected };
    let mut findings = vote(table, before, voters, |count| count / 2);
    if findings.active(table).is_empty() {
        findings = vote(table, before, voters, |_| 0);
    }
    for relay in table.relays.keys().filter(|relay| !findings.health.contains_key(relay)) {
        let lost = reports.iter().filter(|(_, report)| state(report, relay) > Some(RelayState::Returning));
        let lost: BTreeSet<Name> = lost.map(|(balancer, _)| (*balancer).clone()).collect_set();
        if !lost.is_empty() {
            findings.lost_by.insert(relay.clone(), lost);
        }
    }
    findings
}

fn state(report: &BalancerReport, relay: &Name) -> Option<RelayState> {
    report.relays.get(relay).map(|health| health.state)
}

/// Picks one reported state for each relay. The states are sorted best first, and `deciding` maps their count to the
/// index of the state to pick.
fn vote(table: &Table, before: &Findings, voters: &Reports<'_>, deciding: fn(usize) -> usize) -> Findings {
    let health = table.relays.keys().filter_map(|relay| {
        let mut opinions: Vec<&RelayHealth> = voters.values().filter_map(|report| report.relays.get(relay)).collect();
        opinions.stable_sort_by_key(|opinion| (opinion.state, &opinion.successor));
        let known = before.health.get(relay);
        let found = opinions.get(deciding(opinions.len())).copied().or(known)?;
        // If only the reason's text differs, keep the old reason, so that no new version is created.
        let same = known.filter(|known| (known.state, &known.successor) == (found.state, &found.successor));
        (found.state != RelayState::Up).then(|| (relay.clone(), same.unwrap_or(found).clone()))
    });
    Findings { health: health.collect_map(), lost_by: BTreeMap::new(), overflow: before.overflow.clone() }
}
