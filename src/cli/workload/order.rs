//! The subcommands that act on a workload's replicas without changing its definition, and `remove`.

use postroad_api::{
    Failure, Output, endpoint,
    status::workload::WorkloadStatus,
    types::{Task, Workload, WorkloadOrder},
};
use postroad_client::{
    Client,
    options::workload::command_line,
    plan::{self, goal::Goal, jobs, outcome::Outcome, present},
};
use postroad_cluster::{
    id::Name,
    printable::{printable, some},
    workload::{container::ContainerKind, report::ServiceReport},
};

use super::{
    data,
    follow::{Follower, Following},
    text,
    wait::{undelivered_warnings, wait},
};
use crate::cli::{Context, read, removal::Removal};

pub(super) fn move_to(context: &Context, name: &Name, to: &str, detach: bool) -> Result<Output, Failure> {
    let (before, response) = present::workload(&context.client()?, name)?;
    let move_order = WorkloadOrder::Move { to: to.to_owned() };
    if plan::data::status(&before).is_some() {
        data::follow::move_to(context, response, to, detach)
    } else if detach {
        let human = format!("The move continues. Check its progress: postroad workload show {name}");
        let accepted = context.send(endpoint::WORKLOAD_ORDER.with(name, &move_order));
        accepted.map(|response| Outcome::Detached.mark(Output { human, ..response }))
    } else {
        order(context, name, &move_order)
    }
}

/// Whether a rollout waits for a manually stopped service of the only replica. A restart would wait for that rollout.
fn is_rollout_held_by_stop(status: &WorkloadStatus) -> bool {
    let [replica] = &status.replicas[..] else { return false };
    status.rollout.as_ref().is_some_and(|rollout| rollout.state.is_under_way())
        && replica.services.iter().any(ServiceReport::was_stopped_by_hand)
}

pub(super) fn order(context: &Context, name: &Name, order: &WorkloadOrder) -> Result<Output, Failure> {
    let (before, _) = present::workload(&context.client()?, name)?;
    if matches!(order, WorkloadOrder::Restart) && before.status.as_ref().is_some_and(is_rollout_held_by_stop) {
        let stopped = self::order(context, name, &WorkloadOrder::Stop)?;
        return if stopped.exit.is_some() { Ok(stopped) } else { self::order(context, name, &WorkloadOrder::Start) };
    }
    let (accepted, response) = context.call(endpoint::WORKLOAD_ORDER.with(name, order)).map_err(|failure| {
        if matches!(order, WorkloadOrder::Move { .. }) { failure.if_rejected("nothing was moved") } else { failure }
    })?;
    let queued = match order {
        WorkloadOrder::Restart => Follower::new(context, &Following::default()).await_turn(response)?,
        _ => None,
    };
    let before = queued.as_ref().or(before.status.as_ref());
    let mut output = wait(context, name, before, Goal::of_order(order, accepted.entry.unwrap_or_default()), None)?;
    match (order, output.exit) {
        (WorkloadOrder::Move { to }, Some(_)) => {
            output.human = format!("{}\n{}", output.human, text::rejection_reason(&read(&output)?, to));
        }
        (WorkloadOrder::Move { .. }, None) => {
            let previous = before.and_then(|before| before.replicas.first());
            let undo = previous.map(|replica| format!("\nTo undo: postroad workload move {name} {}", replica.node));
            output.human.extend(undo);
        }
        (WorkloadOrder::Reload, None) => {
            let status = read::<Workload>(&output)?.status;
            output.warnings.extend(status.iter().flat_map(undelivered_warnings));
            output.human = format!("{}\nSent the reload signal to its replicas", output.human);
        }
        _ => {}
    }
    Ok(output)
}

