//! Tracks a project's origin (its files and profiles), which determines the services that stay enabled in an update.

use std::{collections::BTreeSet, path::PathBuf};

use postroad_actors::ports::original::Origin;
use postroad_core::collect::Collect;
use serde_json::Value;

use crate::workload::docker::{
    definition::contents::{Project, members},
    inspect::{items, text},
};

/// The environment variable from which the Compose tool reads the enabled profiles.
pub(super) const PROFILES: &str = "COMPOSE_PROFILES";

pub(super) fn names(files: &[PathBuf]) -> Vec<String> {
    files.iter().map(|file| file.file_name().unwrap_or_default().to_string_lossy().into_owned()).collect()
}

fn profiles(service: &Value) -> impl Iterator<Item = &str> {
    items(&service["profiles"]).iter().map(text)
}

/// Infers the origin of a running project. `full` contains all services in its files, and `kept` contains the adopted
/// services.
///
/// No label records which profiles were enabled. A profile counts as enabled only if all of its services are running,
/// so that an update does not start a utility that merely shares a profile with a running service.
pub(super) fn from_running(files: &[PathBuf], full: &Value, kept: &Value) -> Origin {
    let left_out = members(&full["services"]).filter(|(name, _)| kept["services"].get(name.as_str()).is_none());
    let off: BTreeSet<&str> = left_out.flat_map(|(_, service)| profiles(service)).collect_set();
    let mut origin = Origin { files: names(files), project: text(&full["name"]).to_owned(), ..Origin::default() };
    for (name, service) in members(&kept["services"]).filter(|(_, service)| profiles(service).next().is_some()) {
        let on: Vec<String> = profiles(service).filter(|profile| !off.contains(profile)).map(Into::into).collect();
        if on.is_empty() {
            origin.services.insert(name.clone());
        }
        origin.profiles.extend(on);
    }
    origin
}

/// Keeps the network names of the workload's first version. Compose prefixes them with the project name, which defaults
/// to the directory's name, so an update from a different directory would otherwise move every service to a new
/// network. `current_name` is the project name in this version.
pub(super) fn keep_network_names(project: &mut Project, current_name: &str) {
    for (key, name) in &mut project.network_names {
        if *name == format!("{current_name}_{key}")
            && let Some(bridge) = project.networks.get(name).cloned().flatten()
        {
            project.networks.remove(name);
            *name = format!("{}_{key}", project.origin.project);
            project.networks.insert(name.clone(), Some(bridge));
        }
    }
}

/// Reduces a model to the enabled services and their dependencies. Also drops services from `origin` that no longer
/// exist or that a profile already enables.
pub(super) fn select(model: &mut Value, origin: &mut Origin) {
    let services = &model["services"];
    let is_on = |service: &Value| {
        profiles(service).next().is_none()
            || profiles(service).chain(["*"]).any(|profile| origin.profiles.contains(profile))
    };
    origin.services.retain(|name| services.get(name).is_some_and(|service| !is_on(service)));
    let on = members(services).filter(|(name, service)| is_on(service) || origin.services.contains(*name));
    let mut next = on.map(|(name, _)| name).collect::<Vec<_>>();
    let mut kept = BTreeSet::new();
    while let Some(name) = next.pop() {
        if kept.insert(name.clone()) {
            let needs = members(&services[name]["depends_on"]).filter(|(_, need)| need["required"] != false);
            next.extend(needs.map(|(other, _)| other));
        }
    }
    let Some(Value::Object(services)) = model.get_mut("services") else { return };
    services.retain(|name, _| kept.contains(name));
    for needs in services.values_mut().filter_map(|service| service.get_mut("depends_on")?.as_object_mut()) {
        needs.retain(|name, _| kept.contains(name));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn adoption_enables_running_services_but_not_others_in_their_profile() {
        let full = json!({ "services": {
            "web": { "depends_on": { "debug": { "required": false } } },
            "backup": { "profiles": ["tools"] },
            "restore": { "profiles": ["tools"] },
            "metrics": { "profiles": ["watch", "debug"] },
            "debug": { "profiles": ["debug"] },
        } });
        for (running, expected) in [
            ("web", "web"),
            ("web backup", "backup web"),
            ("web backup restore", "backup restore web"),
            ("web metrics", "alerts metrics web"),
        ] {
            let kept: Value = running.split(' ').map(|name| (name, full["services"][name].clone())).collect();
            let mut origin = from_running(&["/srv/compose.yaml".into()], &full, &json!({ "services": kept }));
            assert_eq!(origin.files, ["compose.yaml"]);
            let mut later = full.clone();
            later["services"]["alerts"] = json!({ "profiles": ["watch"] });
            select(&mut later, &mut origin);
            let on: Vec<&str> = members(&later["services"]).map(|(name, _)| name.as_str()).collect();
            assert_eq!((on.join(" ").as_str(), &later["services"]["web"]["depends_on"]), (expected, &json!({})));
        }
    }
}
