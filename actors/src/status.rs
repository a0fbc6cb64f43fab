//! Builds the output of `status`: the remaining redundancy in exact numbers, the current problems and their start
//! times, and the next steps.
//!
//! Each capability reports its own state, and this module only combines the parts. It reads the cluster state, the
//! published states of actors, and counters. It never waits for an actor, so `status` responds even when an actor is
//! stuck.

mod problems;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub use postroad_api::status::node::{ActorDown, ActorWarning, Actors, AnsweringNode, CanLose, Renewals, Status};
use postroad_api::status::{problem::worst, workload::WorkloadStatus};
use postroad_cluster::{
    id::{Name, NodeId, Version},
    node::Certificate,
    report::FleetReport,
    state::ClusterState,
};
use postroad_core::{supervision::OPERATOR_RESTART, time::WallTime};
use postroad_raft::Consensus;
use postroad_runtime::inspect::{self, ActorRow, RestartView};
use postroad_trust::Fingerprint;

use crate::{
    addresses,
    component::StatusInput,
    components::{Components, Statuses},
    context::NodeContext,
    control::{
        broken_pairs, one_way,
        status::{LeaderFacts, known_releases},
    },
    problem::{ProblemAges, ProblemCollector},
    update::status::RunStatus,
    workload::status::cluster_backups,
};

/// Builds the status of this node and, on a control node, of the whole fleet. `facts` come from the leader, if it was
/// reached. `rows` describe the node's actors over the last [`inspect::ROWS_SECONDS`].
pub fn status(components: &Components, facts: Option<LeaderFacts>, rows: &[ActorRow], seen: &ProblemAges) -> Status {
    let node = &components.control.node;
    let agreed = components.control.group().map(Consensus::state);
    let releases = known_releases(components.control.announced(), facts.as_ref());
    let present: Option<BTreeSet<NodeId>> =
        facts.as_ref().map(|facts| facts.silent_ms.keys().copied().filter(|node| facts.hears(*node)).collect());
    let (group, mut reports, silent_ms) =
        facts.map_or_else(Default::default, |facts| (Some(facts.control), facts.reports, facts.silent_ms));
    let now = node.wall();
    let heard = silent_ms.iter().map(|(node, ms)| (*node, now.before(Duration::from_millis(*ms)))).collect();
    let applied = applied(&reports);
    let disk_failures = crate::disks::last_failures(&reports);
    reports.retain(|node, _| present.as_ref().is_some_and(|present| present.contains(node)));
    let input = StatusInput {
        me: node.me,
        now,
        names: names(node, agreed.as_deref()),
        agreed,
        reports,
        heard,
        applied,
        present,
        releases,
        control_voters: group
            .iter()
            .flat_map(|group| &group.members)
            .filter(|member| member.votes)
            .map(|member| member.id)
            .collect(),
        seen,
    };
    let mut parts = components.status(&input);
    parts.relays.flows.buffered_bytes += components.workload.routing.ingress_buffered_bytes();
    // The leader knows more about the Raft group than its followers do.
    parts.control.group = group.or(parts.control.group);
    let renewals = renewals(node);
    let actors = actors(node, rows);
    let mut collector = ProblemCollector::new(seen, now);
    one_way::report(&components.control, &input, &mut collector);
    parts.problems(&input, &mut collector);
    crate::disks::explain_outages(&disk_failures, &input, &mut collector);
    components.health.report_staleness(&mut collector);
    components.health.report_responder(&mut collector);
    problems::renewals(&mut collector, &renewals, now);
    problems::snapshot(&mut collector, node);
    problems::clock(&mut collector, node.clock.ahead());
    problems::actors(&mut collector, &actors);
    problems::configuration(&mut collector, node);
    let problems = collector.finish();
    seen.forget(now);
    let Statuses { relays, control, balancer, health, workload, media, update, certificates, disks, .. } = parts;
    let identity = node.stored_identity();
    Status {
        cluster: node.cluster.clone(),
        fingerprint: identity.authorities.first().map(|der| Fingerprint::of(der).to_string()),
        level: components.control.level(),
        node: AnsweringNode {
            id: node.me,
            name: node.name.clone(),
            roles: identity.roles.iter().copied().collect(),
            release: node.settings.release.version.clone(),
        },
        now,
        severity: worst(&problems),
        can_lose: CanLose {
            controls: control.group.as_ref().map(|group| broken_pairs::can_lose(group, &problems)),
            relays: workload.iter().filter_map(WorkloadStatus::spare_votes).fold(relays.relays.can_lose(), u64::min),
        },
        problems,
        nodes: control.nodes,
        control: control.group,
        relays: relays.relays,
        link_count: relays.link_count,
        links: relays.links,
        balancers: balancer,
        health,
        workloads: workload,
        backups: cluster_backups(&input).map(Box::new),
        certificates: certificates.names,
        media,
        update: update.filter(RunStatus::is_open).map(|run| run.summary()),
        flows: relays.flows,
        circuits: relays.circuits,
        sessions: relays.sessions,
        controls: control.connections,
        relay_service: relays.relay_service,
        renewals,
        disks: disks.usage,
        actors,
    }
}

/// The newest version that each node is known to have applied, by its own report and by the reports of nodes that have
/// a session with it.
fn applied(reports: &BTreeMap<NodeId, FleetReport>) -> BTreeMap<NodeId, Version> {
    let mut applied: BTreeMap<NodeId, Version> = BTreeMap::new();
    for (node, report) in reports {
        for (member, version) in report.applied.iter().chain([(node, &report.snapshot)]) {
            let newest = applied.entry(*member).or_default();
            *newest = (*newest).max(*version);
        }
    }
    applied
}

