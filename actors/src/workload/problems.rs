//! Detects the workload problems that `status` and alerts report.

pub(super) mod addresses;
pub(super) mod backups;
pub(super) mod data;
mod standby;

use postroad_api::{format, status::workload::verdict::Reason};
use postroad_cluster::{
    printable::some,
    workload::{
        failing::{FailingAddress, FailureSymptom},
        rollout::RolloutState,
        timeline,
    },
};
use postroad_core::time::WallTime;

use super::status::{CandidateStatus, Outcome, WorkloadState, WorkloadStatus, describe_crash_loop};
use crate::{
    component::StatusInput,
    problem::{Kind, ProblemCollector, Severity, immediate, persistent},
};

pub(super) fn find(workloads: &[WorkloadStatus], now: WallTime, collector: &mut ProblemCollector<'_>) {
    for workload in workloads {
        let found = [
            problem(workload, now),
            failed_rollout(workload).or_else(|| halted_restart(workload)),
            original(workload),
            services(workload),
            engine(workload),
            unprepared(workload).or_else(|| standby::cannot_start(workload)),
            unfenced(workload),
            lost_data(workload),
            stale_copy(workload),
            differing_copy(workload),
            standby::stray_links(workload),
            no_standby(workload),
        ];
        for (kind, message, hint) in found.into_iter().flatten() {
            collector.add(kind, format!("workload {}", workload.name), message, hint);
        }
    }
}

/// Reports workloads that keep failing, but restart too quickly to count as down.
pub(super) fn find_crash_loops(
    workloads: &[WorkloadStatus],
    input: &StatusInput<'_>,
    collector: &mut ProblemCollector<'_>,
) {
    for workload in workloads {
        let Some(crash_loop) = describe_crash_loop(input, workload) else { continue };
        let name = &workload.name;
        let message = format!("workload {name} {crash_loop}");
        let hint = format!("Check the program's output: postroad workload logs {name}");
        collector.add(immediate(Severity::Degraded, "WORKLOAD_CRASH_LOOP"), format!("workload {name}"), message, hint);
    }
}

/// Adds the workloads that have failed over from an unreachable node to the problem about that node.
pub(super) fn mention_failovers(
    workloads: &[WorkloadStatus],
    input: &StatusInput<'_>,
    collector: &mut ProblemCollector<'_>,
) {
    let Some(state) = &input.agreed else { return };
    for node in state.nodes.keys().filter(|node| input.is_silent(**node)) {
        let host = input.name(*node);
        for (code, noun) in [("CONTROL_SILENT", "control"), ("NODE_SILENT", "node")] {
            let subject = format!("{noun} {host}");
            let Some(since) = collector.find_mut(code, &subject).map(|problem| problem.since) else { continue };
            let describe = |workload: &WorkloadStatus| {
                let to = failover_target(workload, state.workloads.timelines.get(&workload.name)?, &host, since)?;
                Some(format!("{} failed over to {to}", workload.name))
            };
            let failovers = some(workloads.iter().filter_map(describe));
            if !failovers.is_empty() {
                collector.prepend_hint(code, &subject, &format!("{failovers}."));
            }
        }
    }
}

/// The node that took the workload over from `host` after `since`, if it is still serving.
fn failover_target<'a>(
    workload: &WorkloadStatus,
    timeline: &'a timeline::Timeline,
    host: &str,
    since: WallTime,
) -> Option<&'a str> {
    let mut failovers = timeline.entries.iter().filter(|entry| entry.kind == timeline::Kind::Failover);
    let entry = failovers.rfind(|entry| entry.from.as_deref() == Some(host))?;
    let to = entry.to.as_deref()?;
    let is_current = entry.ended.is_none_or(|ended| ended >= since);
    (is_current && workload.serving().any(|replica| replica.node == to)).then_some(to)
}

/// Describes what happens to the requests at a failing address.
pub(super) fn describe_symptom(failing: &FailingAddress) -> String {
    match (failing.symptom, failing.waited_seconds) {
        (FailureSymptom::Unreached, _) => "no replica can be reached".to_owned(),
        (FailureSymptom::NoResponse, 0) => "requests fail immediately, without a valid response".to_owned(),
        (FailureSymptom::NoResponse, waited) => format!("requests hang, and the latest got no response in {waited} s"),
        (FailureSymptom::Status(status), _) => format!("the program responds with status {status}"),
    }
}

