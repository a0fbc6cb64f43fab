//! Compares two container definitions by service and key. Only a control node can decrypt the stored definition, and
//! the result contains no values except for paths inside a service's data. A list is compared as a single value, because
//! its items are values too.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read as _,
};

use data_encoding::BASE64;
use flate2::read::DeflateDecoder;
use postroad_api::types::{
    comparison::{Comparison, Difference, FORWARDED_VARIABLE, KeyChange, Origin, VariableSources},
    overlap::read_traits,
    path_settings::{PathSettings, ServicePaths},
    ports::{self, PortRange},
};
use postroad_cluster::workload::container::{ONLY_SERVICE, mount::Mount};
use postroad_core::collect::Collect;
use serde_json::{Map, Value};

/// The maximum uncompressed size of a definition. No host runs a larger one.
const PLAIN_BYTES_MAX: u64 = 1 << 20;

pub(super) fn compare(stored: &[u8], wanted: &[u8]) -> Comparison {
    let mut comparison = Comparison { is_same: stored == wanted, ..Comparison::default() };
    let Some(mut old) = project(stored) else { return comparison };
    comparison.origin = take_origin(&mut old);
    // Omit these from the response, because the command reads them from the Compose files again.
    comparison.origin.container_names = None;
    comparison.origin.hashes.clear();
    comparison.services = old.get("services").map(read_traits);
    let mut services = old.get("services").and_then(Value::as_object).into_iter().flat_map(Map::values);
    comparison.trusts_proxy = services.any(|service| !service["environment"][FORWARDED_VARIABLE].is_null());
    if let Some(mut new) = project(wanted) {
        comparison.public_ports = public_ports(&old, &new);
        comparison.services = new.get("services").map(read_traits);
        let archives = [&old, &new].map(|project| project.get("mounted_files").and_then(Value::as_object));
        if archives[0] != archives[1] {
            for (digest, archive) in archives.into_iter().flatten().flatten() {
                if let Some(names) = file_names(archive) {
                    comparison.mounted_files.insert(digest.clone(), names);
                }
            }
        }
        let origin = take_origin(&mut new);
        let mut indirect = pull_policies(&comparison.origin, &origin);
        comparison.is_same = old == new && indirect.is_empty();
        indirect.extend(network_users(&old, &new));
        indirect.retain(|difference| [&old, &new].iter().all(|project| has_service(project, &difference.service)));
        indirect.extend(differences(by_service(old), by_service(new)));
        comparison.differences = indirect.into_iter().collect();
    }
    comparison
}

/// Returns whether the CLI of release 0.3.0 created a project's definition. Later releases always record container
/// names.
pub(super) fn is_from_release_0_3(definition: &[u8]) -> bool {
    project(definition).is_some_and(|mut project| take_origin(&mut project).container_names.is_none())
}

pub(super) fn variable_sources(definition: &[u8]) -> Option<VariableSources> {
    take_origin(&mut project(definition)?).variables
}

/// Returns the fingerprints of the files that release 0.4.0 or 0.5.0 wrote into relative mounts, by mount source.
pub(super) fn deployed_files(definition: &[u8]) -> BTreeMap<String, String> {
    let project = project(definition).unwrap_or_default();
    let services = project.get("services").and_then(Value::as_object).into_iter().flat_map(Map::values);
    let labels = services.filter_map(|service| service["labels"]["postroad.files"].as_str());
    labels.flat_map(|label| serde_json::from_str::<BTreeMap<_, _>>(label).unwrap_or_default()).collect()
}

/// Returns the path settings of a container or a project, without the values that lie outside of the lasting `mounts`.
pub(super) fn path_settings(definition: &[u8], mounts: &[Mount]) -> Option<ServicePaths> {
    let contents = decode(definition)?;
    let read = |environment: &Value, command: &Value| {
        let mut variables = Vec::new();
        for (name, value) in environment.as_object().into_iter().flatten() {
            variables.push((name.as_str(), value.as_str().unwrap_or_default()));
        }
        let command: Vec<&str> = command.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
        PathSettings::new(&variables, &command)
    };
    let mut found = ServicePaths::new();
    if let Some(container) = contents.get("container") {
        found.insert(ONLY_SERVICE.to_owned(), read(&container["environment"], &container["config"]["Cmd"]));
    }
    for (name, service) in contents["project"]["services"].as_object().into_iter().flatten() {
        found.insert(name.clone(), read(&service["environment"], &service["command"]));
    }
    // A renamed service has no mounts yet, so the mounts of all services are used.
    let data: Vec<&str> = mounts.iter().filter(|mount| mount.is_lasting()).map(|mount| mount.target.as_str()).collect();
    for settings in found.values_mut() {
        settings.hide_outside(&data);
    }
    Some(found)
}

/// Returns the ports without an address in `wanted` that `stored` does not have on all addresses.
pub(super) fn opened_ports(stored: Option<&[u8]>, wanted: &[u8]) -> BTreeSet<PortRange> {
    let old = stored.and_then(decode).unwrap_or_default();
    let new = decode(wanted).unwrap_or_default();
    let open = ports::on_all_addresses(&old["project"]["services"]);
    let mut opened = ports::without_address(&new["project"]["services"]);
    opened.retain(|port| !open.iter().any(|range| range.contains(port)));
    opened
}

