//! Predicts which services of a Compose project an update restarts, and which of them have downtime (a gap), and why.

use std::collections::{BTreeMap, BTreeSet};

use postroad_api::types::{
    EngineHost, Workload, WorkloadSpec,
    comparison::Difference,
    overlap::{Gap, ServiceTraits, TRAEFIK_PREFIX, find_gaps},
};
use postroad_cluster::workload::{
    Mode,
    container::{ContainerSpec, mount::HostUse},
    secret::SecretUse,
};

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

/// Whether a new replica may start on another node before an old one stops.
pub(super) fn may_surge(new: &WorkloadSpec, hosts: &[EngineHost]) -> bool {
    let is_anchored = new.containers.as_ref().is_some_and(|containers| containers.anchor().is_some());
    let nodes = if new.on.is_empty() { hosts.len() } else { new.on.len() };
    new.policy.surge() > 0 && !is_anchored && nodes > new.policy.replicas as usize
}

/// The mounts of one service, in a form that can be compared with `runs_like`.
fn mounts(containers: &ContainerSpec, service: &str) -> ContainerSpec {
    let mounts = containers.mounts.iter().filter(|mount| mount.service == service).cloned().collect();
    ContainerSpec { mounts, ..ContainerSpec::default() }
}

fn publishes_ports(spec: &WorkloadSpec) -> bool {
    spec.containers.as_ref().is_some_and(|containers| containers.host_uses.contains(&HostUse::Ports))
}

/// The services whose own settings change. `redefined` lists the services whose definitions differ.
fn changed_services(old: &WorkloadSpec, new: &WorkloadSpec, redefined: &BTreeSet<&str>) -> BTreeSet<String> {
    let mut changed = BTreeSet::new();
    let Some((old_containers, containers)) = old.containers.as_ref().zip(new.containers.as_ref()) else {
        return changed;
    };
    let is_for_all = ends_replica(old, new) || old.program.environment != new.program.environment;
    for (name, image) in &containers.images {
        let Some(old_image) = old_containers.images.get(name) else { continue };
        let signal =
            |spec: &WorkloadSpec, main: &str| spec.process.stop_signal.filter(|_| main.is_empty() || main == name);
        let has_other_signal = signal(old, &old_containers.service) != signal(new, &containers.service);
        let has_other_mounts = !mounts(old_containers, name).runs_like(&mounts(containers, name));
        let has_other_secrets = secrets(old, Some(name.as_str())) != secrets(new, Some(name.as_str()));
        let is_redefined = image.digest != old_image.digest || redefined.contains(name.as_str());
        if is_for_all || is_redefined || has_other_signal || has_other_secrets || has_other_mounts {
            changed.insert(name.clone());
        }
    }
    changed
}

/// One line per service that restarts. `services` is the control node's analysis of the new definition.
pub(super) fn describe(
    before: &Workload,
    new: &WorkloadSpec,
    redefined: &BTreeSet<&str>,
    differences: &[Difference],
    services: Option<&BTreeMap<String, ServiceTraits>>,
    hosts: &[EngineHost],
) -> Vec<String> {
    let Some(status) = &before.status else { return Vec::new() };
    let runs_on = |node: &String| status.replicas.iter().any(|replica| replica.node == *node);
    let has_original = status.original.as_ref().is_some_and(|original| runs_on(&original.node));
    let unknown = BTreeMap::new();
    let traits = services.unwrap_or(&unknown);
    let mut replaced = changed_services(&before.spec, new, redefined);
    // A project publishes its ports only while it has a single node or data. The node of an adopted container
    // always publishes them.
    let is_only_original = has_original && status.replicas.len() == 1;
    if publishes_ports(&before.spec) != publishes_ports(new) && !is_only_original {
        replaced.extend(traits.iter().filter(|(_, traits)| traits.has_ports).map(|(name, _)| name.clone()));
    }
    if replaced.is_empty() {
        return Vec::new();
    }
    let no_overlap = if services.is_none() {
        Some("the cluster is below format level 4")
    } else if ends_replica(&before.spec, new) {
        Some("changing the limits, --tie or a secret shared by all services restarts the whole project")
    } else if hosts.iter().any(|host| runs_on(&host.node) && host.engine.version.starts_with("Podman")) {
        Some("the project runs on Podman")
    } else {
        None
    };
    let mut gaps = find_gaps(traits, new, has_original);
    add_traefik_gaps(&mut gaps, differences);
    if no_overlap.is_some() {
        for gap in gaps.values_mut() {
            *gap = Some(Gap::NotAsked);
        }
    }
    let has_other_replica = new.policy.mode() == Mode::Replicated || may_surge(new, hosts);
    if has_other_replica || no_overlap.is_some() {
        let names: Vec<String> = with_followers(traits, &gaps, &replaced).into_iter().collect();
        let mut lines = vec![format!("~ it recreates {}", names.join(", "))];
        if let Some(why) = no_overlap.filter(|_| !has_other_replica) {
            lines.push(format!("! each replaced service has downtime, because {why}"));
        }
        return lines;
    }
    let has_other_port = before.spec.port.zip(new.port).is_some_and(|(old, new)| old != new);
    let moved =
        if has_other_port { new.containers.as_ref().map(|containers| containers.service.as_str()) } else { None };
    lines(traits, &gaps, &replaced, moved)
}

