//! `postroad workload promote`: makes a node the owner of a workload's data, after showing what will be lost.

use postroad_api::{
    Failure, Output, endpoint,
    format::time_of_day,
    restore_points::{RestorePoints, Selector},
    status::workload::{DataStatus, StrayLinkStatus, WorkloadStatus, restore::MomentKind},
    types::{Workload, WorkloadDataOrder},
};
use postroad_client::plan::{
    data::{self, Aim},
    outcome::Outcome,
    present,
};
use postroad_cluster::{
    id::Name,
    refusal::{Refusal, code},
};
use postroad_host::output::{
    format::{now, relative_time},
    progress::ProgressOutput,
};

use super::follow::{continuation_hint, follow};
use crate::cli::{Context, confirm_by, read};

pub(in crate::cli::workload) fn promote(
    context: &Context,
    name: &Name,
    node: Option<&str>,
    yes: bool,
    detach: bool,
) -> Result<Output, Failure> {
    let response = present::settled_workload(&context.client()?, name)?;
    require_leader(&response, &format!("{name} cannot be promoted"))?;
    let before: Workload = read(&response)?;
    let data = super::required(&before)?;
    let to = node.or(data.standby.as_deref()).ok_or_else(|| no_copy(name, data, format!("{name} has no standby")))?;
    let (mut facts, mut loss) = consequences(&before, data, to)?;
    // If the operator accepts a node's own files, the node starts with whatever it has.
    let takes_copy = !data.is_doubted && data.standby.as_deref() == Some(to);
    let incomplete_reason = if takes_copy { data.why_copy_is_incomplete() } else { None };
    if let Some(incomplete_reason) = &incomplete_reason {
        facts.push(format!("{to} has only part of the data: {incomplete_reason}"));
        if data.uncopied.iter().any(|place| place.starts_with('/')) {
            facts.push(format!(
                "If the path does not exist on {to}, create it as an empty directory owned by the workload's user"
            ));
        }
        loss = format!("{loss}. It will start with no data in {}", data.uncopied.join(", "));
    }
    if let Some(why) = before.status.as_ref().and_then(|status| status.why_host_cannot_start(to)) {
        facts.push(format!("{to} cannot currently start {name}: {why}"));
        loss = format!("{loss}. It will stay down until {to} can start it");
    }
    if let Some(status) = before.status.as_ref().filter(|_| takes_copy) {
        facts.extend(status.volatile_data().into_iter().map(StrayLinkStatus::summary));
        facts.extend(other_restore_points(status, to));
    }
    let progress = ProgressOutput::new(context.style, context.global.json);
    for line in &facts {
        progress.line(line);
    }
    confirm_by(name.as_str(), yes, &loss)?;
    if yes {
        progress.line(&loss);
    }
    // Name the node explicitly, so that only the node that was shown can be promoted.
    let order = if incomplete_reason.is_some() {
        WorkloadDataOrder::PromoteIncomplete { node: to.to_owned() }
    } else {
        WorkloadDataOrder::Promote { node: Some(to.to_owned()) }
    };
    let (accepted, response) = context.call(endpoint::WORKLOAD_DATA_ORDER.with(name, &order))?;
    if detach {
        return Ok(
            Outcome::Detached.mark(Output { human: continuation_hint(name, "The promotion continues"), ..response })
        );
    }
    let mut output = follow(context, response, None, Aim::To(accepted.entry.unwrap_or(accepted.as_of), to))?;
    let after: Workload = read(&output)?;
    let old = &data.owner;
    if data::status(&after)
        .is_some_and(|data| data.owner == to && data.replaced.iter().any(|replaced| replaced.node == *old))
    {
        output.human = format!(
            "{}\n{old} will not start {name} again. Its data remains untouched in {}, and is not merged.\nWhen you no \
             longer need that data: postroad workload data {name} --discard {old}",
            output.human,
            super::storage_locations(&after.spec)
        );
    }
    Ok(output)
}