/// Names the ports without an address in `new` that `old` has on all addresses.
fn public_ports(old: &Map<String, Value>, new: &Map<String, Value>) -> Option<BTreeSet<String>> {
    let submitted = ports::without_address(new.get("services")?);
    let open = ports::on_all_addresses(old.get("services")?);
    let public = submitted.iter().filter(|port| open.iter().any(|range| range.contains(port)));
    (!submitted.is_empty()).then(|| public.map(ToString::to_string).collect_set())
}

/// Lists the files in the archive of a `config` mount, relative to the mount. A mount of a single file has none.
fn file_names(archive: &Value) -> Option<BTreeSet<String>> {
    let bytes = BASE64.decode(archive.as_str()?.as_bytes()).ok()?;
    let mut archive = tar::Archive::new(bytes.as_slice());
    let mut names = BTreeSet::new();
    for entry in archive.entries().ok()? {
        let entry = entry.ok()?;
        let path = entry.path_bytes();
        // The first component is the mount itself.
        if let Some((_, name)) = String::from_utf8_lossy(&path).split_once('/')
            && !entry.header().entry_type().is_dir()
        {
            names.insert(name.to_owned());
        }
    }
    Some(names)
}

fn take_origin(project: &mut Map<String, Value>) -> Origin {
    project.remove("origin").and_then(|origin| serde_json::from_value(origin).ok()).unwrap_or_default()
}

fn has_service(project: &Map<String, Value>, service: &str) -> bool {
    project.get("services").is_some_and(|services| services.get(service).is_some())
}

/// The services whose pull-on-every-deploy setting changed. Earlier releases did not record this, and an upgrade
/// alone must not count as a change.
fn pull_policies(old: &Origin, new: &Origin) -> BTreeSet<Difference> {
    let Some(old) = &old.always_pulled else { return BTreeSet::new() };
    let Some(new) = &new.always_pulled else { return BTreeSet::new() };
    old.symmetric_difference(new).map(|service| changed(service, "pull_policy".to_owned())).collect_set()
}

/// The services that are attached to a network whose settings change. Their containers are recreated with it.
fn network_users(old: &Map<String, Value>, new: &Map<String, Value>) -> Vec<Difference> {
    let differs = |network: &str| {
        let setting = |project: &Map<String, Value>, key: &str| project.get(key)?.get(network).cloned();
        ["own_networks", "network_names"].iter().any(|key| setting(old, key) != setting(new, key))
    };
    let mut users = Vec::new();
    for (name, service) in new.get("services").and_then(Value::as_object).into_iter().flatten() {
        let was_attached =
            |network: &str| old.get("services").is_some_and(|old| old[name]["networks"].get(network).is_some());
        for network in service["networks"].as_object().into_iter().flat_map(Map::keys) {
            if was_attached(network) && differs(network) {
                users.push(changed(name, format!("networks.{network}")));
            }
        }
    }
    users
}

fn changed(service: &str, key: String) -> Difference {
    Difference { service: service.to_owned(), key, change: KeyChange::Changed }
}

fn decode(definition: &[u8]) -> Option<Value> {
    let mut plain = Vec::new();
    DeflateDecoder::new(definition).take(PLAIN_BYTES_MAX).read_to_end(&mut plain).ok()?;
    serde_json::from_slice(&plain).ok()
}

fn project(definition: &[u8]) -> Option<Map<String, Value>> {
    match decode(definition)?.get_mut("project")?.take() {
        Value::Object(project) => Some(project),
        _ => None,
    }
}

/// The settings and files of each service. The rest of the project is stored under the empty name.
fn by_service(mut project: Map<String, Value>) -> Map<String, Value> {
    let Some(Value::Object(mut services)) = project.remove("services") else { return Map::new() };
    let files = project.remove("files").unwrap_or_default();
    for file in files.as_array().into_iter().flatten() {
        let text = |key: &str| file[key].as_str().unwrap_or_default();
        if let Some(Value::Object(settings)) = services.get_mut(text("service")) {
            settings.insert(format!("file {}", text("target")), Value::Array(vec![file.clone()]));
        }
    }
    services.insert(String::new(), project.into());
    services
}

fn differences(old: Map<String, Value>, new: Map<String, Value>) -> Vec<Difference> {
    let old = Value::Object(old);
    let new = Value::Object(new);
    let mut found = BTreeSet::new();
    for (service, old, new) in differing_members(&old, &new) {
        let mut add = |key: String, old: &Value, new: &Value| {
            let change = match (old, new) {
                (Value::Null, _) => KeyChange::Added,
                (_, Value::Null) => KeyChange::Removed,
                _ => KeyChange::Changed,
            };
            found.insert(Difference { service: service.clone(), key, change });
        };
        if old.is_null() || new.is_null() {
            add(String::new(), old, new);
            continue;
        }
        for (key, old, new) in differing_members(old, new) {
            // A definition stores a project's networks under three keys.
            let key = if service.is_empty() && key.contains("network") { "networks" } else { key.as_str() };
            let inner = differing_members(old, new);
            if inner.is_empty() {
                add(key.to_owned(), old, new);
            }
            for (inner, old, new) in inner {
                add(format!("{key}.{inner}"), old, new);
            }
        }
    }
    found.into_iter().collect()
}