/// A failed rollout remains a problem after its rollback, because the operator may believe that the new version is
/// running.
fn failed_rollout(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let rollout = workload.failed_rollout()?;
    if workload.state == WorkloadState::Stopped {
        return None;
    }
    let name = &workload.name;
    let target = rollout.target();
    if workload.is_serving_failed_revision() {
        let message = format!("workload {name} is serving, but revision {target} has not been healthy for long enough");
        let hint = format!(
            "This clears once it stays healthy. To see why it failed earlier: postroad workload history {name}"
        );
        return Some((immediate(Severity::Degraded, "WORKLOAD_ROLLOUT_FAILED").since(rollout.since), message, hint));
    }
    let message = format!("a rollout of workload {name} failed: {}", rollout.summary());
    let end = if matches!(rollout.state, RolloutState::RollingBack | RolloutState::RolledBack) {
        format!("deploy a fix, or stay on revision {target}: postroad workload rollback {name} {target}")
    } else {
        "fix the cause on its nodes, or deploy a fix".to_owned()
    };
    let hint = format!("Check the failed replica's output: postroad workload history {name}. Then {end}");
    let began = rollout.rollback_began.filter(|_| !rollout.is_manual_rollback).unwrap_or(rollout.since);
    Some((immediate(Severity::Degraded, "WORKLOAD_ROLLOUT_FAILED").since(began), message, hint))
}

/// Reports a rolling restart that was halted. The replicas that it did not reach are still running, but may fail at
/// their next start.
fn halted_restart(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let name = &workload.name;
    let error = workload.restart_error.as_ref()?;
    let message = format!("workload {name}: {}", workload.why_restart_halted()?);
    let hint = format!(
        "Check the program's output: postroad workload logs {name}. Fix the cause, then run: postroad workload restart \
         {name}"
    );
    Some((immediate(Severity::Degraded, "WORKLOAD_ROLLOUT_FAILED").since(error.at), message, hint))
}

/// Reports adopted containers that someone restarted, or that their node cannot take over or hand back.
fn original(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let name = &workload.name;
    let original = workload.original.as_ref()?;
    let node = &original.node;
    let problem = original.problem.as_ref()?;
    let message = format!("the original of workload {name} ({} on {node}) needs attention: {problem}", original.name);
    let hint = format!("See its state: postroad workload show {name}");
    Some((persistent(Severity::AtRisk, "WORKLOAD_ORIGINAL"), message, hint))
}

/// Reports unhealthy services. Each service of a project has its own health, so the replica may still be serving.
fn services(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let serving = workload.replicas.iter().filter(|replica| replica.obstacle.is_none());
    let all = serving.flat_map(|replica| replica.services.iter().map(move |service| (&replica.node, service)));
    let with_problems: Vec<_> = all.filter(|(_, service)| service.has_trouble).collect();
    let name = &workload.name;
    let first = &with_problems.first()?.1.name;
    let lines = with_problems.iter().map(|(node, service)| format!("{} on {node} {}", service.name, service.state));
    let message = format!("workload {name} is serving, but some of its services have problems: {}", some(lines));
    let hint = format!("See the service's output: postroad workload logs {name} --service {first}");
    Some((persistent(Severity::Degraded, "WORKLOAD_SERVICE"), message, hint))
}

/// The engine problem on a host, if that host runs a replica.
fn engine_problem<'a>(workload: &WorkloadStatus, host: &'a CandidateStatus) -> Option<&'a str> {
    if workload.replicas.iter().any(|replica| replica.node == host.node) {
        host.engine_problem.as_deref()
    } else {
        None
    }
}

/// Reports a failing engine on a host that runs a replica. The severity is degraded rather than at risk, because
/// updates and commands are already blocked.
fn engine(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let line = |host: &CandidateStatus| Some(format!("{}: {}", host.node, engine_problem(workload, host)?));
    let name = &workload.name;
    let hosts: Vec<String> = workload.candidates.iter().filter_map(line).collect();
    if hosts.is_empty() {
        return None;
    }
    let message =
        format!("workload {name} has a replica on a host whose container engine is not working; {}", some(hosts));
    let hint =
        "The replica cannot be restarted or updated until the engine works. Check the engine on that host: docker info";
    Some((persistent(Severity::Degraded, "WORKLOAD_ENGINE"), message, hint.to_owned()))
}

