//! Detects control plane problems for `status`: the health of the Raft group, unreachable nodes, and this node's
//! connections to control nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use postroad_cluster::{
    id::{NodeId, Role},
    limits::{CLOCK_AHEAD_MAX, CLOCK_OFF_MIN, RAFT_PROMOTE_LAG_MAX, SNAPSHOT_LAG_MAX},
    workload::{lease::VoterId, limits::VOTERS_MIN, record::WorkloadRecord},
};
use postroad_core::{
    collect::{Collect, StableSort},
    level::Level,
};

use super::{
    broken_pairs,
    status::{ControlConnection, ControlView, Member, NodeSummary, Status},
};
use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, immediate, persistent, some},
};

/// With fewer voters than this, losing one loses quorum.
const VOTERS_SAFE: usize = 3;

/// How long a member's lost log entries are reported as a problem. The leader has repaired them, but an operator should
/// still find out.
const REVERSION_SHOWN: Duration = Duration::from_hours(1);

/// The effects of having no leader.
const WITHOUT_LEADER: &str = "the cluster has no leader: changes are blocked, workloads with a lease stop if their \
    voting relays have lost quorum too, and links work only through a relay that both ends reach";

pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let leaderless = input.present.is_none();
    if let Some(control) = &status.group {
        group(collector, control, &status.reachable, input);
        if !leaderless {
            unreachable_nodes(collector, status, input);
            clocks(collector, input);
            snapshots(collector, input);
            lost_voters(collector, input);
        }
    }
    if let Some(restore) =
        input.agreed.as_ref().and_then(|state| state.restore.as_ref()).filter(|restore| !restore.is_accepted)
    {
        let found = match restore.findings.len() + restore.held.len() {
            0 => "no node has reported a later change so far".to_owned(),
            count => format!(
                "nodes have reported {} made after the backup",
                crate::problem::plural(count, "change", "changes")
            ),
        };
        let message = format!("the cluster was restored from a backup, and {found}");
        let hint = "Nodes get no new secrets or certificates until you review and accept the restore report: postroad \
            control restore-report";
        collector.add(
            immediate(Severity::Degraded, "RESTORE_NOT_ACCEPTED").since(restore.at),
            "restore",
            message,
            hint,
        );
    }
    if status.unpromoted {
        let name = input.names.get(&input.me).map_or("NAME", |name| name.as_str());
        let message = "this control node cannot vote or sign yet, because it has not been promoted";
        let hint = format!("Promote it on {name}: postroad control promote {name} --authority FILE");
        collector.add_own(immediate(Severity::AtRisk, "CONTROL_NOT_PROMOTED"), "control", message, hint);
    }
    if let Some(first) = status.secrets_without_key.first() {
        let message = format!(
            "this control node cannot deliver these secrets to nodes, because it is missing their keys: {}",
            some(status.secrets_without_key.iter().map(ToString::to_string))
        );
        let hint = format!(
            "Bring the other control nodes back online. If they are permanently lost, set each secret again: postroad \
             secret set {first} --file FILE"
        );
        collector.add_own(persistent(Severity::AtRisk, "SECRET_KEY_MISSING"), "secrets", message, hint);
    }
    connections(collector, &status.connections);
}

/// Reports that this node has no leader although it reaches enough voters, so quorum is not lost. Returns whether that
/// is the case.
fn cut_off_from_leader(
    collector: &mut ProblemCollector<'_>,
    control: &ControlView,
    reachable: &BTreeSet<NodeId>,
    input: &StatusInput<'_>,
) -> bool {
    let others = control.voters().filter(|member| member.id != input.me);
    let (reached, missed): (Vec<&Member>, Vec<&Member>) = others.partition(|member| reachable.contains(&member.id));
    let Some(third) = reached.first() else { return false };
    if control.stopped.is_some() || missed.is_empty() || 2 * missed.len() >= control.voters().count() {
        return false;
    }
    let message = format!(
        "changes are blocked on {} because it has no leader: it cannot reach {}, but it reaches {}",
        input.name(input.me),
        some(missed.iter().map(|member| &member.name)),
        some(reached.iter().map(|member| &member.name))
    );
    let hint = format!("The other control nodes may still have a leader. Check on {}: postroad status", third.name);
    collector.add(immediate(Severity::Failing, "CONTROL_NO_LEADER"), "control", message, hint);
    true
}

