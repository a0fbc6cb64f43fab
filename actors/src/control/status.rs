//! Builds the control plane's part of `status`: the voters, the leader, lagging members, and connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub use postroad_api::status::control::{ControlConnection, ControlView, LeaderFacts, Member, NodeSummary};
use postroad_cluster::{
    control::{
        connections::{ControlNode, Phase},
        releases::{self, Announcements, Release},
        wire::control::{ControlRequest, ControlResponse},
    },
    id::{Name, NodeId, Role},
    state::NodeRecord,
};
use postroad_core::{
    collect::StableSort,
    time::{MonotonicTime, WallTime},
};
use postroad_raft::{Consensus, RaftStatus, TermCause};

use crate::{
    addresses,
    component::StatusInput,
    control::{ControlContext, broken_pairs, secret_keys},
    problem::ProblemAges,
};

/// How long a member may be unresponsive before it counts as lost, in milliseconds. This matches the longest election.
const UNREACHABLE_AFTER_MS: u64 = 3_000;

/// The state of the control plane, as a node sees it.
#[derive(Clone, Debug)]
pub struct Status {
    /// The Raft group's state. Set on control nodes that have received the log.
    pub group: Option<ControlView>,
    /// Whether this is a control node that was not promoted yet.
    pub unpromoted: bool,
    /// The secrets for which this control node is missing a key.
    pub secrets_without_key: Vec<Name>,
    /// The nodes of the fleet. Filled in only on control nodes.
    pub nodes: Vec<NodeSummary>,
    /// The connections of this node to control nodes.
    pub connections: Vec<ControlConnection>,
    /// On a control node, the other control nodes that it can reach.
    #[doc(hidden)]
    pub reachable: BTreeSet<NodeId>,
}

/// Returns each node's release, merged from what was `announced` to this control node and what the leader knows. A node
/// that has stopped reporting keeps its last release. A node that reports only through older control nodes has none,
/// because those do not forward releases.
pub fn known_releases(mut announced: Announcements, facts: Option<&LeaderFacts>) -> BTreeMap<NodeId, Release> {
    if let Some(facts) = facts {
        releases::merge(&mut announced, &facts.releases);
        announced.retain(|node, announcement| announcement.is_fresh() || !facts.hears(*node));
    }
    announced.into_iter().map(|(node, announcement)| (node, announcement.release)).collect()
}

fn cause(status: &RaftStatus, name: impl Fn(NodeId) -> String) -> Option<String> {
    Some(match status.cause {
        TermCause::Unknown => return None,
        TermCause::Initialized => "the cluster was created".to_owned(),
        TermCause::Transferred { from: Some(from) } => format!("{} transferred leadership", name(from)),
        TermCause::Transferred { from: None } => "the previous leader transferred leadership".to_owned(),
        TermCause::Election { candidate, silent: Some(silent) } => {
            format!("{} lost contact with {}", name(candidate), name(silent))
        }
        TermCause::Election { candidate, silent: None } => format!("{} found no leader", name(candidate)),
    })
}

fn view(consensus: &Consensus, seen: &ProblemAges, now: WallTime) -> ControlView {
    let status = consensus.status();
    let state = consensus.state();
    let leads = status.leader == Some(status.me);
    let name = |id: NodeId| state.nodes.get(&id).map_or_else(|| id.to_string(), |record| record.name.to_string());
    let member = |id: NodeId| {
        let record = state.nodes.get(&id);
        let follower = status.followers.get(&id);
        let live = (leads && id != status.me).then(|| {
            follower.and_then(|follower| follower.silent_ms).is_some_and(|silent| silent <= UNREACHABLE_AFTER_MS)
        });
        let in_group = status.voters.get(&id).or_else(|| status.learners.get(&id));
        Member {
            id,
            name: name(id),
            address: record.and_then(|record| record.advertised.clone()).or_else(|| in_group.cloned()),
            votes: status.voters.contains_key(&id),
            learns: in_group.is_some(),
            certified: state.issuers.contains_key(&id),
            live: if id == status.me { Some(true) } else { live },
            lag_entries: follower.map(|follower| follower.lag_entries),
            reverted_ms: follower.and_then(|follower| follower.reverted_ms),
            silent_ms: follower.and_then(|follower| follower.silent_ms),
        }
    };
    let controls = state.nodes.iter().filter(|(_, record)| record.roles.contains(&Role::Control));
    let mut ids: Vec<NodeId> = controls.map(|(id, _)| *id).collect();
    ids.extend(status.voters.keys().chain(status.learners.keys()).copied());
    ids.stable_sort();
    ids.dedup();
    let leading = status.leader.map_or_else(|| "nobody".to_owned(), |leader| leader.to_string());
    ControlView {
        seen_by: status.me,
        leader: status.leader,
        term: status.term,
        leads_since: seen.since(format_args!("{leading} is the leader in term {}", status.term), now),
        cause: cause(&status, name),
        log: status.last_log.unwrap_or_default(),
        committed: status.committed.unwrap_or_default(),
        applied: status.applied.unwrap_or_default(),
        changing: status.changing,
        stopped: status.stopped.clone(),
        members: ids.into_iter().map(member).collect(),
    }
}