fn names(node: &NodeContext, agreed: Option<&ClusterState>) -> BTreeMap<NodeId, Name> {
    let mut names = BTreeMap::from([(node.me, node.name.clone())]);
    if let Some(accepted) = node.snapshot() {
        names.extend(accepted.content.relays.iter().map(|(node, view)| (*node, view.name.clone())));
        names.extend(accepted.content.peers.iter().map(|(node, view)| (*node, view.name.clone())));
    }
    if let Some(state) = agreed {
        names.extend(state.nodes.iter().map(|(node, record)| (*node, record.name.clone())));
    }
    names
}

fn renewals(node: &NodeContext) -> Renewals {
    let described = node.credentials.identity.current();
    let described = described.peer_identity();
    let certificate = Certificate { starts: described.starts, expires: described.expires };
    let state = addresses::node(&node.registry).and_then(|handle| handle.published());
    let accepted = node.snapshot();
    Renewals {
        certificate_expires: certificate.expires,
        certificate_renews: certificate.renew_at(),
        certificate_failure: state.and_then(|(state, _)| state.failure.clone()),
        snapshot: accepted.as_ref().map(|accepted| accepted.header.version.0),
        snapshot_issued: accepted.as_ref().map(|accepted| accepted.header.issued),
        lease_ends: accepted.as_ref().map(|accepted| accepted.ends()),
    }
}

fn actors(node: &NodeContext, rows: &[ActorRow]) -> Actors {
    let is_down = |status| matches!(status, inspect::Status::Restarting | inspect::Status::Failed);
    let down = rows.iter().filter(|row| is_down(row.status)).map(|row| {
        let view = node.registry.view(&row.path);
        ActorDown {
            path: row.path.to_string(),
            error: view.as_ref().and_then(|view| view.error.clone()),
            restart_in_ms: view.and_then(|view| view.restart_in_ms),
        }
    });
    let restarts = |path: &str| node.registry.view(path).map_or_default(|view| view.history);
    let now = node.wall();
    let warnings = rows.iter().filter_map(|row| warning(row, now, &restarts)).take(WARNINGS_MAX);
    Actors {
        count: rows.len(),
        restarts: rows.iter().map(|row| row.restarts).sum(),
        down: down.collect(),
        warnings: warnings.collect(),
    }
}

/// An actor that spends longer than this on one event is stuck, because event handling never blocks.
const STUCK_MS: u64 = 1_000;

/// The mailbox depth that counts as a growing backlog if it persists.
const GROWING: usize = 64;

/// Restarts within a minute that count as a restart storm; two more, and the supervisor itself fails.
const STORM: usize = 3;

/// The maximum number of warnings. Any more than this would have a common cause.
const WARNINGS_MAX: usize = 20;

/// The warning about an actor that is not down, if there is one.
fn warning(row: &ActorRow, now: WallTime, restarts: &impl Fn(&str) -> Vec<RestartView>) -> Option<ActorWarning> {
    let warn =
        |lint: &str, what: String| Some(ActorWarning { path: row.path.to_string(), lint: lint.to_owned(), what });
    if let Some(ms) = row.busy_for_ms.filter(|ms| *ms >= STUCK_MS) {
        return warn("stuck", format!("has been stuck on one event for {} s", ms / 1_000));
    }
    if row.depth >= GROWING {
        return warn("growing", format!("has {} queued events and handles {:.0} per second", row.depth, row.rate));
    }
    if row.restarts >= STORM as u64 {
        let recently = |restart: &&RestartView| now.since(WallTime(restart.wall_ms)) < Duration::from_mins(1);
        let mut history = restarts(&row.path);
        history.retain(|restart| restart.error != OPERATOR_RESTART);
        let count = history.iter().filter(recently).count();
        let last = history.last().map_or_default(|restart| restart.error.as_str());
        if count >= STORM {
            return warn("restarting", format!("restarted {count} times within a minute; last error: {last}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actors_that_need_attention_are_reported_with_the_reason() {
        let row = |busy_for_ms, depth, restarts| ActorRow {
            path: "node/relay".into(),
            kind: "relay".into(),
            status: inspect::Status::Busy,
            supervisor: None,
            children: 0,
            depth,
            wait_p99_us: 0,
            rate: 12.0,
            busy_share: 0.0,
            busy_for_ms,
            restarts,
            refused: 0,
            handled: 0,
        };
        let restart = |wall_ms| RestartView {
            wall_ms,
            error: "poison".into(),
            event: None,
            kind: None,
            state_before: None,
            backoff_ms: 100,
        };
        let history = |_: &str| vec![restart(1_000), restart(70_000), restart(80_000), restart(90_000)];
        let warn = |row: &ActorRow| warning(row, WallTime(100_000), &history).map(|found| (found.lint, found.what));
        let lint = |row: &ActorRow| warn(row).map(|(lint, _)| lint);
        assert_eq!(warn(&row(Some(999), 63, 2)), None);
        assert_eq!(warn(&row(Some(2_500), 99, 9)).unwrap().1, "has been stuck on one event for 2 s");
        assert_eq!(warn(&row(None, 64, 9)).unwrap().1, "has 64 queued events and handles 12 per second");
        assert_eq!(lint(&row(None, 0, 4)).as_deref(), Some("restarting"));
        assert!(warn(&row(None, 0, 4)).unwrap().1.contains("3 times within a minute; last error: poison"));
    }
}