fn group(
    collector: &mut ProblemCollector<'_>,
    control: &ControlView,
    reachable: &BTreeSet<NodeId>,
    input: &StatusInput<'_>,
) {
    if let Some(why) = &control.stopped {
        let name = input.name(control.seen_by);
        let message = format!("Raft has stopped on control node {name}: {why}");
        let hint = format!("Fix the cause on {name}. If the node does not recover automatically, restart it");
        collector.add(immediate(Severity::Failing, "CONTROL_STOPPED"), "control", message, hint);
    }
    let is_explained = collector.has("CONTROL_NO_LEADER");
    if control.leader.is_none() && !is_explained && !cut_off_from_leader(collector, control, reachable, input) {
        let voters: Vec<&str> = control.voters().map(|member| member.name.as_str()).collect();
        let others = || control.voters().filter(|member| member.id != input.me);
        let unreachable = others().filter(|member| !reachable.contains(&member.id));
        let off: Vec<&str> = unreachable.map(|member| member.name.as_str()).collect();
        let lost: Vec<&str> = others().map(|member| member.name.as_str()).collect();
        let me = input.name(input.me);
        let message = if control.stopped.is_some() {
            format!(
                "this control node has stopped and does not know the leader; the voting control nodes are {}",
                some(&voters)
            )
        } else if off.is_empty() {
            format!("{WITHOUT_LEADER}; the voting control nodes are {}", some(&voters))
        } else {
            let count = voters.len();
            format!(
                "{WITHOUT_LEADER}; {me} cannot reach {} of the {count} voting control nodes: {}",
                off.len(),
                some(&off)
            )
        };
        let mut hint = match voters[..] {
            [only] => format!("On {only}, check that the node is running and reachable: postroad status"),
            _ => {
                "Make sure that a majority of them are running and can reach each other, then check: postroad control \
                 list"
                    .to_owned()
            }
        };
        // Do not advise a node that the others have removed to start a second cluster.
        if collector.has("CONTROL_DISOWNED") {
            "Another control node reports that this node was removed. If that is correct, shut this node down"
                .clone_into(&mut hint);
        } else if control.stopped.is_some() && !lost.is_empty() {
            hint = format!(
                "The other control nodes may still have a leader. Check on {}: postroad status",
                lost.join(" or ")
            );
        } else if !off.is_empty() {
            hint = format!(
                "Check that these hosts are up and that their nodes are running: {}. If they are, check the network of \
                 {me}. The cluster recovers automatically once a majority is connected. If their addresses have \
                 changed, run for each new address: postroad control connect HOST:PORT. Only if the hosts are \
                 permanently lost: {}stop the remaining control nodes and run on {me}: \
                 postroad control recover --lost {}",
                some(&off),
                recover_or(input, &off.join(" --off ")),
                lost.join(" --lost ")
            );
        }
        collector.add(immediate(Severity::Failing, "CONTROL_NO_LEADER"), "control", message, hint);
    } else if control.leader.is_some() && input.present.is_none() {
        let message =
            "this status is missing the other nodes' reports, because the leader is not responding to this node";
        let hint = "Run postroad status on the leader. To find the leader: postroad control list";
        collector.add(persistent(Severity::Degraded, "CONTROL_LEADER_SILENT"), "control", message, hint);
    }
    // A stopped member hears from nobody, so it would report every other member as lost.
    if control.stopped.is_some() {
        return;
    }
    let joined = || control.members.iter().filter(|member| !input.awaits_host(member.id));
    let in_broken_pair = broken_pairs::report(collector, input);
    for member in joined() {
        if !in_broken_pair.contains(&member.id) {
            self::member(collector, member, input);
        }
        promotion(collector, member, joined().count());
    }
    let voters = control.voters().count();
    if voters < VOTERS_SAFE {
        let message = match voters {
            1 => "there is only one voting control node: changes are blocked while it is down, and the cluster state \
                is lost if its disk fails"
                .to_owned(),
            _ => format!("there are only {voters} voting control nodes: changes are blocked while either is down"),
        };
        let hint = format!(
            "With three control nodes, the cluster survives the loss of one. {}",
            hint_for_three_voters(control, input)
        );
        collector.add(immediate(Severity::AtRisk, "CONTROL_FEW_VOTERS"), "control", message, hint);
    }
}

