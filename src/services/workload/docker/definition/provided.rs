//! Finds `host` mounts and networks that have disappeared from a spare or a standby. Such a host runs no container that
//! uses them, so a prune can remove them long after its dry run passed.

use std::path::Path;

use ipnet::IpNet;
use postroad_actors::ports::engine::{ContainerPlan, EngineError};
use postroad_cluster::workload::container::mount::{MountKind, MountOrigin};
use serde_json::Value;

use super::contents::{Bridge, Contents, Networks};
use crate::workload::docker::{
    client::Client,
    inspect::{items, text},
    mounts::{request::has_volume, unmounted},
};

/// Lists the mount sources and networks that appear to be missing. The caller must confirm this with a dry run, because
/// the engine may see different paths than the node.
pub(crate) async fn find_missing(client: &Client, plan: &ContainerPlan) -> Result<Vec<String>, EngineError> {
    let mut missing = Vec::new();
    let Some(containers) = &plan.program.containers else { return Ok(missing) };
    // The owner of a workload's data never takes over from another host.
    if !plan.data.is_standby && containers.mounts.iter().any(|mount| mount.kind == MountKind::Data) {
        return Ok(missing);
    }
    for mount in &containers.mounts {
        if mount.kind != MountKind::Host {
            continue;
        }
        let is_missing = match mount.origin {
            MountOrigin::Bind => is_path_missing(mount.source.clone()).await,
            MountOrigin::Volume | MountOrigin::Anonymous => !has_volume(client, &mount.source).await?,
        };
        if is_missing {
            missing.push(mount.source.clone());
        }
    }
    let networks = shared_networks(plan);
    if networks.is_empty() {
        return Ok(missing);
    }
    let existing = client.get("/networks").await?;
    for (name, bridge) in networks {
        if is_unavailable(&name, bridge.as_ref(), items(&existing)) {
            missing.push(name);
        }
    }
    Ok(missing)
}

/// Whether a network does not exist and cannot be created. A host creates it if the definition has its settings, unless
/// another network has taken its subnet.
fn is_unavailable(name: &str, bridge: Option<&Bridge>, existing: &[Value]) -> bool {
    if existing.iter().any(|network| network["Name"] == name) {
        return false;
    }
    let Some(bridge) = bridge else { return true };
    let mut taken = existing.iter().flat_map(|network| items(&network["IPAM"]["Config"]));
    taken.any(|taken| bridge.ranges.iter().any(|own| overlap(text(&own["Subnet"]), text(&taken["Subnet"]))))
}

/// Whether two subnets in CIDR notation share an address.
fn overlap(one: &str, other: &str) -> bool {
    let Ok(one) = one.parse::<IpNet>() else { return false };
    let Ok(other) = other.parse::<IpNet>() else { return false };
    one.contains(&other) || other.contains(&one)
}

fn shared_networks(plan: &ContainerPlan) -> Networks {
    match plan.definition.as_ref().map(Contents::decode) {
        Some(Ok(Contents::Container(cloned))) => cloned.networks,
        Some(Ok(Contents::Project(project))) => project.networks,
        Some(Err(_)) | None => Networks::new(),
    }
}

/// Returns whether a path is missing. A path that cannot be checked in time counts as present.
async fn is_path_missing(path: String) -> bool {
    let check = unmounted::check_in_time(move || {
        let path = Path::new(&path);
        unmounted::unmounted_point(path, MountKind::Host).is_some() || matches!(path.try_exists(), Ok(false))
    });
    check.await.unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn absent_network_is_unavailable_if_it_is_external_or_its_subnet_is_taken() {
        let ranges = json!([{ "Subnet": "172.28.0.0/16" }, { "Subnet": "fd00:1::/64" }]);
        let existing = [json!({ "Name": "other", "IPAM": { "Config": ranges } }), json!({ "Name": "host" })];
        assert!(is_unavailable("back", None, &existing));
        assert!(!is_unavailable("other", None, &existing));
        assert!(!is_unavailable("back", Some(&Bridge::default()), &existing));
        for (name, subnet, expected) in [
            ("back", "172.28.0.0/16", true),
            ("back", "172.28.5.0/24", true),
            ("back", "172.16.0.0/12", true),
            ("back", "172.29.0.0/16", false),
            ("back", "fd00:1::/48", true),
            ("back", "fd00:2::/64", false),
            ("other", "172.28.0.0/16", false),
        ] {
            let bridge = Bridge { ranges: vec![json!({ "Subnet": subnet })], ..Bridge::default() };
            assert_eq!(is_unavailable(name, Some(&bridge), &existing), expected, "{name} {subnet}");
        }
    }
}
