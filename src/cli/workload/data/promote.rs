//! `postroad workload promote`: makes a node the owner of a workload's data, after showing what will be lost.

use postroad_api::{
    Failure, Output, endpoint,
    format::time_of_day,
    restore_points::{RestorePoints, Selector},
    status::workload::{DataStatus, WorkloadStatus, restore::MomentKind},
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

use super::follow::{continues, follow};
use crate::cli::{Context, confirm_by, read};

pub(in crate::cli::workload) fn promote(
    context: &Context,
    name: &Name,
    node: Option<&str>,
    yes: bool,
    detach: bool,
) -> Result<Output, Failure> {
    let answer = present::settled_workload(&context.client()?, name)?;
    require_leader(&answer, &format!("{name} cannot be promoted"))?;
    let before: Workload = read(&answer)?;
    let data = super::required(&before)?;
    let to = node.or(data.standby.as_deref()).ok_or_else(|| no_copy(name, data, format!("{name} has no standby")))?;
    let (mut facts, mut loss) = consequences(&before, data, to)?;
    // If the operator accepts a node's own files, the node starts with whatever it has.
    let takes_copy = !data.is_doubted && data.standby.as_deref() == Some(to);
    let lack = if takes_copy { data.why_copy_is_incomplete() } else { None };
    if let Some(lack) = &lack {
        facts.push(format!("{to} has only a part of the data: {lack}"));
        if data.uncopied.iter().any(|place| place.starts_with('/')) {
            facts.push(format!("If {to} has no such path, create it there, empty and for the workload's user"));
        }
        loss = format!("{loss}. It goes on with nothing in {}", data.uncopied.join(", "));
    }
    if let Some(why) = before.status.as_ref().and_then(|status| status.why_host_cannot_start(to)) {
        facts.push(format!("{to} cannot start {name} at present: {why}"));
        loss = format!("{loss}. It stays down until {to} can start it");
    }
    if let Some(status) = before.status.as_ref().filter(|_| takes_copy) {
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
    let order = if lack.is_some() {
        WorkloadDataOrder::PromoteIncomplete { node: to.to_owned() }
    } else {
        WorkloadDataOrder::Promote { node: Some(to.to_owned()) }
    };
    let (accepted, answer) = context.call(endpoint::WORKLOAD_DATA_ORDER.with(name, &order))?;
    if detach {
        return Ok(Outcome::Detached.mark(Output { human: continues(name, "The promotion continues"), ..answer }));
    }
    let mut output = follow(context, answer, None, Aim::To(accepted.entry.unwrap_or(accepted.as_of), to))?;
    let after: Workload = read(&output)?;
    let old = &data.owner;
    if data::status(&after)
        .is_some_and(|data| data.owner == to && data.replaced.iter().any(|replaced| replaced.node == *old))
    {
        output.human = format!(
            "{}\n{old} does not start {name} again, and its data stays untouched in {}. Nothing is merged.\nOnce you \
             have what you need of it: postroad workload data {name} --discard {old}",
            output.human,
            super::places(&after.spec)
        );
    }
    Ok(output)
}

/// Rejects a status that the leader has not confirmed, because every host appears unreachable in it. That is the only
/// case in which a status has a warning.
pub(in crate::cli::workload) fn require_leader(answer: &Output, effect: &str) -> Result<(), Failure> {
    let Some(warning) = answer.warnings.first() else { return Ok(()) };
    let message = format!("{effect}, because the control plane has no leader or has lost quorum: {warning}");
    let hint = "If an election is in progress, try again in a few seconds. If hosts are gone for good, name each of \
                them: postroad recover CLUSTER --off NODE";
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
            "This copy belongs to revision {target}, and {name} stays on its current revision. To return to it afterwards: \
             postroad workload rollback {name} {target}"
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
    Failure::refused(code::DATA_NO_COPY.as_str(), message)
        .hint(format!("See which nodes have its data, and whether {owner} answers: postroad workload data {name}"))
}

/// Returns what the operator must know before a promotion, and the loss to confirm. The cluster decides what is
/// allowed. This function fails only if it cannot describe the loss accurately.
fn consequences(workload: &Workload, data: &DataStatus, to: &str) -> Result<(Vec<String>, String), Failure> {
    let name = &workload.name;
    let owner = &data.owner;
    let state = match data.loss() {
        Some(trouble) if data.is_set_back => format!("The data of the owner {owner} is outdated: {}", trouble.reason),
        Some(trouble) => format!("The owner {owner} cannot go on: {}", trouble.reason),
        None if data.is_unreachable(owner) => {
            format!("The owner {owner} is unreachable. If it returns first, {name} starts there and loses nothing")
        }
        None => format!("The owner {owner} answers"),
    };
    if data.is_doubted {
        let fact =
            "The cluster was restored, and its hosts have not shown which of them has the newest data".to_owned();
        let loss = format!("{name} goes on with the files that {to} has now, without what is newer on another host");
        return Ok((vec![fact], loss));
    }
    if to == owner {
        let loss = format!("{name} goes on with the files that {to} has now, and they replace the standby's copy");
        return Ok((vec![state, format!("Now {}", data.copy_summary())], loss));
    }
    if let Some(old) = data.replaced.iter().find(|old| old.node == to) {
        let fact = format!("{to} was the owner until {}", relative_time(old.since, now()));
        let loss = format!("{name} goes on with the files that {to} has now, without what was written on {owner}");
        return Ok((vec![state, fact], loss));
    }
    if data.standby.as_deref() != Some(to) {
        return Err(no_copy(name, data, format!("{to} is not the standby of {name}")));
    }
    if !data.is_unreachable(owner) && data.loss().is_none() {
        let message = format!("{owner} owns the data of {name} and answers, so a promotion would lose data needlessly");
        return Err(Failure::refused(code::DATA_OWNER_ANSWERS.as_str(), message).hint(format!(
            "Move it, which loses nothing: postroad workload move {name} {to}. If {owner} has only just failed, try \
             again in a moment. If data was deleted or damaged, return to an earlier moment: postroad workload restore \
             {name}"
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
    fn without_a_leader_no_host_is_blamed() {
        let answer = Output::new(json!({}), "");
        assert_eq!(require_leader(&answer, "shop cannot be promoted"), Ok(()));
        let unconfirmed = answer.warn(vec!["the leader was not reached".to_owned()]);
        let failure = require_leader(&unconfirmed, "shop cannot be promoted").unwrap_err();
        assert!(failure.code == code::NO_LEADER.as_str() && failure.hint.unwrap().contains("postroad recover"));
    }
}