/// Suggests the next step toward three voters with the fleet's existing hosts, in the order that `setup` would use.
fn hint_for_three_voters(control: &ControlView, input: &StatusInput<'_>) -> String {
    if let Some(lost) = control.members.iter().find(|member| input.awaits_host(member.id)) {
        return format!("Replace the lost host: {}", replacement(input, &lost.name));
    }
    let missing = VOTERS_SAFE.saturating_sub(control.members.len());
    if missing == 0
        && let Some(Member { name, .. }) = control.members.iter().find(|member| !member.votes)
    {
        return format!("Make {name} a voter: postroad control promote {name} --authority FILE");
    }
    let mut nodes = input.agreed.iter().flat_map(|state| &state.nodes);
    let plain = nodes.find(|(id, node)| {
        !node.roles.contains(&Role::Control) && !node.roles.contains(&Role::Operator) && !input.is_silent(**id)
    });
    let add = format!("postroad node add {}", vec!["root@HOST"; missing].join(" "));
    let Some((_, node)) = plain else {
        return format!("Add more: {add}; or create a join token manually: postroad token create --role control");
    };
    let advertise = if node.advertised.is_some() { "" } else { " --advertise HOST:9443" };
    format!(
        "Add more: {add}; or make {0} a control node: postroad node role {0} control{advertise} --authority FILE",
        node.name
    )
}

/// Returns the `recover` command for the operator's machine, which a hint lists before the manual steps. `off` is the
/// text after the first `--off`. The result is empty below the format level that the command needs.
fn recover_or(input: &StatusInput<'_>, off: &str) -> String {
    let state = input.agreed.as_ref().filter(|state| state.level >= Level(4));
    match state.and_then(|state| state.cluster.as_ref()) {
        Some(cluster) => format!("postroad recover {cluster} --off {off}; or manually, "),
        None => String::new(),
    }
}

/// Returns the commands that move a node to a new host.
fn replacement(input: &StatusInput<'_>, node: &str) -> String {
    format!("{}postroad node re-enroll {node}", recover_or(input, &format!("{node}=root@HOST")))
}

