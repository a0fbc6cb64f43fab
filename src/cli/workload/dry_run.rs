//! `postroad workload set --dry-run`: shows what a change would do, and what a check would find afterwards.
//!
//! A control node applies the change to a copy of the cluster state, so a dry run is rejected for the same reasons as
//! the real change.

use postroad_api::{
    Failure, Output, endpoint,
    format::plural,
    status::workload::WorkloadStatus,
    types::{
        EnginePage, Workload, WorkloadSet, WorkloadSpec,
        hosts::{Host, HostPage},
    },
};
use postroad_client::{
    Client,
    answer::{read, with_exact_spec},
    options::workload::{Flags, addresses, changes::changes},
    plan::{data, draft::Draft, hosts, jobs, present, update::Update},
};
use postroad_cluster::{
    id::Name,
    printable::printable,
    workload::{WorkloadKind, data::DataRoot, limits::VOTERS_MIN},
};
use serde_json::json;

use super::{
    check::{self, Report, finding},
    data::measure::Subject,
    examination::examine_change,
    images, mounts,
};
use crate::cli::{Context, passphrase};

/// Flags that cannot be evaluated without building images or sending them to the hosts.
const SEND_IMAGES: [&str; 2] = ["build", "push"];

pub(super) fn set(context: &Context, name: &Name, flags: &Flags, yes: bool) -> Result<Output, Failure> {
    if let Some(flag) = SEND_IMAGES.into_iter().find(|flag| flags.has(flag)) {
        let message = format!("--dry-run cannot be used with --{flag}, which uploads images to the hosts");
        return Err(Failure::usage(message).hint(format!("Remove --{flag} to preview the other changes")));
    }
    let client = context.client()?;
    let (before, _) = present::workload_to_change(&client, name)?;
    let mut draft = Draft::changed(&before, flags)?;
    // The draft is resolved exactly as for the real change. A dry run never prompts, and assumes that a user at a
    // terminal would agree.
    let mut update = images::resolve(context, &mut draft, flags, Some(&before), yes || passphrase::is_interactive())?;
    update.add_gaps(&client, &draft, &before)?;
    let new_roots: Vec<DataRoot> = draft.mounts.new.iter().filter_map(|new| data::root(&new.wanted.mount)).collect();
    check_storage(context, &mut draft)?;
    let definition_base64 = draft.definition_base64.clone();
    let body = WorkloadSet { spec: draft.spec.clone(), changed: before.changed, definition_base64 };
    let response = client.send(endpoint::WORKLOAD_REHEARSE.with(name, &body))?;
    let mut warnings = response.warnings.clone();
    let after: Workload = read(&with_exact_spec(response))?;

    let mut plan = Vec::new();
    let mut heading = format!("nothing to change in workload {name}");
    if after.spec == before.spec {
        plan.extend(update.kept);
    } else {
        heading = format!("workload {name} would change:");
        let changed = changes(Some(&before.spec), &after.spec, false);
        plan.extend(changed.lines().map(|line| line.trim().to_owned()));
        let general = general_effect(&before, &after, &update);
        let effects = std::mem::take(&mut update.effects);
        let gaps = std::mem::take(&mut update.gaps);
        plan.extend(update.lines().lines().skip(1).map(|line| line.trim().to_owned()));
        plan.extend(general.into_iter().chain(effects).chain(gaps));
    }
    warnings.append(&mut draft.warnings);
    if !flags.has("url") {
        warnings.extend(addresses::replaced(&before.spec.from, &draft.spec.from));
    }
    let report = if keeps_status(&before.spec, &after.spec) {
        examine_change(&client, &Workload { status: before.status, ..after }, &new_roots)
    } else {
        predict(&client, &before, after, &new_roots)?
    };
    plan.extend(report.to_create.iter().map(|root| match root {
        DataRoot::Volume(name) => format!("+ the volume {name} will be created"),
        DataRoot::Path(path) => format!("+ {path} will be created"),
    }));

    let mut lines = vec![heading];
    lines.extend(plan.iter().map(|line| format!("  {}", printable(line))));
    lines.push(report.output(name, context.style).human);
    // Findings do not affect the exit status, because the change would be accepted regardless.
    let mut data = json!({ "workload": name, "plan": plan, "check": report });
    if let Some(kept) = draft.done.fields.remove("kept_images") {
        data["kept_images"] = kept;
    }
    Ok(Output::new(data, lines.join("\n")).warn(warnings))
}

