//! Predicts which services of a Compose project will have downtime (a gap) during an update, and explains why.

use std::collections::{BTreeMap, BTreeSet};

use postroad_api::{
    status::workload::WorkloadStatus,
    types::{
        EngineHost, Workload, WorkloadSpec,
        overlap::{Gap, ServiceTraits, find_gaps},
    },
};
use postroad_cluster::workload::{Mode, WorkloadKind, secret::SecretUse};

/// The secrets of one service, or the secrets shared by all services. Omits versions, because files do not specify
/// them.
fn secrets(spec: &WorkloadSpec, service: Option<&str>) -> Vec<SecretUse> {
    let own = spec.secrets.iter().filter(|used| used.target.service() == service);
    own.map(|used| SecretUse { version: None, ..used.clone() }).collect()
}

/// Whether a change requires a new keeper, which restarts the entire replica.
fn ends_replica(old: &WorkloadSpec, new: &WorkloadSpec) -> bool {
    let is_untied = |spec: &WorkloadSpec| spec.containers.as_ref().is_some_and(|containers| containers.is_untied);
    old.program.limits != new.program.limits
        || is_untied(old) != is_untied(new)
        || secrets(old, None) != secrets(new, None)
}

/// Whether another replica serves while one is replaced.
fn has_other_replica(before: &Workload, new: &WorkloadSpec) -> bool {
    match new.policy.mode() {
        Mode::Strict => false,
        Mode::Replicated => true,
        Mode::Available => {
            let is_anchored = new.containers.as_ref().is_some_and(|containers| containers.anchor().is_some());
            let has_other_host = before.status.as_ref().is_some_and(|status| status.candidates.len() > 1);
            has_other_host && new.on.len() != 1 && !is_anchored
        }
    }
}

/// The services of a running project whose containers the change replaces. The set is empty if another replica serves
/// in the meantime. `redefined` lists the services whose definitions differ.
pub(super) fn replaced_services(before: &Workload, new: &WorkloadSpec, redefined: &BTreeSet<&str>) -> BTreeSet<String> {
    let runs = before.status.as_ref().is_some_and(WorkloadStatus::is_wanted);
    if !runs || has_other_replica(before, new) {
        return BTreeSet::new();
    }
    changed_services(&before.spec, new, redefined)
}

fn changed_services(old: &WorkloadSpec, new: &WorkloadSpec, redefined: &BTreeSet<&str>) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    let Some((old_containers, containers)) = old.containers.as_ref().zip(new.containers.as_ref()) else {
        return changed;
    };
    if !WorkloadKind::new(Some(containers.kind)).has_services() {
        return changed;
    }
    let is_for_all = ends_replica(old, new) || old.program.environment != new.program.environment;
    for (name, image) in &containers.images {
        let Some(old_image) = old_containers.images.get(name) else { continue };
        let has_other_signal = *name == containers.service && old.process.stop_signal != new.process.stop_signal;
        let has_other_secrets = secrets(old, Some(name.as_str())) != secrets(new, Some(name.as_str()));
        let is_redefined = image.digest != old_image.digest || redefined.contains(name.as_str());
        if is_for_all || is_redefined || has_other_signal || has_other_secrets {
            changed.insert(name.clone());
        }
    }
    changed
}

/// One line per replaced service. `services` is the control node's analysis of the new definition.
pub(super) fn describe(
    before: &Workload,
    new: &WorkloadSpec,
    replaced: &BTreeSet<String>,
    services: Option<&BTreeMap<String, ServiceTraits>>,
    hosts: &[EngineHost],
) -> Vec<String> {
    let for_all = |why: &str| vec![format!("! each service that is replaced has a gap, because {why}")];
    let Some(status) = &before.status else { return Vec::new() };
    let runs_on = |node: &String| status.replicas.iter().any(|replica| replica.node == *node);
    let Some(services) = services else { return for_all("the cluster is below format level 4") };
    if ends_replica(&before.spec, new) {
        return for_all("a change of the limits, the tie or a secret of all services restarts the whole project");
    }
    if hosts.iter().any(|host| runs_on(&host.node) && host.engine.version.starts_with("Podman")) {
        return for_all("the project runs on Podman");
    }
    let has_original = status.original.as_ref().is_some_and(|original| runs_on(&original.node));
    let gaps = find_gaps(services, new, has_original);
    let has_other_port = before.spec.port.zip(new.port).is_some_and(|(old, new)| old != new);
    let moved =
        if has_other_port { new.containers.as_ref().map(|containers| containers.service.as_str()) } else { None };
    lines(services, &gaps, replaced, moved)
}

