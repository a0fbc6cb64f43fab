//! Checks an update for network and volume settings that would have no effect, because the hosts already have a network
//! or volume with that name.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use postroad_api::{
    Failure,
    types::{
        Definition, Description, Task, Workload,
        comparison::{Difference, KeyChange},
    },
};
use postroad_client::{
    Client,
    plan::{
        data,
        draft::Draft,
        jobs::{self, Hosts},
        update,
    },
};
use postroad_cluster::{
    printable::{printable, some},
    refusal::code,
};
use postroad_host::output::shell::quoted;
use postroad_services::workload::docker::definition::{self, DeclaredNetwork};
use serde_json::Value;

/// Rejects an update that changes the settings of a network that a host would not recreate.
pub(super) fn check_networks(client: &Client, draft: &mut Draft, before: &Workload) -> Result<(), Failure> {
    let Some(encoded) = &draft.definition_base64 else { return Ok(()) };
    let differences = update::compare(client, &draft.name, encoded.clone())?.differences;
    let definition = Definition(BASE64.decode(encoded.as_bytes()).unwrap_or_default());
    let original = before.status.as_ref().and_then(|status| status.original.as_ref());
    let project = original.map_or(draft.name.as_str(), |original| original.name.as_str());
    let mut networks = BTreeMap::new();
    for network in definition::networks(&definition, project) {
        if has_changed(&network, &differences) {
            networks.insert(network.name, network.settings);
        }
    }
    if networks.is_empty() {
        return Ok(());
    }
    let changed = printable(&some(networks.keys())).into_owned();
    let task = Task::FindOutdated { networks, volumes: BTreeMap::new() };
    let mut hosts = Hosts::choose(&jobs::engines(client)?, None, &draft.spec.on)?;
    // An older node cannot check this, and a deploy key is not allowed to.
    let responses = hosts.ask::<Vec<String>>(client, &task).unwrap_or_default();
    if responses.is_empty() || !hosts.warnings.is_empty() {
        draft.warnings.push(format!(
            "could not check the network {changed} on every host. If it already exists there, it may keep its current \
             settings"
        ));
    }
    let Some(network) = responses.iter().find_map(|(_, outdated)| outdated.first()) else { return Ok(()) };
    let affected = responses.iter().filter(|(_, outdated)| outdated.contains(network));
    let nodes: Vec<&str> = affected.map(|(host, _)| host.node.as_str()).collect();
    let message = format!(
        "cannot change the network {network}, because it already exists with other settings on {}",
        nodes.join(", ")
    );
    let mut hint = "Give the network a new `name` in the Compose file".to_owned();
    // The adopted containers could never start again without their network.
    if original.is_none_or(|original| !nodes.contains(&original.node.as_str())) {
        hint = format!(
            "{hint}. To keep the name instead:\n  1. postroad workload stop {0}\n  2. On each of those hosts: docker \
             network rm {1}\n  3. Run this command again\n  4. postroad workload start {0}",
            draft.name,
            quoted(&*printable(network))
        );
    }
    Err(Failure::refused(code::WORKLOAD_INVALID.as_str(), printable(&message)).hint(hint))
}

/// Whether the project already had this network, with other settings. A network that the project joins for the first
/// time is used as it is, as under Compose.
fn has_changed(network: &DeclaredNetwork, differences: &[Difference]) -> bool {
    let has = |name: &str, change: KeyChange| {
        differences.contains(&Difference { service: String::new(), key: format!("networks.{name}"), change })
    };
    let stored_as = if network.is_private { &network.key } else { &network.name };
    // The key counts as removed if the network moves between the private and the shared networks.
    has(stored_as, KeyChange::Changed) || has(&network.key, KeyChange::Removed)
}

/// The `driver_opts` of a project's volumes, keyed by the place where each is mounted.
pub(super) fn volume_options(project: &Description) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    for wanted in &project.mounted.mounts {
        if let Some(creation) = &wanted.creation
            && creation["DriverOpts"].is_object()
        {
            all.insert(wanted.mount.place(), creation["DriverOpts"].clone());
        }
    }
    all
}

/// Warns about each volume that exists with other options than those from [`volume_options`].
pub(super) fn warn_of_volumes(
    client: &Client,
    draft: &mut Draft,
    before: &Workload,
    options: &BTreeMap<String, Value>,
) {
    let mut volumes = BTreeMap::new();
    for mount in draft.spec.containers.iter().flat_map(|containers| &containers.mounts) {
        if let Some(declared) = options.get(&mount.place()) {
            volumes.insert(mount.source.clone(), declared.clone());
        }
    }
    let Some(node) = data::owner(before).filter(|_| !volumes.is_empty()) else { return };
    let task = Task::FindOutdated { networks: BTreeMap::new(), volumes };
    // Ignore errors: an older node cannot check this, and a deploy key is not allowed to.
    let outdated: Vec<String> = jobs::run(client, node, task).unwrap_or_default();
    for volume in outdated {
        let warning = format!(
            "the driver_opts of the volume {volume} are ignored, because it already exists with other options on \
             {node}. To use a new volume with these options, give it a new `name`. The data is not copied"
        );
        draft.warnings.push(printable(&warning).into_owned());
    }
}