fn member(collector: &mut ProblemCollector<'_>, member: &Member, input: &StatusInput<'_>) {
    let subject = format!("control {}", member.name);
    let name = &member.name;
    if member.live == Some(false) && member.learns {
        let severity = if member.votes { Severity::Degraded } else { Severity::AtRisk };
        // The message has no duration, because an alert keeps its text for as long as it is open.
        let message = if input.is_silent(member.id) {
            format!("control node {name} is down or unreachable")
        } else {
            format!("control node {name} is unreachable from the leader")
        };
        let began = input.now.before(Duration::from_millis(member.silent_ms.unwrap_or_default()));
        let mut hint = format!("On {name}, check whether the node is running: postroad status");
        // A node that still reports through another control node is running.
        if input.is_silent(member.id) {
            hint = format!(
                "{hint}. If its host or disk is gone for good, replace it: {}. To continue without it: \
                 postroad control remove {name}",
                replacement(input, name)
            );
        }
        collector.add(immediate(severity, "CONTROL_SILENT").since(began), subject.clone(), message, hint);
    } else if member.lag_entries.is_some_and(|lag| lag > RAFT_PROMOTE_LAG_MAX) {
        let lag = member.lag_entries.unwrap_or_default();
        let message = format!("control node {name} is {lag} log entries behind the leader");
        collector.add(
            persistent(Severity::AtRisk, "CONTROL_BEHIND"),
            subject.clone(),
            message,
            "Check its disk and network",
        );
    }
    if member.reverted_ms.is_some_and(|ms| u128::from(ms) < REVERSION_SHOWN.as_millis()) {
        let message = format!(
            "control node {name} lost log entries that it had acknowledged, and the leader resent them: either its \
             data directory was restored from a copy, or its disk loses synced writes"
        );
        let hint = format!(
            "Never restore a control node's data directory from a copy. If nobody restored it, the disk is faulty and \
             you should remove the node: postroad control remove {name}"
        );
        collector.add(immediate(Severity::AtRisk, "CONTROL_LOG_REVERTED"), subject, message, hint);
    }
}

/// `joined` is the number of control nodes.
fn promotion(collector: &mut ProblemCollector<'_>, member: &Member, joined: usize) {
    // With two voters, losing either one loses quorum, so `setup` gives the second control node no vote.
    let awaits_third = !member.votes && joined < VOTERS_SAFE;
    if !member.certified || !member.votes && !awaits_third {
        let name = &member.name;
        let missing = match (member.votes, member.certified) {
            (false, false) => "cannot vote or sign yet",
            (false, true) => "is not a voter",
            _ => "can vote, but is not certified to sign snapshots or issue certificates",
        };
        let message = format!("control node {name} {missing}");
        let when = if awaits_third { "After a third control node has joined, run on" } else { "On" };
        let hint = format!("{when} {name}: postroad control promote {name} --authority FILE");
        collector.add(immediate(Severity::AtRisk, "CONTROL_NOT_PROMOTED"), format!("control {name}"), message, hint);
    }
}

/// Reports nodes that the leader has not heard from, except unresponsive control nodes that are already reported.
fn unreachable_nodes(collector: &mut ProblemCollector<'_>, status: &Status, input: &StatusInput<'_>) {
    let members = status.group.iter().flat_map(|group| &group.members);
    let known: Vec<NodeId> =
        members.filter(|member| member.live == Some(false) && member.learns).map(|member| member.id).collect();
    let has_leader = status.group.as_ref().is_some_and(|group| group.leader.is_some());
    let unreachable = status.nodes.iter().filter(|node| input.is_silent(node.id) && !known.contains(&node.id));
    for NodeSummary { id, name, .. } in unreachable {
        if input.awaits_host(*id) {
            let message =
                format!("the host of {name} was lost, and everything that depends on it is waiting for a replacement");
            let hint = format!(
                "Replace the host: {}. To remove the node instead: postroad node remove {name} --force",
                replacement(input, name.as_str())
            );
            collector.add(immediate(Severity::Degraded, "NODE_SILENT"), format!("node {name}"), message, hint);
            continue;
        }
        let message = format!("node {name} is down or unreachable: it is not reporting to the control nodes");
        let check = format!("On {name}, check whether the node is running: postroad status");
        // Without a leader, no node can be enrolled or removed.
        let hint = if has_leader {
            format!(
                "{check}. If its host or disk is gone for good, replace it: {}. To continue without it: postroad node \
                 remove {name}",
                replacement(input, name.as_str())
            )
        } else {
            check
        };
        let kind = input.silence(*id, Severity::Degraded, "NODE_SILENT");
        collector.add(kind, format!("node {name}"), message, hint);
    }
}

