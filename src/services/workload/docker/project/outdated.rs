//! Finds the networks and volumes that exist with other settings than a project declares. The node creates them only if
//! they are missing, and never recreates them, because they may hold data or serve other containers.

use std::collections::BTreeMap;

use postroad_actors::ports::engine::EngineError;
use serde_json::Value;

use crate::workload::docker::{
    client::{Client, escaped},
    definition::{
        contents::{Bridge, members},
        create::find,
    },
    inspect::{items, text},
    names::Names,
};

/// The network options that Docker or Podman adds automatically.
const AUTOMATIC_OPTIONS: [&str; 3] = ["com.docker.network.enable_ipv4", "com.docker.network.enable_ipv6", "isolate"];

/// `networks` has a [`Bridge`] for each network name, and `volumes` has the driver options for each volume name.
pub(crate) async fn list(
    client: &Client,
    names: &Names,
    networks: &BTreeMap<String, Value>,
    volumes: &BTreeMap<String, Value>,
) -> Result<Vec<String>, EngineError> {
    let mut outdated = Vec::new();
    let listed = client.get("/networks").await?;
    for network in items(&listed) {
        let name = text(&network["Name"]);
        let Some(desired) = networks.get(name) else { continue };
        let bridge: Bridge = serde_json::from_value(desired.clone())
            .map_err(|_| EngineError::refused(format!("the settings for the network {name} are invalid")))?;
        // The node does recreate a project's private networks.
        if names.replica_of(&network["Labels"]).is_none() && !has_settings(network, &bridge) {
            outdated.push(name.to_owned());
        }
    }
    for (name, options) in volumes {
        let volume = find(client, &format!("/volumes/{}", escaped(name))).await?;
        if volume.is_some_and(|volume| !contains(&volume["Options"], options)) {
            outdated.push(name.clone());
        }
    }
    Ok(outdated)
}

pub(super) fn has_settings(network: &Value, bridge: &Bridge) -> bool {
    let is_expected = |key: &String| bridge.options.contains_key(key) || AUTOMATIC_OPTIONS.contains(&key.as_str());
    let has_range = |range: &Value| items(&network["IPAM"]["Config"]).iter().any(|actual| contains(actual, range));
    (network["Internal"] == true) == bridge.is_internal
        && (network["EnableIPv6"] == true) == bridge.has_ipv6
        && bridge.options.iter().all(|(key, value)| network["Options"][key] == *value)
        && members(&network["Options"]).all(|(key, _)| is_expected(key))
        && bridge.ranges.iter().all(has_range)
}

fn contains(actual: &Value, desired: &Value) -> bool {
    members(desired).all(|(key, value)| actual[key] == *value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn network_is_outdated_if_a_declared_setting_differs() {
        let options = json!({ "mtu": "1400" });
        let network = json!({
            "Options": { "mtu": "1400", "com.docker.network.enable_ipv4": "true" },
            "IPAM": { "Config": [{ "Subnet": "10.5.0.0/24", "Gateway": "10.5.0.1" }] },
        });
        for (desired, expected) in [
            (json!({ "options": options }), true),
            (json!({ "options": options, "ranges": [{ "Subnet": "10.5.0.0/24" }] }), true),
            (json!({ "options": options, "ranges": [{ "Subnet": "10.6.0.0/24" }] }), false),
            (json!({ "options": options, "is_internal": true }), false),
            (json!({ "options": options, "has_ipv6": true }), false),
            (json!({ "options": { "mtu": "1300" } }), false),
            (json!({}), false),
        ] {
            let bridge = serde_json::from_value(desired.clone()).unwrap();
            assert_eq!(has_settings(&network, &bridge), expected, "{desired}");
        }
    }
}