pub(super) fn remove(context: &Context, name: &Name, yes: bool, force: bool) -> Result<Output, Failure> {
    let what = if force {
        format!(
            "workload {name} will be removed. A replica on an unreachable node may keep running until that node learns \
             of the removal"
        )
    } else {
        format!("workload {name} will be removed")
    };
    Removal::new("workload", name.as_str()).forced(force).confirm(context, yes, &what)?;
    let mut warnings = if force { stop_first(context, name)? } else { Vec::new() };
    let request = endpoint::WORKLOAD_REMOVE.request(name).query("vouched", if force { "1" } else { "0" });
    let (mut workload, mut output) = context.call(request)?;
    if workload.spec.containers.as_ref().is_some_and(|containers| containers.kind == ContainerKind::Compose) {
        warnings.extend(await_cleanup(context, name, &workload.spec.on));
    }
    // List the owner first. A new workload starts from the files on its first node, which must not be an older copy.
    let owner =
        plan::data::status(&workload).and_then(|data| workload.spec.on.iter().position(|node| *node == data.owner));
    if let Some(index) = owner {
        workload.spec.on[..=index].rotate_right(1);
    }
    let is_defined = workload.spec.containers.as_ref().is_some_and(|containers| containers.definition.is_some());
    let data: String = data::describe_leftovers(&workload).iter().flat_map(|line| ["\n", line]).collect();
    let rest = match workload.status.and_then(|status| status.original) {
        Some(original) => {
            let name = original.name;
            let node = original.node;
            format!(
                "\nIts original {name} remains stopped on {node}, with no restart policy. To set one, use docker \
                 update --restart"
            )
        }
        // Flags cannot recreate a stored definition.
        None if is_defined => String::new(),
        None => format!("\nTo add it again: {}", command_line(name, &workload.spec)),
    };
    output.human = format!("workload {name} was removed{data}{rest}");
    Ok(output.warn(warnings))
}

/// Waits until the hosts have removed a project's containers, so that Compose can start the project next. A failure is
/// only a warning, because the workload has already been removed.
fn await_cleanup(context: &Context, name: &Name, on: &[String]) -> Option<String> {
    let nodes = match context.client().and_then(|client| unfinished_hosts(&client, name, on)) {
        Ok(nodes) if nodes.is_empty() => return None,
        Ok(nodes) => some(nodes),
        Err(_) => "its hosts".to_owned(),
    };
    Some(format!(
        "the project's containers may still exist on {}. Before you start it with Compose, check that they are gone: \
         docker ps --all --filter label=postroad.workload={name}",
        printable(&nodes)
    ))
}

/// Returns the reachable hosts that did not confirm the cleanup. An empty `on` includes every host.
fn unfinished_hosts(client: &Client, name: &Name, on: &[String]) -> Result<Vec<String>, Failure> {
    let mut hosts = jobs::engines(client)?.hosts;
    hosts.retain(|host| host.engine.problem.is_none() && (on.is_empty() || on.contains(&host.node)));
    let task = Task::AwaitRemoval { workload: name.clone() };
    let mut unfinished = Vec::new();
    for (node, response) in jobs::run_on_all_within(client, &hosts, &task, task.time_limit())? {
        if !response.is_ok_and(|output| output.data == true) {
            unfinished.push(node);
        }
    }
    Ok(unfinished)
}

/// Stops the reachable replicas gracefully, and returns any warnings. This must precede the removal, after which no
/// relay renews the lease and a kill would go unreported.
fn stop_first(context: &Context, name: &Name) -> Result<Vec<String>, Failure> {
    let (before, _) = present::workload(&context.client()?, name)?;
    // A give-back stops the replicas itself and rejects all orders.
    let is_ending =
        |status: &WorkloadStatus| status.original.as_ref().is_some_and(|original| original.state.is_ending());
    if before.status.as_ref().is_none_or(|status| status.replicas.is_empty() || is_ending(status)) {
        return Ok(Vec::new());
    }
    context.send(endpoint::WORKLOAD_ORDER.with(name, &WorkloadOrder::Stop))?;
    Ok(wait(context, name, before.status.as_ref(), Goal::StoppedWhereReached, None)?.warnings)
}