/// Rejects a status that the leader has not confirmed, because every host appears unreachable in it. That is the only
/// case in which a status has a warning.
pub(in crate::cli::workload) fn require_leader(response: &Output, effect: &str) -> Result<(), Failure> {
    let Some(warning) = response.warnings.first() else { return Ok(()) };
    let message = format!("{effect}, because the control plane has no leader or has lost quorum: {warning}");
    let hint = "If an election is in progress, try again in a few seconds. Start any control nodes that are down. If \
                hosts are permanently lost, list each of them, which gives up any data that only they have: postroad \
                recover CLUSTER --off NODE";
    Err(Refusal::new(code::NO_LEADER, message, hint).into())
}

/// Describes how promoting the standby `to` affects the other restore points.
fn other_restore_points(status: &WorkloadStatus, to: &str) -> Vec<String> {
    let name = &status.name;
    let mut facts = Vec::new();
    let mut points = RestorePoints::of_copies(status);
    points.add_recorded_backups(now());
    let copy = points.choose(&Selector::StandbyCopy).ok();
    if let Ok(best) = points.choose(&Selector::NewestGood)
        && let Some(copy) = copy.filter(|copy| *copy != best)
    {
        let why = match points.objection(copy) {
            Some(objection) => format!("This copy {}", objection.as_str()),
            None => "A backup is newer than this copy".to_owned(),
        };
        facts.push(format!(
            "{why}. To use the {}, taken {} ago, run this instead: postroad workload restore {name} --at {}",
            best.summary(),
            best.age(),
            best.id
        ));
    }
    if let Some(target) = copy.and_then(|copy| points.rollback_target(copy)) {
        facts.push(format!(
            "This copy was written by revision {target}, but {name} will stay on its current revision. To roll back \
             afterwards: postroad workload rollback {name} {target}"
        ));
    }
    let on_standby = || status.kept_copies.iter().filter(|copy| copy.node.as_deref() == Some(to));
    for copy in on_standby().filter(|copy| copy.kind == MomentKind::EarlierCopy) {
        facts.push(format!("The promotion discards the earlier copy {}, taken {} ago", copy.id, copy.age()));
    }
    for copy in on_standby().filter(|copy| copy.is_dropped_by_promotion) {
        facts.push(format!(
            "The promotion discards the held copy {0}, because {to} has too little disk space to keep it, or it is too \
             large. To use that copy, run this instead: postroad workload restore {name} --at {0}",
            copy.id
        ));
    }
    facts
}

fn no_copy(name: &Name, data: &DataStatus, message: String) -> Failure {
    let owner = &data.owner;
    Failure::refused(code::DATA_NO_COPY.as_str(), message).hint(format!(
        "Check which nodes have its data and whether {owner} is reachable: postroad workload data {name}"
    ))
}

