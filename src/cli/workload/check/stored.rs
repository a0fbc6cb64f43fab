//! The `workload check` findings for an existing Compose project: what it loses when its containers are recreated, and
//! which services have downtime during an update.

use std::collections::BTreeMap;

use postroad_api::{
    endpoint,
    types::{
        Workload, WorkloadDefinition, WorkloadSpec,
        comparison::Comparison,
        overlap::{ServiceTraits, find_gaps},
    },
};
use postroad_client::{Client, answer::read};
use postroad_cluster::{
    printable::some,
    workload::{Mode, WorkloadKind, container::mount::MountKind},
};

use super::{Report, finding, promises::has_no_failover};

const UPDATE_GAP: &str = "AVAILABILITY_UPDATE_GAP";

/// Returns why each replica gets new containers, and a hint. Returns `None` if the containers are reused.
pub(in crate::cli::workload) fn recreation_reason(
    spec: &WorkloadSpec,
    has_lease: bool,
) -> Option<(&'static str, &'static str)> {
    if has_lease {
        Some(("it has a lease", "Store them in a volume, or disable failover with a single --on NODE"))
    } else if has_mount(spec, MountKind::Scratch) {
        Some(("it has a scratch mount", "Store them in a volume, or do not use scratch mounts"))
    } else {
        None
    }
}

pub(in crate::cli::workload) fn has_mount(spec: &WorkloadSpec, kind: MountKind) -> bool {
    spec.containers.iter().flat_map(|containers| &containers.mounts).any(|mount| mount.kind == kind)
}

/// Returns whether a replica on another host serves traffic during an update.
pub(in crate::cli::workload) fn updates_elsewhere(spec: &WorkloadSpec) -> bool {
    let is_anchored = spec.containers.as_ref().is_some_and(|containers| containers.anchor().is_some());
    match spec.policy.mode() {
        Mode::Strict => false,
        Mode::Available => spec.on.len() != 1 && !is_anchored,
        Mode::Replicated => true,
    }
}

pub(in crate::cli::workload) fn add_lifecycle_notes(client: &Client, workload: &Workload, report: &mut Report) {
    if !WorkloadKind::new(workload.spec.kind()).has_services() {
        return;
    }
    report.promises.extend(recreation_cost(workload));
    let unchanged = WorkloadDefinition { definition_base64: String::new() };
    let response = client.send(endpoint::WORKLOAD_COMPARE.with(&workload.name, &unchanged));
    // Only a control node at format level 4 knows the services. Without them, keep the general note.
    if let Ok(Comparison { services: Some(services), .. }) = response.and_then(|response| read::<Comparison>(&response))
    {
        add_downtime_notes(workload, &services, report);
    }
}

fn recreation_cost(workload: &Workload) -> Option<String> {
    let has_lease = workload.spec.policy.mode().needs_lease() && !has_no_failover(workload);
    let (why, _) = recreation_reason(&workload.spec, has_lease)?;
    let has_data = has_mount(&workload.spec, MountKind::Data);
    let finished = if has_data { "" } else { ", completed services run again," };
    Some(format!(
        "a reboot, an engine restart or a stop recreates its containers, because {why}: files outside volumes are \
         lost{finished} and services stopped with docker stop start again"
    ))
}

fn add_downtime_notes(workload: &Workload, services: &BTreeMap<String, ServiceTraits>, report: &mut Report) {
    let Some(status) = &workload.status else { return };
    let mut engines = status.candidates.iter().filter_map(|host| host.engine.as_ref());
    if updates_elsewhere(&workload.spec) || engines.any(|engine| engine.starts_with("Podman")) {
        return;
    }
    let runs_on = |node: &String| status.replicas.iter().any(|replica| replica.node == *node);
    let has_original = status.original.as_ref().is_some_and(|original| runs_on(&original.node));
    let mut overlapping = Vec::new();
    let mut reasons = Vec::new();
    for (service, gap) in find_gaps(services, &workload.spec, has_original) {
        match gap {
            Some(gap) => reasons.push(format!("{service}, because {gap}")),
            None => overlapping.push(service),
        }
    }
    report.notes.retain(|note| note.code != UPDATE_GAP);
    if !overlapping.is_empty() {
        report.promises.push(format!("{} can be updated without downtime", some(overlapping)));
    }
    if !reasons.is_empty() {
        let message = format!("an update causes brief downtime for {}", reasons.join("; for "));
        let hint = "If a service can safely run twice, set deploy.update_config.order: start-first for it";
        report.notes.push(finding(UPDATE_GAP, message, hint));
    }
}

#[cfg(test)]
mod tests {
    use postroad_api::types::overlap::read_traits;
    use serde_json::{Value, json};

    use super::*;

    fn project(only_node: Option<&str>, mounts: &Value) -> Workload {
        let status = json!({
            "name": "shop", "state": "running", "wanted": 1, "failover": "fast", "copies": [], "candidates": [],
            "voters": [], "only_node": only_node,
        });
        let spec = json!({ "containers": { "kind": "compose", "mounts": mounts } });
        let workload = json!({ "name": "shop", "spec": spec, "made": 0, "changed": 1, "status": status });
        serde_json::from_value(workload).unwrap()
    }

    #[test]
    fn reports_that_lease_or_scratch_mount_forces_container_recreation() {
        for (only_node, mounts, cause, runs_again) in [
            (Some("a"), json!([]), None, false),
            (None, json!([]), Some("because it has a lease"), true),
            (None, json!([{ "kind": "data" }]), Some("because it has a lease"), false),
            (Some("a"), json!([{ "kind": "scratch" }]), Some("because it has a scratch mount"), true),
        ] {
            let cost = recreation_cost(&project(only_node, &mounts));
            assert_eq!(
                cost.as_deref().and_then(|cost| cost.split([',', ':']).nth(2)).map(str::trim),
                cause,
                "{mounts}"
            );
            assert_eq!(cost.is_some_and(|cost| cost.contains("run again")), runs_again, "{mounts}");
        }
    }

    #[test]
    fn downtime_note_lists_only_services_without_start_first() {
        let overlaps = json!({ "deploy": { "update_config": { "order": "start-first" } } });
        for (services, expected) in [(json!({ "web": overlaps }), 0), (json!({ "web": overlaps, "db": {} }), 1)] {
            let workload = project(Some("a"), &json!([]));
            let mut report = super::super::report(&workload);
            add_downtime_notes(&workload, &read_traits(&services), &mut report);
            assert_eq!(report.promises.last().unwrap(), "web can be updated without downtime");
            report.notes.retain(|note| note.code == UPDATE_GAP);
            assert_eq!(report.notes.len(), expected, "{:?}", report.notes);
            assert!(report.notes.iter().all(|note| note.message.contains("for db,") && !note.message.contains("web")));
        }
    }
}