/// The members that differ between two objects. Other JSON values have no members.
fn differing_members<'a>(old: &'a Value, new: &'a Value) -> Vec<(&'a String, &'a Value, &'a Value)> {
    let keys = [old, new].into_iter().filter_map(Value::as_object).flat_map(Map::keys).collect_set();
    keys.into_iter().map(|key| (key, &old[key], &new[key])).filter(|(_, old, new)| old != new).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::DeflateEncoder};
    use serde_json::json;

    use super::*;

    fn encoded(project: &Value) -> Vec<u8> {
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(json!({ "project": project }).to_string().as_bytes()).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn difference_shows_service_and_key_but_not_value() {
        let stored = json!({
            "services": { "web": { "environment": { "A": "hush", "B": "hush" }, "command": ["hush"] }, "db": {} },
            "own_networks": { "default": {} },
            "files": [{ "service": "db", "target": "/key", "content": "hush" }],
            "origin": { "files": ["compose.yaml"] },
        });
        for (path, value, expected) in [
            ("/origin/files", json!(["other.yaml"]), ""),
            (
                "/services/web/environment",
                json!({ "A": "hush2", "C": "hush" }),
                "web environment.A Changed, web environment.B Removed, web environment.C Added",
            ),
            ("/services/web/command", json!(["hush", "hush2"]), "web command Changed"),
            ("/services/db", json!({ "user": "hush" }), "db user Added"),
            ("/services", json!({ "mail": { "user": "hush" }, "db": {} }), "mail  Added, web  Removed"),
            ("/files/0/content", json!("hush2"), "db file /key Changed"),
            ("/own_networks", json!({}), " networks.default Removed"),
        ] {
            let mut wanted = stored.clone();
            *wanted.pointer_mut(path).unwrap() = value;
            let compared = compare(&encoded(&stored), &encoded(&wanted));
            let line =
                |difference: &Difference| format!("{} {} {:?}", difference.service, difference.key, difference.change);
            assert_eq!(compared.differences.iter().map(line).collect::<Vec<_>>().join(", "), expected);
            assert_eq!(compared.is_same, expected.is_empty());
            assert!(!json!(compared).to_string().contains("hush"));
        }
        let asked = compare(&encoded(&stored), b"");
        assert!(!asked.is_same && asked.differences.is_empty() && asked.origin.files == ["compose.yaml"]);
    }

    #[test]
    fn path_settings_show_only_values_inside_the_data() {
        let environment = json!({ "PGDATA": "/pg/data", "KEY": "/hush", "PASSWORD": "hush" });
        let definition = encoded(&json!({ "services": { "db": { "environment": environment } } }));
        let mounts = [Mount { service: "db".to_owned(), target: "/pg".to_owned(), ..Mount::default() }];
        let found = path_settings(&definition, &mounts).unwrap();
        assert_eq!(
            json!(found),
            json!({ "db": { "variables": { "PGDATA": "/pg/data", "KEY": "" }, "options": null } })
        );
    }

    #[test]
    fn release_0_3_is_recognized_by_its_missing_container_names() {
        assert!(is_from_release_0_3(&encoded(&json!({ "origin": { "files": ["compose.yaml"] } }))));
        assert!(!is_from_release_0_3(&encoded(&json!({ "origin": { "container_names": {} } }))));
        assert!(!is_from_release_0_3(b"not a project"));
    }

    #[test]
    fn deployed_files_are_recognized_by_the_label_of_any_service() {
        let labeled = |label: &str| {
            encoded(&json!({ "services": { "db": {}, "web": { "labels": { label: r#"{"/a":"1"}"# } } } }))
        };
        assert_eq!(deployed_files(&labeled("postroad.files")), [("/a".to_owned(), "1".to_owned())].into());
        assert!(deployed_files(&labeled("other")).is_empty());
    }

    #[test]
    fn network_or_recorded_pull_policy_change_marks_service_as_changed() {
        let project = |is_internal: bool, always_pulled: Value| {
            encoded(&json!({
                "services": { "db": { "networks": { "back": null } }, "web": { "networks": { "front": null } } },
                "own_networks": { "back": { "internal": is_internal }, "front": {} },
                "origin": { "always_pulled": always_pulled },
            }))
        };
        for (stored, wanted, expected) in [
            (project(false, json!([])), project(true, json!([])), " networks.back, db networks.back"),
            (project(false, json!([])), project(false, json!(["web"])), "web pull_policy"),
            (project(false, Value::Null), project(false, json!(["web"])), ""),
            (project(false, json!(["web"])), project(false, Value::Null), ""),
        ] {
            let compared = compare(&stored, &wanted);
            let lines: Vec<String> =
                compared.differences.iter().map(|found| format!("{} {}", found.service, found.key)).collect();
            assert_eq!((lines.join(", ").as_str(), compared.is_same), (expected, expected.is_empty()));
        }
    }
}