/// Reports strict workloads that have lost most of their voters while too few relays are running to replace them.
fn lost_voters(collector: &mut ProblemCollector<'_>, input: &StatusInput<'_>) {
    let Some(state) = &input.agreed else { return };
    let relays = state.relays();
    let running = relays.iter().filter(|(relay, view)| !view.draining && !input.is_silent(**relay)).count();
    let hint = match relays.iter().find(|(relay, _)| input.awaits_host(**relay)) {
        Some((_, lost)) => format!("Replace the lost host: {}", replacement(input, lost.name.as_str())),
        None if relays.len() < VOTERS_MIN => {
            "Add hosts (the first three become relays): postroad node add root@HOST".to_owned()
        }
        None => "Start or resume the other relays. To see their state: postroad relay list".to_owned(),
    };
    let with_host = relays.keys().filter(|relay| !input.awaits_host(**relay)).count();
    let outlook = if with_host < VOTERS_MIN && state.level >= Level(4) {
        "it will resume without a lease in about a minute, provided that one of its nodes is online".to_owned()
    } else {
        format!("it gets new voters about a minute after {VOTERS_MIN} relays are running (currently {running})")
    };
    let is_left = |voter: &&VoterId| state.nodes.contains_key(&voter.relay());
    let is_lost =
        |record: &WorkloadRecord| record.lease.voters.iter().filter(is_left).count() < record.lease.majority();
    let strict = state.workloads.workloads.iter().filter(|(_, record)| record.has_lease() && record.is_wanted());
    for (name, record) in strict {
        if running < VOTERS_MIN && is_lost(record) {
            let message = format!("workload {name} cannot run because most of its voters were lost: {outlook}");
            collector.add(
                immediate(Severity::Failing, "WORKLOAD_VOTERS_LOST"),
                format!("workload {name}"),
                message,
                &hint,
            );
        }
    }
}

/// Reports nodes that send reports but do not apply all of the cluster's changes.
fn snapshots(collector: &mut ProblemCollector<'_>, input: &StatusInput<'_>) {
    let Some(state) = &input.agreed else { return };
    for (node, report) in input.reports.iter().filter(|(node, _)| state.nodes.contains_key(node)) {
        let name = input.name(*node);
        let held = report.snapshot;
        let release = input.releases.get(node);
        let subject = format!("node {name}");
        if *node != input.me && !report.unreadable.is_empty() {
            collector.unreadable_parts(&name, report.unreadable.iter().cloned(), false);
        }
        if let Some(release) = release.filter(|release| release.level < state.level) {
            let message = format!(
                "node {name} receives no changes and keeps running on its last snapshot: its release {} only supports \
                 format level {}, but the cluster is at level {}",
                release.version, release.level, state.level
            );
            let hint = format!("Start {name} with {}. You can keep its data directory", state.level.releases());
            collector.add(immediate(Severity::Degraded, "NODE_LEVEL_BEHIND"), subject, message, hint);
        } else if held < state.version {
            // In a busy cluster every report lags a little, but does not stay at the same version for long.
            let since = input.seen.since(format_args!("{node} holds the outdated {held}"), input.now);
            if input.heard.get(node).is_some_and(|heard| heard.since(since) >= SNAPSHOT_LAG_MAX) {
                let message = format!(
                    "changes are not taking effect on node {name}: it is stuck at snapshot {held}, but the cluster is \
                     at {}",
                    state.version
                );
                let hint = format!(
                    "Upgrade {name} if postroad node list shows an older release for it. Otherwise, find the cause on \
                     {name}: postroad status"
                );
                collector.add(
                    immediate(Severity::Degraded, "NODE_SNAPSHOT_BEHIND").since(since),
                    subject,
                    message,
                    hint,
                );
            }
        }
    }
}