/// Returns what the operator must know before a promotion, and the loss to confirm. The cluster decides what is
/// allowed. This function fails only if it cannot describe the loss accurately.
fn consequences(workload: &Workload, data: &DataStatus, to: &str) -> Result<(Vec<String>, String), Failure> {
    let name = &workload.name;
    let owner = &data.owner;
    let state = match data.loss() {
        Some(problem) if data.is_set_back => format!("The data on the owner {owner} is outdated: {}", problem.reason),
        Some(problem) => format!("The owner {owner} cannot run the workload: {}", problem.reason),
        None if data.is_unreachable(owner) => {
            format!(
                "The owner {owner} is unreachable. If it comes back before the promotion, {name} starts there with no \
                 data loss"
            )
        }
        None => format!("The owner {owner} is reachable"),
    };
    if data.is_doubted {
        let fact =
            "The cluster was restored, and its hosts have not reported which of them has the newest data".to_owned();
        let loss =
            format!("{name} will continue with the files currently on {to}, and lose any newer writes on other hosts");
        return Ok((vec![fact], loss));
    }
    if to == owner {
        let loss =
            format!("{name} will continue with the files currently on {to}, which will replace the standby's copy");
        return Ok((vec![state, format!("Currently, {}", data.copy_summary())], loss));
    }
    if let Some(old) = data.replaced.iter().find(|old| old.node == to) {
        let fact = format!("{to} was the owner until {}", relative_time(old.since, now()));
        let loss =
            format!("{name} will continue with the files currently on {to}, and lose everything written on {owner}");
        return Ok((vec![state, fact], loss));
    }
    if data.standby.as_deref() != Some(to) {
        return Err(no_copy(name, data, format!("{to} is not the standby of {name}")));
    }
    if !data.is_unreachable(owner) && data.loss().is_none() {
        let message = format!("promoting {name} would lose data unnecessarily, because its owner {owner} is reachable");
        return Err(Failure::refused(code::DATA_OWNER_ANSWERS.as_str(), message).hint(format!(
            "To switch owners without data loss: postroad workload move {name} {to}. If {owner} has only just failed, \
             try again shortly. If data was deleted or corrupted, use a restore point: postroad workload restore {name}"
        )));
    }
    let copy =
        data.copy.ok_or_else(|| no_copy(name, data, format!("{name} cannot be promoted: {}", data.copy_summary())))?;
    // Show the same time as the list of restore points, which dates a copy by its host's clock.
    let points = workload.status.as_ref().map(RestorePoints::of_copies);
    let listed = points.as_ref().and_then(|points| points.choose(&Selector::StandbyCopy).ok());
    let taken = time_of_day(listed.map_or(copy.taken, |listed| listed.taken));
    let fact = format!("The copy on {to} was taken at {taken}, {} ago", copy.age());
    let loss = format!("{to} becomes the owner, and {name} loses everything written after {taken}, {} ago", copy.age());
    Ok((vec![state, fact], loss))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_promotion_mentions_a_newer_backup_and_the_copies_that_it_discards() {
        for (backup_taken, is_mentioned) in [(1_000, false), (3_000, true)] {
            let copy =
                |id: &str, kind: &str, node: &str| json!({ "id": id, "kind": kind, "node": node, "taken": 2_000 });
            let status: WorkloadStatus = serde_json::from_value(json!({
                "name": "shop", "state": "down", "copies": [], "wanted": 1, "failover": "calm", "voters": [],
                "candidates": [], "data": { "owner": "a", "standby": "b", "copy": { "taken": 2_000 } },
                "backup": { "last": { "snapshot": "0123abcdef", "taken": backup_taken } },
                "kept_copies": [
                    copy("newest", "newest-copy", "b"), copy("earlier", "earlier-copy", "b"),
                    { "id": "held", "kind": "before-set-back", "node": "b", "is_dropped_by_promotion": true }, copy("kept", "before-set-back", "b"), copy("elsewhere", "earlier-copy", "a"),
                ],
            }))
            .unwrap();
            let facts = other_restore_points(&status, "b");
            assert_eq!(facts[0].ends_with("postroad workload restore shop --at 0123abcd"), is_mentioned, "{facts:?}");
            let [discarded, held] = &facts[usize::from(is_mentioned)..] else { panic!("{facts:?}") };
            assert!(discarded.contains("copy earlier,") && held.contains("held copy held,"), "{facts:?}");
        }
    }

    #[test]
    fn reports_no_leader_instead_of_blaming_a_host() {
        let response = Output::new(json!({}), "");
        assert_eq!(require_leader(&response, "shop cannot be promoted"), Ok(()));
        let unconfirmed = response.warn(vec!["the leader was not reached".to_owned()]);
        let failure = require_leader(&unconfirmed, "shop cannot be promoted").unwrap_err();
        assert!(failure.code == code::NO_LEADER.as_str() && failure.hint.unwrap().contains("postroad recover"));
    }
}