/// Reports hosts that have an engine but cannot prepare the containers. A pull in progress is not a problem.
fn unprepared(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let hosts = workload
        .candidates
        .iter()
        .filter(|host| host.is_stuck && engine_problem(workload, host).is_none())
        .map(|host| format!("{}: {}", host.node, host.obstacle.as_deref().unwrap_or_default()));
    let name = &workload.name;
    let hosts: Vec<String> = hosts.collect();
    if hosts.is_empty() || !workload.is_wanted() {
        return None;
    }
    let message = format!(
        "some hosts cannot start a replica of workload {name}, because they failed to prepare for it; {}",
        some(hosts)
    );
    let hint = format!(
        "Fix the cause on the host, which retries automatically. To see all hosts: postroad workload show {name}"
    );
    Some((persistent(Severity::AtRisk, "WORKLOAD_UNPREPARED"), message, hint))
}

/// Reports former replicas that may still be running. When the control nodes replace a replica, they remove it from
/// routing but cannot stop it.
fn unfenced(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    (!workload.unfenced.is_empty()).then(|| {
        let name = &workload.name;
        let nodes = some(&workload.unfenced);
        let message = format!(
            "workload {name} is not fenced: its former replica on {nodes} may still be running and writing data"
        );
        let hint = "The replica will stop when its node is back. If that node was removed or re-enrolled, this clears \
                    automatically. If it is still a member and its host is gone for good: postroad node remove NAME \
                    --force";
        (immediate(Severity::AtRisk, "WORKLOAD_UNFENCED"), message, hint.to_owned())
    })
}

fn lost_data(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let (message, hint) = workload.lost_data()?;
    Some((persistent(Severity::Failing, "WORKLOAD_DATA_LOST"), format!("workload {}: {message}", workload.name), hint))
}

fn stale_copy(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let (message, hint) = workload.stale_copy()?;
    Some((persistent(Severity::AtRisk, "WORKLOAD_COPY_STALE"), format!("workload {}: {message}", workload.name), hint))
}

/// Reports files that changed without a metadata change, and so were missing from the copies until the daily
/// comparison.
fn differing_copy(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let name = &workload.name;
    let data = workload.data.as_ref()?;
    let copy = data.copy.filter(|copy| copy.differences > 0)?;
    let standby = data.standby.as_ref()?;
    let files = format::plural(copy.differences, "file");
    let owner = &data.owner;
    let message = format!(
        "earlier copies of workload {name} may be corrupt: a verification found {files} on {standby} that \
         differed from {owner} without a known write"
    );
    let hint = format!(
        "Check the disks of both hosts, and make sure that only the workload writes to the data. This clears after the \
         next comparison that finds no differences. To see the copies: postroad workload data {name}"
    );
    Some((immediate(Severity::AtRisk, "WORKLOAD_COPY_DIFFERS"), message, hint))
}

fn no_standby(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let hint = workload.way_to_standby()?;
    if workload.state != WorkloadState::Running {
        return None;
    }
    let message = format!("workload {} has no standby, so its data is not replicated", workload.name);
    Some((persistent(Severity::AtRisk, "WORKLOAD_NO_SPARE"), message, hint))
}