/// Fails if the node could not provide the draft's mounts or ports.
fn check_storage(context: &Context, draft: &mut Draft) -> Result<(), Failure> {
    mounts::ports::require_free(&context.client()?, &draft.name, &draft.mounts)?;
    // The plan already lists these.
    draft.mounts.changed.clear();
    draft.is_preview = true;
    mounts::create_sources(context, draft, true)
}

/// Describes what the update's own lines leave unsaid: that nothing happens to the replicas, or that a project has a
/// rollout.
fn general_effect(before: &Workload, after: &Workload, update: &Update) -> Option<String> {
    let is_rollout = after.rollouts.last().is_some_and(|rollout| Some(rollout.id) == after.entry);
    let line = if !before.status.as_ref().is_some_and(WorkloadStatus::is_wanted) {
        "it is stopped, so the change takes effect at its next start"
    } else if is_rollout && WorkloadKind::new(after.spec.kind()).has_services() {
        "a rollout starts: only the listed services restart, and the revision is rolled back if it fails"
    } else if !is_rollout && update.effects.is_empty() {
        "no rollout starts, and no replica has to move"
    } else {
        return None;
    };
    Some(line.to_owned())
}

/// Returns whether the current status's candidate nodes and failure forecast still apply after the change.
fn keeps_status(before: &WorkloadSpec, after: &WorkloadSpec) -> bool {
    before.on == after.on
        && before.unordered == after.unordered
        && before.failover == after.failover
        && before.policy.mode() == after.policy.mode()
        && before.policy.replicas == after.policy.replicas
        && before.policy.replace_after_seconds == after.policy.replace_after_seconds
        && before.program.limits == after.program.limits
        && before.data == after.data
        && data::has_data(before) == data::has_data(after)
        && before.from == after.from
}

/// Checks the spec, data and nodes of a workload that the leader has not placed yet. There is no failure forecast,
/// because the leader only chooses voters and spares after the change.
fn predict(client: &Client, before: &Workload, mut after: Workload, new_roots: &[DataRoot]) -> Result<Report, Failure> {
    let name = &before.name;
    let engines = jobs::engines(client)?;
    let home = data::owner(before);
    let needs_more_relays =
        after.spec.on.is_empty() && after.spec.policy.mode().needs_lease() && engines.relays < VOTERS_MIN;
    if needs_more_relays {
        after.spec.on.extend(home.cloned());
    }
    let spec = &after.spec;
    let mut report = check::report(&after);
    // Existing data is measured where it is now, even if the change moves it.
    let owner = home.filter(|node| spec.on.contains(node) || data::has_data(&before.spec));
    let owner = owner.or(spec.on.first()).map_or("", String::as_str);
    Subject { name, spec, owner, original: Vec::new() }.check_change(client, new_roots, &mut report);
    check::stored::add_lifecycle_notes(client, &after, &mut report);
    if needs_more_relays {
        let message = format!("failover requires {VOTERS_MIN} relays, but the cluster has {}", engines.relays);
        let hint = "Add hosts (the first three become relays): postroad node add root@HOST";
        report.notes.push(finding("AVAILABILITY_FEW_RELAYS", message, hint));
    }
    check_nodes(before, spec, &hosts::list(client)?, &engines, &mut report);
    report
        .promises
        .push(format!("to see which failures it survives, run this after the change: postroad workload check {name}"));
    Ok(report)
}

/// Reports the listed nodes that could not run the workload, and whether enough nodes remain.
fn check_nodes(before: &Workload, spec: &WorkloadSpec, page: &HostPage, engines: &EnginePage, report: &mut Report) {
    let is_for_any = spec.on.is_empty();
    let mut fit = 0;
    for host in page.hosts.iter().filter(|host| is_for_any || spec.on.contains(&host.node)) {
        let Some(obstacle) = obstacle(before, spec, host, engines) else {
            fit += 1;
            continue;
        };
        if !is_for_any {
            let message = format!("{} cannot run it: {obstacle}", host.node);
            report.found.push(finding("AVAILABILITY_NODE_UNFIT", message, "Fix that node, or choose another"));
        }
    }
    let replica_count = u64::from(spec.policy.replicas);
    let message = format!("{} could run its {}", plural(fit, "node"), plural(replica_count, "replica"));
    let hint = "Allow another node, or add a host: postroad node add root@HOST";
    if fit < replica_count {
        report.found.push(finding("AVAILABILITY_NOT_REACHED", message, hint));
    } else if fit == replica_count && spec.on.len() != 1 {
        report.found.push(finding(
            "AVAILABILITY_NO_SPARE",
            format!("{message}, so there is no spare node for failover"),
            hint,
        ));
    }
}

