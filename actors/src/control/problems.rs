//! Detects control plane problems for `status`: the health of the Raft group, unreachable nodes, and this node's
//! connections to control nodes.

use std::{collections::BTreeMap, time::Duration};

use postroad_cluster::{
    id::{NodeId, Role},
    limits::{CLOCK_AHEAD_MAX, CLOCK_OFF_MIN, RAFT_PROMOTE_LAG_MAX, SNAPSHOT_LAG_MAX},
    workload::{lease::VoterId, limits::VOTERS_MIN, record::WorkloadRecord},
};
use postroad_core::{
    collect::{Collect, StableSort},
    level::Level,
};

use super::status::{ControlConnection, ControlView, Member, NodeSummary, Status};
use crate::{
    component::StatusInput,
    problem::{ProblemCollector, Severity, at_once, lasting, some},
};

/// With fewer voters than this, losing one loses quorum.
const VOTERS_SAFE: usize = 3;

/// How long a member's lost log entries are reported as a problem. The leader has repaired them, but an operator should
/// still find out.
const REVERSION_SHOWN: Duration = Duration::from_hours(1);

pub(super) fn find(status: &Status, input: &StatusInput<'_>, collector: &mut ProblemCollector<'_>) {
    let leaderless = input.present.is_none();
    if let Some(control) = &status.group {
        group(collector, control, input);
        if !leaderless {
            silent_nodes(collector, status, input);
            clocks(collector, input);
            snapshots(collector, input);
            lost_voters(collector, input);
        }
    }
    if let Some(restore) =
        input.agreed.as_ref().and_then(|state| state.restore.as_ref()).filter(|restore| !restore.is_accepted)
    {
        let found = match restore.findings.len() + restore.held.len() {
            0 => "no node has shown a later change so far".to_owned(),
            count => format!("nodes have shown {} after it", crate::problem::plural(count, "change", "changes")),
        };
        let message = format!("the cluster was restored from a backup, and {found}");
        let hint = "Its nodes get no new secrets or certificates until you have read the report and accepted it: \
                    postroad control restore-report";
        collector.add(at_once(Severity::Degraded, "RESTORE_NOT_ACCEPTED").since(restore.at), "restore", message, hint);
    }
    if status.unpromoted {
        let name = input.names.get(&input.me).map_or("NAME", |name| name.as_str());
        let message = "this control node has joined but is not promoted: it neither votes nor signs yet";
        let hint = format!("On {name}: postroad control promote {name} --authority FILE");
        collector.add_own(at_once(Severity::AtRisk, "CONTROL_NOT_PROMOTED"), "control", message, hint);
    }
    if let Some(first) = status.secrets_without_key.first() {
        let message = format!(
            "this control node lacks a key of these secrets, so no node gets it from here: {}",
            some(status.secrets_without_key.iter().map(ToString::to_string))
        );
        let hint = format!(
            "Bring back the other control nodes. If they are lost, set each value again: postroad secret set {first} \
             --file FILE"
        );
        collector.add_own(lasting(Severity::AtRisk, "SECRET_KEY_MISSING"), "secrets", message, hint);
    }
    connections(collector, &status.connections);
}