/// Returns how many seconds each wrong clock is ahead of the median of all clocks. Each node `measured` its clock
/// against the leader's time, but the leader's clock may be the wrong one.
fn deviations(measured: &BTreeMap<NodeId, i64>) -> impl Iterator<Item = (NodeId, i64)> {
    let mut sorted: Vec<i64> = measured.values().copied().collect();
    sorted.stable_sort();
    // If there are two medians, use the one closer to the leader's time.
    let middle = [sorted.len().saturating_sub(1) / 2, sorted.len() / 2].into_iter().filter_map(|at| sorted.get(at));
    let middle = middle.min_by_key(|ahead| ahead.unsigned_abs()).copied().unwrap_or_default();
    let deviation = move |(node, ahead): (&NodeId, &i64)| (*node, ahead.saturating_sub(middle));
    measured.iter().map(deviation).filter(|(_, ahead)| ahead.unsigned_abs() >= CLOCK_OFF_MIN.as_secs())
}

fn clocks(collector: &mut ProblemCollector<'_>, input: &StatusInput<'_>) {
    let measured = input.reports.iter().map(|(node, report)| (*node, report.clock_ahead_seconds)).collect_map();
    for (node, ahead) in deviations(&measured) {
        let name = input.name(node);
        let by = Duration::from_secs(ahead.unsigned_abs());
        let far = match by.as_secs() {
            seconds @ ..120 => format!("{seconds} s"),
            seconds @ 120..7_200 => format!("{} min", seconds / 60),
            seconds => format!("{} h", seconds / 3_600),
        };
        let side = if ahead > 0 { "ahead of" } else { "behind" };
        let (severity, effect) = if by > CLOCK_AHEAD_MAX {
            (Severity::Degraded, "certificates and policies are treated as expired or not yet valid")
        } else {
            (Severity::AtRisk, "certificates and policies stop working on that node if the difference reaches one hour")
        };
        let message = format!("the clock on node {name} is {far} {side} most other nodes: {effect}");
        let hint = format!(
            "On {name}, run timedatectl to check whether the clock is synchronized. If it is not, install chrony or \
             enable systemd-timesyncd"
        );
        collector.add(immediate(severity, "CLOCK_WRONG"), format!("node {name}"), message, hint);
    }
}

fn connections(collector: &mut ProblemCollector<'_>, controls: &[ControlConnection]) {
    if controls.is_empty() || controls.iter().any(|control| control.up) {
        return;
    }
    let reason = |control: &ControlConnection| {
        let failure = control.last_failure.as_deref().unwrap_or("not tried yet");
        format!("{} at {}: {failure}", control.name, control.address)
    };
    let message = format!(
        "no control node is reachable ({}): changes from this node are blocked, but links that can reach a relay keep \
         working from the last snapshot",
        some(controls.iter().map(reason))
    );
    let hint = "Check that UDP traffic can reach the control nodes. On one of them, check that they are running: \
        postroad control list. If the cluster was restored or moved to a new address: postroad control connect \
        HOST:PORT";
    collector.add_own(persistent(Severity::Degraded, "CONTROL_UNREACHABLE"), "control", message, hint);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_wrong_if_most_others_differ_from_it() {
        let wrong = |measured: &[i64]| {
            let measured = (1..).map(NodeId).zip(measured.iter().copied()).collect();
            deviations(&measured).map(|(node, ahead)| (node.0, ahead)).collect::<Vec<_>>()
        };
        // The first node is the leader, so its measured offset is zero.
        for (measured, expected) in [
            (vec![], vec![]),
            (vec![0], vec![]),
            (vec![0, 4, -4], vec![]),
            (vec![0, -90], vec![(2, -90)]),
            (vec![0, 0, 3_000, 0], vec![(3, 3_000)]),
            (vec![0, -600, -601, -600], vec![(1, 600)]),
            (vec![0, i64::MIN, i64::MAX], vec![(2, i64::MIN), (3, i64::MAX)]),
        ] {
            assert_eq!(wrong(&measured), expected, "{measured:?}");
        }
    }
}