fn obstacle(before: &Workload, spec: &WorkloadSpec, host: &Host, engines: &EnginePage) -> Option<String> {
    let mut candidates = before.status.iter().flat_map(|status| &status.candidates);
    if let Some(known) = candidates.find(|candidate| candidate.node == host.node)
        && known.obstacle.is_some()
    {
        return known.obstacle.clone();
    }
    if !host.takes_workloads {
        return Some("it is unreachable or drained, or workloads are disabled in its postroad.toml".to_owned());
    }
    let containers = spec.containers.as_ref()?;
    let Some(found) = engines.hosts.iter().find(|found| found.id == host.id) else {
        return Some("it has no container engine".to_owned());
    };
    if found.engine.problem.is_some() {
        return found.engine.problem.clone();
    }
    let unfit = containers.images.values().find(|image| !image.fits(&found.engine.platform))?;
    Some(format!("{} is an image for {}", unfit.reference, unfit.platform))
}

#[cfg(test)]
mod tests {
    use postroad_cluster::{id::NodeId, workload::view::ReplicaUsage};

    use super::{super::flags::tests::parse, *};

    /// Returns a strict workload that runs on `a`, before and after applying these flags.
    fn changed(flags: &str) -> (Workload, Workload) {
        let replica = json!({ "node": "a", "epoch": 1, "since": 0, "is_old": false, "usage": ReplicaUsage::default() });
        let status = json!({
            "name": "api", "state": "running", "wanted": 1, "failover": "fast", "copies": [replica],
            "candidates": [], "voters": [],
        });
        let before = json!({ "name": "api", "spec": { "on": ["a"] }, "made": 0, "changed": 1, "status": status });
        let before: Workload = serde_json::from_value(before).unwrap();
        let flags = parse(flags.split(' ').map(str::to_owned)).unwrap();
        let spec = Draft::changed(&before, &flags).unwrap().spec;
        let after = Workload { spec, status: None, ..before.clone() };
        (before, after)
    }

    #[test]
    fn detects_listed_nodes_that_cannot_run_the_workload() {
        let host = |(node, number): (&str, u64)| Host {
            id: NodeId(number),
            node: node.to_owned(),
            advertised: None,
            takes_workloads: node != "down",
            capacity: None,
            ingress: None,
        };
        let page =
            HostPage { hosts: ["a", "b", "down"].into_iter().zip(1..).map(host).collect(), ..HostPage::default() };
        let engines = EnginePage { hosts: Vec::new(), relays: 3 };
        for (flags, expected) in [
            ("--on a", ""),
            ("--on b", ""),
            ("--on any", ""),
            ("--on down", "NODE_UNFIT NO_SPARE"),
            ("--on any --replicas 3", "NOT_REACHED"),
        ] {
            let (before, after) = changed(flags);
            let mut report = check::report(&after);
            check_nodes(&before, &after.spec, &page, &engines, &mut report);
            let codes: Vec<&str> = report.found.iter().map(|found| found.code.as_str()).collect();
            assert_eq!(codes.join(" ").replace("AVAILABILITY_", ""), expected, "{flags}");
        }
    }

    #[test]
    fn failover_forecast_uses_the_new_node_list() {
        for (flags, expected) in [
            ("--on any --on b", "it has no failover: it runs only on b"),
            ("--on b", "failover takes 8 s"),
            ("--on b --data-in /srv/api", "failover requires a promotion"),
        ] {
            let (before, after) = changed(flags);
            assert!(!keeps_status(&before.spec, &after.spec), "{flags}");
            assert!(check::promises(&after)[0].contains(expected), "{flags}");
        }
    }
}
