//! Finds the keys in which a running container differs from its service definition. Compose's config hash is not
//! enough, because it does not identify the keys and it changes between Compose versions.

use std::collections::BTreeSet;

use postroad_core::collect::Collect;
use serde_json::Value;

use crate::workload::docker::{
    definition::contents::{is_set, members, variables},
    inspect::{items, text},
};

/// The environment variables that Podman adds to every container.
const ENGINES_VARIABLES: [&str; 5] = ["container", "home", "hostname", "path", "term"];

/// Returns the keys that differ, such as `environment.TOKEN`. `image` is the `Config` of the container's image.
pub(super) fn keys(model: &Value, name: &str, container: &Value, image: &Value) -> Vec<String> {
    let service = &model["services"][name];
    let config = &container["Config"];
    let host = &container["HostConfig"];
    let mut keys = environment(service, config, image);
    let is_stale = |(key, value): &(&String, &Value)| {
        !key.starts_with("com.docker.")
            && service["labels"].get(key.as_str()).unwrap_or(&image["Labels"][key.as_str()]) != *value
    };
    let is_missing = |(key, _): &(&String, &Value)| config["Labels"].get(key.as_str()).is_none();
    let labels = members(&config["Labels"]).filter(is_stale).chain(members(&service["labels"]).filter(is_missing));
    keys.extend(labels.map(|(key, _)| format!("labels.{key}")));

    let same = |expected: &Value, actual: &Value| expected == actual || !is_set(expected) && !is_set(actual);
    let inherits = |key: &str, theirs: &str| {
        same(if service[key].is_null() { &image[theirs] } else { &service[key] }, &config[theirs])
    };
    let has_command = if is_set(&service["entrypoint"]) {
        same(&service["command"], &config["Cmd"])
    } else {
        inherits("command", "Cmd")
    };
    let reference = text(&service["image"]);
    let used = text(&config["Image"]);
    let has_image = [used, used.trim_end_matches(":latest")].iter().any(|used| used.ends_with(reference));
    let test = &service["healthcheck"]["test"];
    let checks = if test.is_null() { &image["Healthcheck"]["Test"] } else { test };
    let memory = [&service["deploy"]["resources"]["limits"]["memory"], &service["mem_limit"]];
    let memory = memory.into_iter().find_map(|bytes| text(bytes).parse::<u64>().ok().or_else(|| bytes.as_u64()));
    let capabilities = |list: &Value| -> BTreeSet<String> {
        items(list).iter().map(|name| text(name).to_uppercase().trim_start_matches("CAP_").to_owned()).collect_set()
    };
    // Compose replaces the service name with the ID of that service's container.
    let shares_pids = text(&service["pid"]).starts_with("service:") && text(&host["PidMode"]).starts_with("container:");
    let compared = [
        ("image", has_image || used.starts_with("sha256:")),
        ("command", has_command),
        ("entrypoint", inherits("entrypoint", "Entrypoint")),
        ("user", inherits("user", "User")),
        ("working_dir", inherits("working_dir", "WorkingDir") || config["WorkingDir"] == "/"),
        ("hostname", service["hostname"].is_null() || service["hostname"] == config["Hostname"]),
        ("healthcheck", is_set(&service["healthcheck"]["disable"]) || same(checks, &config["Healthcheck"]["Test"])),
        ("privileged", same(&service["privileged"], &host["Privileged"])),
        ("read_only", same(&service["read_only"], &host["ReadonlyRootfs"])),
        ("init", same(&service["init"], &host["Init"])),
        ("pid", same(&service["pid"], &host["PidMode"]) || host["PidMode"] == "private" || shares_pids),
        ("devices", is_set(&service["devices"]) == is_set(&host["Devices"])),
        ("cap_add", capabilities(&service["cap_add"]) == capabilities(&host["CapAdd"])),
        // Accept a container without a memory limit, because an engine drops a limit that its kernel cannot enforce.
        ("mem_limit", !is_set(&host["Memory"]) || memory == host["Memory"].as_u64()),
        ("network_mode", (service["network_mode"] == "host") == (host["NetworkMode"] == "host")),
        ("networks", has_networks(model, service, container)),
        ("ports", has_ports(service, host)),
    ];
    keys.extend(compared.into_iter().filter(|(_, is_same)| !is_same).map(|(key, _)| key.to_owned()));
    keys
}

fn environment(service: &Value, config: &Value, image: &Value) -> Vec<String> {
    let mut expected = variables(&image["Env"]);
    let actual = variables(&config["Env"]);
    expected
        .extend(members(&service["environment"]).map(|(name, value)| (name.clone(), value.as_str().map(Into::into))));
    let differs = |name: &&String| {
        let lower = name.to_lowercase();
        // Ignore variables that were added automatically. The `docker` command adds proxy variables from its own
        // configuration.
        let is_added =
            !expected.contains_key(*name) && (lower.ends_with("_proxy") || ENGINES_VARIABLES.contains(&&*lower));
        !is_added && expected.get(*name).and_then(Option::as_ref) != actual.get(*name).and_then(Option::as_ref)
    };
    let names: BTreeSet<&String> = expected.keys().chain(actual.keys()).collect_set();
    names.into_iter().filter(differs).map(|name| format!("environment.{name}")).collect()
}

fn has_networks(model: &Value, service: &Value, container: &Value) -> bool {
    let expected = members(&service["networks"]).map(|(key, _)| text(&model["networks"][key.as_str()]["name"]));
    let actual = members(&container["NetworkSettings"]["Networks"]).map(|(name, _)| name.as_str());
    is_set(&service["network_mode"]) || expected.collect_set() == actual.collect_set()
}

fn has_ports(service: &Value, host: &Value) -> bool {
    let expected = |port: &Value| {
        let protocol = port["protocol"].as_str().unwrap_or("tcp");
        (format!("{}/{protocol}", port["target"]), text(&port["published"]).to_owned())
    };
    let mut actual = BTreeSet::new();
    for (port, bindings) in members(&host["PortBindings"]) {
        actual.extend(items(bindings).iter().map(|binding| (port.clone(), text(&binding["HostPort"]).to_owned())));
    }
    items(&service["ports"]).iter().map(expected).collect_set() == actual
}
