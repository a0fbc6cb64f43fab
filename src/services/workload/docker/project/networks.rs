//! Manages a project's private networks. The node creates them itself, because the Compose tool runs under an internal
//! project name and would name them after that.

use std::{mem::take, net::Ipv4Addr};

use postroad_actors::ports::{
    engine::{EngineError, ReplicaId},
    services::Site,
};
use postroad_cluster::printable::some;
use serde_json::{Value, json};

use super::{naming::listed_name, outdated::has_settings};
use crate::workload::docker::{
    client::{Client, escaped},
    definition::{
        contents::{Object, Project, member, members},
        create::has_network,
        setup::Setup,
        subnets,
    },
    inspect::{items, text},
    names::{COMPOSE_NETWORK, COMPOSE_PROJECT, Names, SETTINGS, WORKLOAD, persistent_label},
};

/// Creates any missing private networks, and updates the project to refer to them by name like any other network.
pub(super) async fn create(
    client: &Client,
    project: &mut Project,
    project_name: &str,
    setup: &Setup<'_>,
    site: &Site,
) -> Result<(), EngineError> {
    let prefix = if site.has_project_networks { project_name } else { setup.name.as_str() };
    for (key, network) in take(&mut project.own_networks) {
        let name = format!("{prefix}_{key}");
        if !has_network(client, &name).await? {
            let mut labels = member(&network, "labels").as_object().cloned().unwrap_or_default();
            setup.add_labels(&mut labels);
            labels.insert(COMPOSE_PROJECT.to_owned(), json!(prefix));
            labels.insert(COMPOSE_NETWORK.to_owned(), json!(key));
            labels.insert(SETTINGS.to_owned(), json!(settings(&network)));
            if site.has_project_networks {
                let (label, value) = persistent_label(site.epoch, &site.gate);
                labels.insert(label, value.into());
            }
            let body = json!({
                "Name": name,
                "CheckDuplicate": true,
                "Driver": "bridge",
                "Attachable": *member(&network, "attachable") == true,
                "Internal": *member(&network, "internal") == true,
                "EnableIPv4": member(&network, "enable_ipv4"),
                "EnableIPv6": member(&network, "enable_ipv6"),
                "Labels": labels,
            });
            client.post("/networks/create", &body).await?;
        }
        remove_duplicates(client, &name).await?;
        project.network_names.insert(key, name);
    }
    Ok(())
}

/// Removes duplicates, so that only one network has this name. Before Docker 25, two networks get the same name if
/// `docker compose up` creates one at the same time as the node. Containers can then join neither of them.
async fn remove_duplicates(client: &Client, name: &str) -> Result<(), EngineError> {
    let listed = client.get("/networks").await?;
    let mut same: Vec<&Value> = items(&listed).iter().filter(|network| network["Name"] == name).collect();
    // The node's own network comes last, so it is kept unless the other one is in use.
    same.sort_by_key(|network| !network["Labels"][SETTINGS].is_null());
    let mut left = same.len();
    for network in same {
        if left > 1 && remove_if_unused(client, network).await? {
            left -= 1;
        }
    }
    Ok(())
}

/// Returns whether the network was removed. The engine keeps a network that a running container uses.
async fn remove_if_unused(client: &Client, network: &Value) -> Result<bool, EngineError> {
    match client.delete(&format!("/networks/{}", escaped(text(&network["Id"])))).await {
        Ok(()) => Ok(true),
        Err(error) if error.is_transient() => Err(error),
        Err(_) => Ok(false),
    }
}

fn settings(network: &Object) -> String {
    json!(network).to_string()
}

/// Removes the project's networks whose settings changed, or whose subnet conflicts with another project's fixed
/// subnet. The engine keeps networks that a running container uses. A stopped container that lost its network is
/// replaced.
///
/// Returns the networks that the project needs with other settings, but that are still in use.
pub(super) async fn remove_outdated(
    client: &Client,
    names: &Names,
    project: &Project,
    setup: &Setup<'_>,
) -> Result<Vec<Value>, EngineError> {
    let own = ReplicaId::lasting(setup.plan.workload.clone());
    let mut fixed = Vec::new();
    for networks in subnets::fixed(setup.plan) {
        fixed.extend(networks.into_values().flatten().flat_map(|bridge| bridge.ranges));
    }
    let mut outdated = Vec::new();
    let listed = client.get("/networks").await?;
    for network in items(&listed) {
        let labels = &network["Labels"];
        if names.replica_of(labels).as_ref() != Some(&own) {
            continue;
        }
        let desired = project.own_networks.get(text(&labels[COMPOSE_NETWORK]));
        let has_changed = desired.is_none_or(|desired| settings(desired) != text(&labels[SETTINGS]));
        let is_conflicting =
            items(&network["IPAM"]["Config"]).iter().any(|range| fixed.iter().any(|other| overlap(range, other)));
        if !has_changed && !is_conflicting {
            continue;
        }
        let is_removed = remove_if_unused(client, network).await?;
        // If the project now declares a shared network with this name, the current settings may already be right.
        let shared = project.networks.get(text(&network["Name"])).and_then(Option::as_ref);
        let needs_other_settings = desired.is_some() || shared.is_some_and(|bridge| !has_settings(network, bridge));
        if has_changed && needs_other_settings && !is_removed {
            outdated.push(network.clone());
        }
    }
    Ok(outdated)
}

/// Lists the running containers that are attached to the network with this ID.
pub(super) async fn running_containers(client: &Client, id: &str) -> Result<Vec<Value>, EngineError> {
    let is_attached =
        |listed: &&Value| members(&listed["NetworkSettings"]["Networks"]).any(|(_, joined)| joined["NetworkID"] == id);
    Ok(items(&client.get("/containers/json").await?).iter().filter(is_attached).cloned().collect())
}

/// Builds the error for a network that cannot be recreated with its new settings.
pub(super) async fn in_use_error(
    client: &Client,
    network: &Value,
    setup: &Setup<'_>,
) -> Result<EngineError, EngineError> {
    let name = text(&network["Name"]);
    let mut others = running_containers(client, text(&network["Id"])).await?;
    others.retain(|listed| listed["Labels"][WORKLOAD] != setup.plan.workload.as_str());
    Ok(EngineError::refused(if others.is_empty() {
        format!("the network {name} cannot change while it is in use. Stop the workload, deploy, and start it again")
    } else {
        let others = some(others.iter().map(listed_name));
        format!("the network {name} cannot change until you disconnect {others} from it")
    }))
}

/// Returns whether two `IPAM.Config` entries have overlapping IPv4 subnets.
fn overlap(one: &Value, other: &Value) -> bool {
    let read = |range: &Value| {
        let (address, bits) = text(&range["Subnet"]).split_once('/')?;
        Some((address.parse::<Ipv4Addr>().ok()?.to_bits(), bits.parse::<u32>().ok()?))
    };
    let Some(((one, one_bits), (other, other_bits))) = read(one).zip(read(other)) else { return false };
    (one ^ other).leading_zeros() >= one_bits.min(other_bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_overlap_if_one_is_inside_the_other() {
        for (fixed, expected) in [
            ("172.18.0.0/16", true),
            ("172.18.5.0/24", true),
            ("172.16.0.0/12", true),
            ("172.19.0.0/16", false),
            ("fd00::/64", false),
        ] {
            assert_eq!(
                overlap(&json!({ "Subnet": "172.18.0.0/16" }), &json!({ "Subnet": fixed })),
                expected,
                "{fixed}"
            );
        }
    }
}