fn group(collector: &mut ProblemCollector<'_>, control: &ControlView, input: &StatusInput<'_>) {
    if let Some(why) = &control.stopped {
        let name = input.name(control.seen_by);
        let message = format!("Raft has stopped on control node {name}: {why}");
        let hint = format!("On {name}, remove the cause. Restart the node if it does not return by itself");
        collector.add(at_once(Severity::Failing, "CONTROL_STOPPED"), "control", message, hint);
    }
    if control.leader.is_none() {
        let voters: Vec<&str> = control.voters().map(|member| member.name.as_str()).collect();
        let situation = if control.stopped.is_some() {
            "this control node has stopped, so it knows no leader"
        } else {
            "no control node leads: nothing can be changed and no node can join, but links keep working"
        };
        let message = format!("{situation}; the voting control nodes are {}", some(&voters));
        let others = control.voters().filter(|member| member.id != input.me);
        let lost: Vec<&str> = others.map(|member| member.name.as_str()).collect();
        let mut hint = match voters[..] {
            [only] => format!("Make sure that {only} runs and can be reached: postroad status, on {only}"),
            _ => {
                "Make sure that more than half of them run and reach each other, then: postroad control list".to_owned()
            }
        };
        // Do not advise a node that the others have removed to start a second cluster.
        if collector.has("CONTROL_DISOWNED") {
            "Another control node refuses this one as removed. If that is right, switch this node off"
                .clone_into(&mut hint);
        } else if control.stopped.is_some() && !lost.is_empty() {
            hint = format!("The others may have a leader: postroad status, on {}", lost.join(" or "));
        } else if !lost.is_empty() {
            hint = format!(
                "{hint}. If no majority can ever return: {}stop the control nodes that are left, and run on {}: \
                 postroad control recover --lost {}",
                recover_or(input, &lost.join(" --off ")),
                input.name(input.me),
                lost.join(" --lost ")
            );
        }
        collector.add(at_once(Severity::Failing, "CONTROL_NO_LEADER"), "control", message, hint);
    } else if input.present.is_none() {
        let message = "the leader does not answer this node, so this status lacks what other nodes have reported";
        let hint = "Find the leader with postroad control list, then run postroad status there";
        collector.add(lasting(Severity::Degraded, "CONTROL_LEADER_SILENT"), "control", message, hint);
    }
    // A stopped member hears from nobody, so it would report every other member as lost.
    if control.stopped.is_some() {
        return;
    }
    let joined = || control.members.iter().filter(|member| !input.awaits_host(member.id));
    for member in joined() {
        self::member(collector, member, input);
        promotion(collector, member, joined().count());
    }
    let voters = control.voters().count();
    if voters < VOTERS_SAFE {
        let message = match voters {
            1 => "there is one voting control node: while it is down nothing can be changed, and losing its disk \
                 loses the cluster's state"
                .to_owned(),
            _ => format!("there are {voters} voting control nodes: while either is down, nothing can be changed"),
        };
        let hint = format!("Three control nodes survive the loss of one. {}", way_to_three_voters(control, input));
        collector.add(at_once(Severity::AtRisk, "CONTROL_FEW_VOTERS"), "control", message, hint);
    }
}

/// Suggests the next step toward three voters with the fleet's existing hosts, in the order that `setup` would use.
fn way_to_three_voters(control: &ControlView, input: &StatusInput<'_>) -> String {
    if let Some(lost) = control.members.iter().find(|member| input.awaits_host(member.id)) {
        return format!("Put a host in the place of a lost one: {}", replacement(input, &lost.name));
    }
    let missing = VOTERS_SAFE.saturating_sub(control.members.len());
    if missing == 0
        && let Some(Member { name, .. }) = control.members.iter().find(|member| !member.votes)
    {
        return format!("Give {name} a vote: postroad control promote {name} --authority FILE");
    }
    let mut nodes = input.agreed.iter().flat_map(|state| &state.nodes);
    let plain = nodes.find(|(id, node)| {
        !node.roles.contains(&Role::Control) && !node.roles.contains(&Role::Operator) && !input.is_silent(**id)
    });
    let add = format!("postroad node add {}", vec!["root@HOST"; missing].join(" "));
    let Some((_, node)) = plain else {
        return format!("Add more: {add}; or invite one by hand: postroad token create --role control");
    };
    let advertise = if node.advertised.is_some() { "" } else { " --advertise HOST:9443" };
    format!("Add more: {add}; or make {0} one: postroad node role {0} control{advertise} --authority FILE", node.name)
}