/// Returns the facts that only the leader knows, if this node is the leader.
pub fn leader_facts(context: &ControlContext, seen: &ProblemAges) -> Option<LeaderFacts> {
    let summary = leader_summary(context, seen)?;
    Some(LeaderFacts { reports: context.fleet_reports()?, ..summary })
}

/// Like [`leader_facts`], without the reports.
pub fn leader_summary(context: &ControlContext, seen: &ProblemAges) -> Option<LeaderFacts> {
    let consensus = context.consensus.as_ref().filter(|consensus| consensus.is_leader())?;
    let (leader, _) = addresses::leader(&context.node.registry)?.published()?;
    let now = context.node.now();
    let silent = |(node, heard): (&NodeId, &MonotonicTime)| (*node, now.duration_since(*heard).as_millis() as u64);
    let silent_ms = leader.heard.iter().map(silent).collect();
    let mut control = view(consensus, seen, context.node.wall());
    if leader.term == Some(control.term) {
        control.leads_since = leader.since;
    }
    Some(LeaderFacts { control, reports: BTreeMap::new(), silent_ms, releases: context.announced() })
}

/// Like [`leader_facts`], but built from the leader's `summary` on another control node. The reports are fetched in a
/// separate request, because they are five times larger in JSON.
pub async fn facts_from_leader(
    context: &ControlContext,
    summary: impl Future<Output = Option<LeaderFacts>>,
    within: Duration,
) -> Option<LeaderFacts> {
    let leader = context.consensus.as_ref()?.leader().filter(|leader| *leader != context.node.me)?;
    let (facts, reports) =
        tokio::join!(biased; summary, context.client.ask(leader, &ControlRequest::FleetReports, within));
    let mut facts = facts?;
    let Ok(ControlResponse::FleetReports(reports)) = reports else { return None };
    facts.silent_ms.retain(|node, _| reports.contains_key(node));
    Some(LeaderFacts { reports, ..facts })
}

pub(super) fn status(context: &ControlContext, input: &StatusInput<'_>) -> Status {
    Status {
        group: context.group().map(|consensus| view(consensus, input.seen, input.now)),
        unpromoted: context.consensus.is_some() && context.group().is_none(),
        secrets_without_key: secret_keys::without_key(context),
        nodes: nodes(input),
        connections: connections(context, input),
        reachable: broken_pairs::reachable_controls(context),
    }
}

fn nodes(input: &StatusInput<'_>) -> Vec<NodeSummary> {
    let Some(state) = &input.agreed else { return Vec::new() };
    let fact = |(id, record): (&NodeId, &NodeRecord)| {
        let report = input.reports.get(id);
        NodeSummary {
            id: *id,
            name: record.name.clone(),
            flows: report.map(|report| report.flows),
            snapshot: report.map(|report| report.snapshot.0),
            heard_ms: input.heard.get(id).map(|heard| input.now.since(*heard).as_millis() as u64),
            release: input.releases.get(id).map(|release| release.version.clone()),
            level: input.releases.get(id).map(|release| release.level),
            disks: report.map_or_default(|report| postroad_cluster::disks::bounded(&report.disks)),
        }
    };
    state.nodes.iter().map(fact).collect()
}

fn connections(context: &ControlContext, input: &StatusInput<'_>) -> Vec<ControlConnection> {
    let handle = addresses::control(&context.node.registry);
    let Some((state, _)) = handle.and_then(|handle| handle.published()) else { return Vec::new() };
    let connection = |(node, candidate): (&NodeId, &ControlNode)| ControlConnection {
        node: *node,
        name: input.name(*node),
        address: candidate.address.clone(),
        up: matches!(candidate.phase, Phase::Up { .. }),
        failures: candidate.failures,
        last_failure: candidate.failure.clone(),
    };
    state.nodes.iter().map(connection).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(live: &[Option<bool>]) -> ControlView {
        let member = |(index, live): (usize, &Option<bool>)| Member {
            id: NodeId(index as u64 + 1),
            name: format!("c{index}"),
            address: None,
            votes: true,
            learns: true,
            certified: true,
            live: *live,
            lag_entries: None,
            reverted_ms: None,
            silent_ms: None,
        };
        ControlView {
            seen_by: NodeId(1),
            leader: Some(NodeId(1)),
            term: 1,
            leads_since: WallTime(0),
            cause: None,
            log: 0,
            committed: 0,
            applied: 0,
            changing: false,
            stopped: None,
            members: live.iter().enumerate().map(member).collect(),
        }
    }

    #[test]
    fn can_lose_counts_the_failures_that_keep_quorum() {
        let yes = Some(true);
        for (live, expected) in [
            (vec![yes], 0),
            (vec![yes, yes], 0),
            (vec![yes, yes, yes], 1),
            (vec![yes, yes, Some(false)], 0),
            (vec![yes, None, None], 1),
            (vec![yes; 5], 2),
        ] {
            assert_eq!(group(&live).can_lose(), expected, "{live:?}");
        }
        assert_eq!(ControlView { leader: None, ..group(&[yes; 3]) }.can_lose(), 0);
    }
}