/// `moved` is the main service, if its port changes.
fn lines(
    services: &BTreeMap<String, ServiceTraits>,
    gaps: &BTreeMap<String, Option<Gap>>,
    replaced: &BTreeSet<String>,
    moved: Option<&str>,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, traits) in services {
        let Some(gap) = gaps.get(name) else { continue };
        // A service that is updated with an overlap does not restart the services that follow it. A one-off does not
        // restart a follower that can overlap.
        let takes_along =
            |other: &&String| replaced.contains(*other) && gaps.get(*other).map_or(gap.is_some(), Option::is_some);
        let followed = traits.follows.iter().find(takes_along);
        match (replaced.contains(name), gap, followed) {
            (true, Some(gap), _) => lines.push(format!("! {name} has a gap, because {gap}")),
            (true, None, _) if moved == Some(name.as_str()) => {
                lines.push(format!("! {name} has a gap, because its port changes"));
            }
            (true, None, _) => lines.push(format!("~ {name} has no gap: its new container starts beside the old one")),
            (false, _, Some(other)) => lines.push(format!("! {name} has a gap, because it restarts with {other}")),
            (false, _, None) => {
                let overlaps = |other: &&String| replaced.contains(*other) && gaps.get(*other) == Some(&None);
                if let Some(other) = traits.follows.iter().find(overlaps) {
                    lines.push(format!("! {name} restarts with {other}, unless it is nginx or HAProxy, which reload"));
                }
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use postroad_api::types::overlap::read_traits;
    use postroad_cluster::workload::container::{ContainerKind, ContainerSpec, PinnedImage};
    use serde_json::json;

    use super::*;

    // AV-15
    #[test]
    fn the_plan_names_each_service_that_is_replaced_with_the_reason_for_its_gap() {
        let restarts = json!({ "restart": true });
        let services = read_traits(&json!({
            "db": {},
            "migrate": { "labels": { "postroad.one-off": "true" } },
            "proxy": { "depends_on": { "web": restarts } },
            "web": { "deploy": { "update_config": { "order": "start-first" } }, "depends_on": { "migrate": restarts } },
            "worker": { "depends_on": { "db": restarts } },
        }));
        let images = services.keys().map(|name| (name.clone(), PinnedImage::default())).collect();
        let containers = ContainerSpec { kind: ContainerKind::Compose, images, ..ContainerSpec::default() };
        let old = WorkloadSpec { containers: Some(containers), ..WorkloadSpec::default() };
        let mut with_variable = old.clone();
        with_variable.program.environment.insert("A".to_owned(), "b".to_owned());
        for (new, redefined, expected) in [
            (&old, "", vec![]),
            (&old, "migrate", vec![]),
            (&old, "migrate web", vec!["! proxy restarts with web, unless", "~ web has no gap"]),
            (
                &old,
                "db",
                vec!["! db has a gap, because it has no deploy", "! worker has a gap, because it restarts with db"],
            ),
            (&with_variable, "", vec!["! db", "! proxy", "~ web", "! worker"]),
        ] {
            let replaced = changed_services(&old, new, &redefined.split(' ').collect());
            let said = lines(&services, &find_gaps(&services, new, false), &replaced, None);
            let is_expected = said.iter().zip(&expected).all(|(line, beginning)| line.starts_with(*beginning));
            assert!(is_expected && said.len() == expected.len(), "{redefined}: {said:?}");
        }
    }
}
