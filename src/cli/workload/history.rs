//! `postroad workload history`: a workload's revisions, and what came of its rollouts.

use postroad_admin::{
    api::types::{RolloutRecord, WorkloadHistory, WorkloadRevision, WorkloadSpec},
    console::grid,
};
use postroad_cluster::printable::printable;
use postroad_host::output::{format::relative_time, result::Style};

use super::{containers, text};

pub(super) fn show(history: &WorkloadHistory, style: Style) -> String {
    let change = |revision: &WorkloadRevision| match history
        .revisions
        .iter()
        .find(|earlier| Some(earlier.number) == revision.previous)
    {
        Some(before) => format!("as {}, but {}", before.number, changes(&before.spec, &revision.spec)),
        None if revision.spec.containers.is_some() => revision.spec.summary(),
        None => text::words(&revision.spec.program.command),
    };
    let mut lines = vec![grid::rollout::revisions(history, "runs", change).list(style)];
    for RolloutRecord { rollout, output, .. } in history.rollouts.iter().rev() {
        let began = relative_time(rollout.began, history.now);
        lines.push(printable(&format!("{began}: {}", rollout.summary())).into_owned());
        match output {
            _ if !rollout.has_failed => {}
            Some(output) => lines.extend(text::failed_output(output).into_iter().map(|line| format!("  {line}"))),
            None => lines.push("  For the failed replica's output, run this command on a control node".to_owned()),
        }
    }
    if let Some(target) = history.rollback_target.filter(|target| *target != history.current) {
        lines.push(format!("To return to revision {target}: postroad workload rollback {}", history.name));
    }
    lines.join("\n")
}

/// What differs between two revisions, in one line.
fn changes(before: &WorkloadSpec, after: &WorkloadSpec) -> String {
    let (old, new) = (text::flags(before), text::flags(after));
    let key = |(flag, value): &(&str, String)| match (*flag, value.split_once('=')) {
        ("env", Some((name, _))) => format!("env {name}"),
        ("secret-file" | "secret-env", _) => format!("{flag} {value}"),
        _ => (*flag).to_owned(),
    };
    // The line of a new pin names its image.
    let set = new.iter().filter(|flag| !old.contains(flag) && flag.0 != "image");
    let set = set.map(|(flag, value)| format!("{flag} {value}").trim_end().to_owned());
    let gone = old.iter().map(key).filter(|gone| new.iter().all(|flag| key(flag) != *gone));
    let renewed = after.secrets.iter().filter(|new| {
        before
            .secrets
            .iter()
            .any(|old| (&old.name, &old.target) == (&new.name, &new.target) && old.version != new.version)
    });
    let renewed = renewed.map(|used| format!("another value of the secret {}", used.name));
    let pins = containers::changes(before.containers.as_ref(), after.containers.as_ref());
    let all: Vec<String> = set.chain(gone.map(|gone| format!("no {gone}"))).chain(renewed).chain(pins).collect();
    if all.is_empty() { "rolled out again".to_owned() } else { all.join(", ") }
}