/// Returns the `recover` command for the operator's machine, which a hint lists before the manual steps. `off` is the
/// text after the first `--off`. The result is empty below the format level that the command needs.
fn recover_or(input: &StatusInput<'_>, off: &str) -> String {
    let state = input.agreed.as_ref().filter(|state| state.level >= Level(4));
    match state.and_then(|state| state.cluster.as_ref()) {
        Some(cluster) => format!("postroad recover {cluster} --off {off}; or by hand, "),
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
        let silence = member.silent_ms.map_or_else(
            || "has not answered this leader".to_owned(),
            |silent| format!("has not answered for {} s", silent / 1_000),
        );
        let message = format!("control node {name} {silence}");
        let hint = format!(
            "Check whether it runs: postroad status, on {name}; to replace its host or disk: {}; to do \
             without it: postroad control remove {name}",
            replacement(input, name)
        );
        collector.add(at_once(severity, "CONTROL_SILENT"), subject.clone(), message, hint);
    } else if member.lag_entries.is_some_and(|lag| lag > RAFT_PROMOTE_LAG_MAX) {
        let lag = member.lag_entries.unwrap_or_default();
        let message = format!("control node {name} is {lag} entries behind");
        collector.add(
            lasting(Severity::AtRisk, "CONTROL_BEHIND"),
            subject.clone(),
            message,
            "Check its disk and network",
        );
    }
    if member.reverted_ms.is_some_and(|ms| u128::from(ms) < REVERSION_SHOWN.as_millis()) {
        let message = format!(
            "control node {name} had lost entries that it had acknowledged, and the leader has sent them again: its data \
             directory was restored from a copy, or its disk does not keep what it has synced"
        );
        let hint = format!(
            "Never restore a control node's data directory. If it was not restored, its disk is faulty, so remove \
             the node: postroad control remove {name}"
        );
        collector.add(at_once(Severity::AtRisk, "CONTROL_LOG_REVERTED"), subject, message, hint);
    }
}

/// `joined` is the number of control nodes.
fn promotion(collector: &mut ProblemCollector<'_>, member: &Member, joined: usize) {
    // With two voters, losing either one loses quorum, so `setup` gives the second control node no vote.
    let awaits_third = !member.votes && joined < VOTERS_SAFE;
    if !member.certified || !member.votes && !awaits_third {
        let name = &member.name;
        let missing = match (member.votes, member.certified) {
            (false, false) => "neither votes nor signs yet",
            (false, true) => "does not vote",
            _ => "votes, but may not sign, so nodes get no snapshots or certificates from it",
        };
        let message = format!("control node {name} has joined and {missing}");
        let when = if awaits_third { "Once a third control node has joined, on" } else { "On" };
        let hint = format!("{when} {name}: postroad control promote {name} --authority FILE");
        collector.add(at_once(Severity::AtRisk, "CONTROL_NOT_PROMOTED"), format!("control {name}"), message, hint);
    }
}

