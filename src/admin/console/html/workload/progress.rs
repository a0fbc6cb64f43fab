//! Shows the step-by-step progress of an operation on a workload: a rollout, move, promotion, restore or adoption.

use maud::{Markup, html};
use postroad_api::status::workload::{
    ChangeStatus, DataStep, OriginalStatus, RolloutStatus, WorkloadStatus, restore::RestoreStatus,
};
use postroad_cluster::workload::{container::original::AdoptionState, rollout::RolloutState};
use postroad_core::time::WallTime;
use postroad_host::output::format::relative_time;

use crate::{api::types::WorkloadSpec, console::grid::State};

/// One block for each operation in progress, and for a failed rollout.
pub(super) fn operations(spec: &WorkloadSpec, status: &WorkloadStatus, now: WallTime) -> Vec<Markup> {
    let mut blocks = Vec::new();
    if let Some(original) = &status.original {
        blocks.extend(adoption(original));
    }
    if let Some(data) = &status.data
        && let Some(change) = &data.change
    {
        blocks.push(change_of_owner(change, &data.owner, now));
    }
    if let Some(running) = &status.restore {
        blocks.push(restore(running, now));
    }
    if let Some(open) = status.open_rollout()
        && (status.is_wanted() || open.has_failed)
    {
        blocks.push(rollout(spec, status, open, now));
    }
    blocks
}

/// Renders an ordered list of steps, and highlights the step at index `current`.
fn steps(names: &[String], current: usize) -> Markup {
    html! {
        ol.stages {
            @for (index, name) in names.iter().enumerate() {
                li.done[index < current] aria-current=[(index == current).then_some("step")] { (name) }
            }
        }
    }
}

fn heading(title: &str, began: WallTime, now: WallTime) -> Markup {
    html! { h2 { (title) small { "started " (relative_time(began, now)) } } }
}

fn rollout(spec: &WorkloadSpec, status: &WorkloadStatus, rollout: &RolloutStatus, now: WallTime) -> Markup {
    let is_under_way = rollout.state.is_under_way();
    html! {
        (heading(if rollout.has_failed { "Failed rollout" } else { "Rollout" }, rollout.began, now))
        p.bad[rollout.has_failed] { (rollout.summary()) }
        @if is_under_way {
            (rollout_steps(spec, status, rollout))
            (replicas(status, rollout.target()))
        }
        @if rollout.error.is_some() {
            p { a href={ "/rollouts/" (status.name.as_str()) } { "The last output before the failure" } }
        }
    }
}

fn rollout_steps(spec: &WorkloadSpec, status: &WorkloadStatus, rollout: &RolloutStatus) -> Markup {
    let target = rollout.target();
    if rollout.state == RolloutState::RollingBack {
        return steps(&[format!("Roll back all replicas to revision {target}")], 0);
    }
    let mut names = Vec::new();
    if !spec.before_rollout.is_empty() {
        names.push("Run the --before-rollout command".to_owned());
    }
    let trial = names.len();
    names.push(format!("Prove revision {target} on one replica"));
    if status.wanted > 1 {
        names.push("Replace the other replicas".to_owned());
    }
    let current = match rollout.state {
        RolloutState::Proving if status.awaits_command => 0,
        RolloutState::Proving => trial,
        _ => trial + 1,
    };
    steps(&names, current)
}

/// Each node's progress toward the revision `target`.
fn replicas(status: &WorkloadStatus, target: u32) -> Markup {
    let mut nodes = Vec::new();
    for replica in &status.replicas {
        let (state, words) = match (replica.revision == Some(target), replica.obstacle.is_none()) {
            (true, true) => (State::Good, "updated"),
            (true, false) => (State::Busy, "starting"),
            (false, _) if replica.is_stopping() || replica.next_slot.is_some() => (State::Busy, "updating"),
            (false, _) => (State::Quiet, "waits"),
        };
        nodes.push((&replica.node, state, words));
    }
    nodes.extend(status.starting.iter().map(|node| (node, State::Busy, "starting")));
    html! {
        p.legend {
            @for (node, state, words) in nodes { span { span class={ "dot " (state.class()) } {} (node) " " (words) } }
        }
    }
}

fn change_of_owner(change: &ChangeStatus, owner: &str, now: WallTime) -> Markup {
    let to = &change.to;
    let moving = [
        format!("Copy the data to {to} while it runs"),
        format!("Stop it on {owner}, and send the remaining changes"),
        format!("Start it on {to}"),
    ];
    let promoting = [
        format!("Wait until the lease of {owner} expires"),
        format!("Fence off the former owner on {to}"),
        format!("Start it on {to}"),
    ];
    let (title, course) = match change.step {
        DataStep::Copying => ("Move", steps(&moving, 0)),
        DataStep::Stopping => ("Move", steps(&moving, 1)),
        DataStep::Closing => ("Promotion", steps(&promoting, 0)),
        DataStep::Fencing => ("Promotion", steps(&promoting, 1)),
        DataStep::Unknown => ("Change of owner", Markup::default()),
    };
    html! { (heading(title, change.began, now)) p { (change.summary()) } (course) }
}

fn restore(restore: &RestoreStatus, now: WallTime) -> Markup {
    let names = [
        format!("Prepare the restore point on {}", restore.node),
        "Stop it, and write the files".to_owned(),
        "Start it again".to_owned(),
    ];
    let replaces_data = restore.directory.is_none() && !restore.has_only_images;
    html! {
        (heading("Restore", restore.began, now))
        p { (restore.summary()) }
        @if replaces_data { (steps(&names, usize::from(restore.is_writing))) }
    }
}

fn adoption(original: &OriginalStatus) -> Option<Markup> {
    let OriginalStatus { name, node, .. } = original;
    let adopting = [format!("Adopt {name} on {node}"), "Allow other nodes to run it".to_owned()];
    let returning = [
        "Wait until no other node can run it".to_owned(),
        format!("Give {name} back on {node}"),
        "Remove the workload".to_owned(),
    ];
    let (title, course) = match original.state {
        AdoptionState::Adopted => return None,
        AdoptionState::Adopting => ("Adoption", steps(&adopting, 0)),
        AdoptionState::Closing => ("Giving back", steps(&returning, 0)),
        AdoptionState::GivingBack => ("Giving back", steps(&returning, 1)),
    };
    Some(html! {
        h2 { (title) }
        @if let Some(obstacle) = &original.obstacle { p.warn { (obstacle) } }
        (course)
    })
}