/// The most severe other problem of a workload, with its message and hint.
fn problem(workload: &WorkloadStatus, now: WallTime) -> Option<(Kind, String, String)> {
    let name = &workload.name;
    let reason = workload.reason.as_deref().unwrap_or_default();
    Some(match workload.state {
        WorkloadState::Down => (
            persistent(Severity::Failing, "WORKLOAD_DOWN"),
            format!("workload {name} is not running: {reason}"),
            missing_replica_hint(workload),
        ),
        WorkloadState::Degraded if !workload.is_changing(now) => {
            let message = format!("workload {name} has too few replicas: {reason}");
            (persistent(Severity::Degraded, "WORKLOAD_FEW_COPIES"), message, missing_replica_hint(workload))
        }
        _ if !workload.closed.is_empty() => {
            let closed = workload.closed.iter().map(|(node, reason)| format!("{node}: {reason}"));
            let message = format!("workload {name} is unreachable through some of its nodes; {}", some(closed));
            let hint = "For details, run on that host: postroad status".to_owned();
            (persistent(Severity::Degraded, "WORKLOAD_CLOSED"), message, hint)
        }
        _ if !workload.unlinked.is_empty() => {
            let unlinked = workload.unlinked.iter().map(|(node, reason)| format!("{node}: {reason}"));
            let message = format!("workload {name} cannot reach all of its links; {}", some(unlinked));
            let hint = format!(
                "Use a different port for the link, for example: postroad workload set {name} --link NAME:8081"
            );
            (persistent(Severity::Degraded, "WORKLOAD_LINK_CLOSED"), message, hint)
        }
        WorkloadState::Running => return no_successor(workload).or_else(|| few_voters(workload)),
        _ => return None,
    })
}

/// What to do about a workload that has too few replicas, or none.
fn missing_replica_hint(workload: &WorkloadStatus) -> String {
    let name = &workload.name;
    if !workload.voters.is_empty() && workload.voting() < workload.majority() {
        let missing = workload.voters.iter().filter(|voter| voter.obstacle.is_some()).map(|voter| &voter.relay);
        return format!(
            "Check that these hosts are up and that their nodes are running: {}. The workload starts automatically \
             once a majority of its relays vote. To see the state of each: postroad workload show {name}",
            some(missing)
        );
    }
    if let Some(hint) = workload.unexecutable_program_hint() {
        return hint;
    }
    let has_failed = |candidate: &CandidateStatus| {
        candidate.failure.is_some()
            && candidate.obstacle.is_none()
            && workload.serving().all(|replica| replica.node != candidate.node)
    };
    if workload.candidates.iter().any(has_failed) {
        return format!("If the program keeps failing, check its output: postroad workload logs {name}");
    }
    inspect_hint(workload)
}

fn inspect_hint(workload: &WorkloadStatus) -> String {
    format!("See why each of its nodes is not running it: postroad workload show {}", workload.name)
}

/// Reports a workload that would stop if one of its hosts failed, because it has no other node to run on.
fn no_successor(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    // If only one host runs workloads at all, there is nothing for an operator to fix.
    if !workload.needs_lease() && workload.candidates.len() <= 1 {
        return None;
    }
    let hosts = &workload.verdict.as_ref()?.hosts;
    let lost =
        hosts.iter().find(|host| host.outcome == Outcome::Stops && host.reasons.contains(&Reason::NoOtherNode))?;
    let name = &workload.name;
    let message = format!("workload {name} would stop if {} failed, because no other node can take over", lost.place());
    let hint = if let Some(drained) = workload.candidates.iter().find(|candidate| candidate.is_drained) {
        format!("Resume a drained node: postroad node resume {}", drained.node)
    } else if workload.candidates.iter().any(|candidate| candidate.is_reporting && candidate.obstacle.is_some()) {
        inspect_hint(workload)
    } else {
        format!("Bring its other nodes back online, or add another node: postroad workload set {name} --on NODE")
    };
    Some((persistent(Severity::AtRisk, "WORKLOAD_NO_SPARE"), message, hint))
}

/// Reports a workload that would lose its lease quorum if one host failed.
fn few_voters(workload: &WorkloadStatus) -> Option<(Kind, String, String)> {
    let mut places = Vec::new();
    let mut stops = false;
    for host in &workload.verdict.as_ref()?.hosts {
        if host.ends_lease() {
            places.push(host.place());
            stops |= host.is_outage();
        }
    }
    if places.is_empty() {
        return None;
    }
    let message = format!(
        "workload {} would {} if {}{} failed, because too few relays would be left to renew its lease",
        workload.name,
        if stops { "stop" } else { "have to fail over" },
        if places.len() > 1 { "any one of " } else { "" },
        some(places)
    );
    let hint = format!("Check the relays that vote on its lease: postroad workload show {}", workload.name);
    Some((persistent(Severity::AtRisk, "WORKLOAD_FEW_VOTERS"), message, hint))
}
