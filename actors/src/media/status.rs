//! Builds the agent's status of the table, versions, balancers and namespaces (CA-4, CA-6).

use std::{cmp::Reverse, collections::BTreeMap};

pub use postroad_api::status::media::{AgentStatus, BalancerStatus, RelayStatus, VersionStatus};
use postroad_cluster::{
    id::Name,
    media::{
        agent::{Agent, Heard, Rollout},
        placement::Findings,
        record::{MediaRecords, Published},
        table::Table,
        view::{BalancerReport, NamespaceLoad},
    },
    printable::some,
};
use postroad_core::{
    collect::StableSort,
    time::{MonotonicTime, WallTime},
};

/// The maximum number of namespaces in a status, which must fit in one message.
const NAMESPACES_MAX: usize = 256;

pub(super) fn collect(records: &MediaRecords, agent: &Agent, now: MonotonicTime, wall: WallTime) -> AgentStatus {
    let Some((current, table)) = records.current() else { return AgentStatus { now: wall, ..AgentStatus::default() } };
    let fresh: Vec<_> =
        agent.heard.values().filter(|heard| heard.is_fresh(now, table)).map(|heard| &heard.report).collect();
    AgentStatus {
        now: wall,
        table: Some(table.clone()),
        versions: records.history.iter().rev().map(|published| version(published, agent)).collect(),
        relays: relays(table, &current.findings, &fresh),
        balancers: table.balancers.iter().map(|name| balancer(name, agent.heard.get(name), table, now)).collect(),
        namespaces: namespaces(&fresh),
        overflow: current.findings.overflow.len(),
    }
}

fn version(published: &Published, agent: &Agent) -> VersionStatus {
    let rollout = agent.rollouts.get(&published.version);
    let users = agent.heard.iter().filter(|(_, heard)| heard.report.version == Some(published.version));
    VersionStatus {
        version: published.version,
        at: published.at,
        reason: published.reason.clone(),
        used_by: users.map(|(balancer, _)| balancer.clone()).collect(),
        after_ms: rollout.map_or_default(|rollout| rollout.after_ms.clone()),
        slowest: published.slowest.clone().or_else(|| rollout.and_then(Rollout::slowest)),
    }
}

fn relays(table: &Table, findings: &Findings, reports: &[&BalancerReport]) -> Vec<RelayStatus> {
    let relays = table.relays.iter().map(|(name, spec)| {
        let is_watched = reports.iter().any(|report| report.relays.contains_key(name));
        let reasons = [
            (!is_watched).then(|| "no balancer is reporting on it".to_owned()),
            findings.health.get(name).map(|health| health.reason.clone()),
            spec.drain.then(|| "the media table marks it as draining".to_owned()),
            findings.lost_by.get(name).map(|by| format!("not for {}", some(by.iter().map(Name::as_str)))),
        ];
        let loads = reports.iter().flat_map(|report| &report.namespaces).filter(|load| load.relay == *name);
        RelayStatus {
            name: name.clone(),
            address: spec.address.clone(),
            state: is_watched.then(|| findings.state(table, name)),
            reason: reasons.into_iter().flatten().next(),
            subscriptions: loads.map(|load| u64::from(load.subscriptions)).sum(),
        }
    });
    relays.collect()
}

fn balancer(name: &Name, heard: Option<&Heard>, table: &Table, now: MonotonicTime) -> BalancerStatus {
    BalancerStatus {
        name: name.clone(),
        heard_ms: heard.map(|heard| now.duration_since(heard.at).as_millis() as u64),
        is_silent: !heard.is_some_and(|heard| heard.is_fresh(now, table)),
        report: heard.map(|heard| BalancerReport { namespaces: Vec::new(), ..heard.report.clone() }),
    }
}

fn namespaces(reports: &[&BalancerReport]) -> Vec<NamespaceLoad> {
    let mut sums = BTreeMap::new();
    for load in reports.iter().flat_map(|report| &report.namespaces) {
        let add = |sum: &mut NamespaceLoad| {
            sum.viewers = sum.viewers.saturating_add(load.viewers);
            sum.subscriptions = sum.subscriptions.saturating_add(load.subscriptions);
            sum.publishers = sum.publishers.saturating_add(load.publishers);
            sum.bytes = sum.bytes.saturating_add(load.bytes);
        };
        sums.entry((&load.namespace, &load.relay)).and_modify(add).or_insert_with(|| load.clone());
    }
    let mut sums: Vec<_> = sums.into_values().collect();
    sums.stable_sort_by_key(|sum| Reverse(sum.subscriptions));
    sums.truncate(NAMESPACES_MAX);
    sums
}