/// Marks the services that would overlap if the update did not change their Traefik labels.
fn add_traefik_gaps(gaps: &mut BTreeMap<String, Option<Gap>>, differences: &[Difference]) {
    for Difference { service, key, .. } in differences {
        let is_traefik_label = key.strip_prefix("labels.").is_some_and(|label| label.starts_with(TRAEFIK_PREFIX));
        if is_traefik_label && let Some(gap @ None) = gaps.get_mut(service) {
            *gap = Some(Gap::TraefikLabels);
        }
    }
}

/// The first service in `restarted` that takes this service along. A service that is updated with an overlap does not
/// restart the services that follow it. A one-off does not restart a follower that can overlap.
fn restart_trigger<'a>(
    name: &str,
    traits: &'a ServiceTraits,
    gaps: &BTreeMap<String, Option<Gap>>,
    replaced: &BTreeSet<String>,
    restarted: &BTreeSet<String>,
) -> Option<&'a String> {
    let has_gap = gaps.get(name)?.is_some();
    traits.follows.iter().filter(|other| restarted.contains(*other)).find(|other| {
        // A service that is only taken along never overlaps.
        !replaced.contains(*other) || gaps.get(*other).map_or(has_gap, Option::is_some)
    })
}

/// The replaced services, and all services that restart with them, directly or through another service.
fn with_followers(
    services: &BTreeMap<String, ServiceTraits>,
    gaps: &BTreeMap<String, Option<Gap>>,
    replaced: &BTreeSet<String>,
) -> BTreeSet<String> {
    let mut restarted = replaced.clone();
    while let Some((name, _)) = services.iter().find(|(name, traits)| {
        !restarted.contains(*name) && restart_trigger(name, traits, gaps, replaced, &restarted).is_some()
    }) {
        restarted.insert(name.clone());
    }
    restarted
}

/// `moved` is the main service, if its port changes.
fn lines(
    services: &BTreeMap<String, ServiceTraits>,
    gaps: &BTreeMap<String, Option<Gap>>,
    replaced: &BTreeSet<String>,
    moved: Option<&str>,
) -> Vec<String> {
    let mut lines = Vec::new();
    let restarted = with_followers(services, gaps, replaced);
    for (name, traits) in services {
        let Some(gap) = gaps.get(name) else {
            lines.extend(replaced.contains(name).then(|| format!("~ {name} runs again")));
            continue;
        };
        match (replaced.contains(name), gap, restart_trigger(name, traits, gaps, replaced, &restarted)) {
            (true, Some(gap), _) => lines.push(format!("! {name} has downtime, because {gap}")),
            (true, None, _) if moved == Some(name.as_str()) => {
                lines.push(format!("! {name} has downtime, because its port changes"));
            }
            (true, None, _) => {
                lines.push(format!("~ {name} has no downtime: its new container starts alongside the old one"));
            }
            (false, _, Some(other)) => lines.push(format!("! {name} has downtime, because it restarts with {other}")),
            (false, _, None) => {
                let overlaps = |other: &&String| replaced.contains(*other) && gaps.get(*other) == Some(&None);
                if let Some(other) = traits.follows.iter().find(overlaps) {
                    lines.push(format!(
                        "! {name} restarts with {other}, unless it is nginx or HAProxy, which are reloaded instead"
                    ));
                }
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use postroad_api::types::overlap::read_traits;
    use postroad_cluster::workload::container::{ContainerKind, PinnedImage};
    use serde_json::json;

    use super::*;

    // AV-15
    #[test]
    fn plan_lists_replaced_services_with_the_reason_for_downtime() {
        let restarts = json!({ "restart": true });
        let services = read_traits(&json!({
            "db": {},
            "migrate": { "labels": { "postroad.one-off": "true" } },
            "proxy": { "depends_on": { "web": restarts } },
            "web": { "deploy": { "update_config": { "order": "start-first" } }, "depends_on": { "migrate": restarts } },
            "worker": { "depends_on": { "db": restarts } },
            "zipper": { "depends_on": { "worker": restarts } },
        }));
        let images = services.keys().map(|name| (name.clone(), PinnedImage::default())).collect();
        let containers = ContainerSpec { kind: ContainerKind::Compose, images, ..ContainerSpec::default() };
        let old = WorkloadSpec { containers: Some(containers), ..WorkloadSpec::default() };
        let mut with_variable = old.clone();
        with_variable.program.environment.insert("A".to_owned(), "b".to_owned());
        for (new, redefined, expected) in [
            (&old, "", vec![]),
            (&old, "migrate", vec!["~ migrate runs again"]),
            (&old, "migrate web", vec!["~ migrate", "! proxy restarts with web, unless", "~ web has no downtime"]),
            (
                &old,
                "db",
                vec![
                    "! db has downtime, because it has no deploy",
                    "! worker has downtime, because it restarts with db",
                    "! zipper has downtime, because it restarts with worker",
                ],
            ),
            (&with_variable, "", vec!["! db", "~ migrate", "! proxy", "~ web", "! worker", "! zipper"]),
        ] {
            let replaced = changed_services(&old, new, &redefined.split(' ').collect());
            let printed = lines(&services, &find_gaps(&services, new, false), &replaced, None);
            let is_expected = printed.iter().zip(&expected).all(|(line, beginning)| line.starts_with(*beginning));
            assert!(is_expected && printed.len() == expected.len(), "{redefined}: {printed:?}");
        }
    }
}
