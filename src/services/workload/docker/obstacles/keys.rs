//! Checks the keys of a Compose project outside its services. Unknown keys are rejected, because Compose keeps adding
//! keys that run programs or read files on the host.

use postroad_actors::ports::original::Description;
use serde_json::Value;

use super::{COMPOSE_UNSUPPORTED, Findings as _, SETTING_DROPPED};
use crate::workload::docker::{
    definition::contents::{Object, is_set, members},
    inspect::text,
};

/// The sections of a project, with the keys that Postroad supports or that Compose also ignores.
const SECTIONS: [(&str, &str); 4] = [
    ("networks", "attachable driver driver_opts enable_ipv4 enable_ipv6 external internal ipam labels name"),
    ("volumes", "driver driver_opts external labels name"),
    ("secrets", "environment external file labels name"),
    ("configs", "content environment external file labels name"),
];

const TOP: &str = "configs include name networks secrets services version volumes";

pub(crate) fn validate(found: &mut Description, model: &Value) {
    let mut unknown = unknown_keys(model, TOP).map(str::to_owned).collect::<Vec<_>>();
    for (section, known) in SECTIONS {
        for (name, entry) in members(&model[section]) {
            unknown.extend(unknown_keys(entry, known).map(|key| format!("{section}.{name}.{key}")));
        }
    }
    for key in unknown {
        let message = format!("the project uses {key}, which Postroad does not support");
        found.add_obstacle(COMPOSE_UNSUPPORTED, message, format!("Remove {key}"));
    }
    for (key, network) in members(&model["networks"]) {
        let mut own = network.as_object().cloned().unwrap_or_default();
        own.remove("name");
        let is_own = text(&network["name"]) == format!("{}_{key}", text(&model["name"])) && is_plain(&own);
        let dropped = [
            ("labels", is_set(&network["labels"])),
            ("enable_ipv4", network["enable_ipv4"] == false),
            ("ipam.driver", !["", "default"].contains(&text(&network["ipam"]["driver"]))),
            ("ipam.options", is_set(&network["ipam"]["options"])),
        ];
        for (setting, _) in dropped.into_iter().filter(|(_, is_given)| *is_given && !is_own) {
            let message = format!("networks.{key}.{setting} is ignored when a host has to create the network");
            found.warn(SETTING_DROPPED, message, format!("Create {} on each host first", text(&network["name"])));
        }
    }
}

/// Returns whether `key` is in the space-separated list `keys`.
pub(crate) fn is_among(keys: &str, key: &str) -> bool {
    keys.split(' ').any(|known| known == key)
}

/// Returns whether a network in Compose's canonical form is a plain bridge, of which a host can have multiple
/// instances.
pub(crate) fn is_plain(network: &Object) -> bool {
    network.iter().filter(|(_, value)| is_set(value)).all(|(key, value)| {
        is_among("attachable enable_ipv4 enable_ipv6 internal labels", key) || key == "driver" && *value == "bridge"
    })
}

/// Returns the keys of an object that are set, and are neither in `known` nor `x-` extensions.
pub(super) fn unknown_keys<'a>(object: &'a Value, known: &'a str) -> impl Iterator<Item = &'a str> {
    let set = members(object).filter(|(_, value)| is_set(value)).map(|(key, _)| key.as_str());
    set.filter(move |key| !is_among(known, key) && !key.starts_with("x-"))
}