/// Reports nodes that the leader has not heard from, except unresponsive control nodes that are already reported.
fn silent_nodes(collector: &mut ProblemCollector<'_>, status: &Status, input: &StatusInput<'_>) {
    let members = status.group.iter().flat_map(|group| &group.members);
    let known: Vec<NodeId> =
        members.filter(|member| member.live == Some(false) && member.learns).map(|member| member.id).collect();
    let has_leader = status.group.as_ref().is_some_and(|group| group.leader.is_some());
    let silent = status.nodes.iter().filter(|node| input.is_silent(node.id) && !known.contains(&node.id));
    for NodeSummary { id, name, .. } in silent {
        if input.awaits_host(*id) {
            let message = format!("the host of {name} was lost, and what depends on it waits for a new host");
            let hint = format!(
                "Put a host in its place: {}; or give that up: postroad node remove {name} --force",
                replacement(input, name.as_str())
            );
            collector.add(at_once(Severity::Degraded, "NODE_SILENT"), format!("node {name}"), message, hint);
            continue;
        }
        let message = format!("node {name} does not report to the control nodes: it is down or cut off");
        let check = format!("Check whether it runs: postroad status, on {name}");
        // Without a leader, no node can be enrolled or removed.
        let hint = if has_leader {
            format!(
                "{check}; to replace its host or disk: {}; to do without it: postroad node remove {name}",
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
        Some((_, lost)) => format!("Put a host in the place of a lost one: {}", replacement(input, lost.name.as_str())),
        None if relays.len() < VOTERS_MIN => {
            "Add hosts, whose first three are relays: postroad node add root@HOST".to_owned()
        }
        None => "Start or resume the other relays: postroad relay list".to_owned(),
    };
    let with_host = relays.keys().filter(|relay| !input.awaits_host(**relay)).count();
    let outlook = if with_host < VOTERS_MIN && state.level >= Level(4) {
        "it goes on without a lease in about a minute, if one of its nodes reports".to_owned()
    } else {
        format!("it gets new ones about a minute after {VOTERS_MIN} relays run, and there are {running} now")
    };
    let is_left = |voter: &&VoterId| state.nodes.contains_key(&voter.relay());
    let is_lost =
        |record: &WorkloadRecord| record.lease.voters.iter().filter(is_left).count() < record.lease.majority();
    let strict = state.workloads.workloads.iter().filter(|(_, record)| record.has_lease() && record.is_wanted());
    for (name, record) in strict {
        if running < VOTERS_MIN && is_lost(record) {
            let message = format!("workload {name} cannot run, since most of its voters were lost: {outlook}");
            collector.add(
                at_once(Severity::Failing, "WORKLOAD_VOTERS_LOST"),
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
        if let Some(reason) = report.store_failure.as_ref()
            && *node != input.me
        {
            collector.store_failure(&name, reason, false);
        }
        if let Some(release) = release.filter(|release| release.level < state.level) {
            let message = format!(
                "node {name} runs release {}, which reads format level {}, and the cluster is at level {}: it \
                 gets no changes and keeps running on its last snapshot",
                release.version, release.level, state.level
            );
            let hint = format!("Start {name} with {}; its data directory stays as it is", state.level.releases());
            collector.add(at_once(Severity::Degraded, "NODE_LEVEL_BEHIND"), subject, message, hint);
        } else if held < state.version {
            // In a busy cluster every report lags a little, but does not stay at the same version for long.
            let since = input.seen.since(format_args!("{node} holds the outdated {held}"), input.now);
            if input.heard.get(node).is_some_and(|heard| heard.since(since) >= SNAPSHOT_LAG_MAX) {
                let message = format!(
                    "node {name} applies no snapshots: it has {held} and the cluster {}, so changes do not take effect there",
                    state.version
                );
                let hint = format!(
                    "If postroad node list shows an older release for {name}, upgrade it; otherwise postroad status on {name} says why"
                );
                collector.add(at_once(Severity::Degraded, "NODE_SNAPSHOT_BEHIND").since(since), subject, message, hint);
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
            (Severity::Degraded, "certificates and policies count as expired, or as not valid yet")
        } else {
            (Severity::AtRisk, "at a difference of one hour, certificates and policies stop working there")
        };
        let message = format!("the clock of node {name} is {far} {side} those of most nodes: {effect}");
        let hint = format!(
            "On {name}, timedatectl shows whether the clock is synchronized; if it is not, install chrony or enable \
             systemd-timesyncd"
        );
        collector.add(at_once(severity, "CLOCK_WRONG"), format!("node {name}"), message, hint);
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
        "no control node answers ({}): nothing can be changed here, but links keep working from the last snapshot",
        some(controls.iter().map(reason))
    );
    let hint = "Check that UDP reaches them, and that they run: postroad control list, on one of them. If the \
                cluster was restored at a new address: postroad control connect HOST:PORT";
    collector.add_own(lasting(Severity::Degraded, "CONTROL_UNREACHABLE"), "control", message, hint);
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
