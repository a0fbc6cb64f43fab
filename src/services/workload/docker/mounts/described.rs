//! Reads the mounts of a Compose service or a running container into a description.

use std::path::{Component, Path};

use postroad_actors::ports::original::{Description, SourceState, WantedMount};
use postroad_cluster::workload::container::mount::{Mount, MountOrigin};
use serde_json::{Value, json};

use crate::workload::docker::{
    definition::contents::{is_set, members},
    inspect::{items, text},
};

/// The model key that holds the relative paths of each service's bind mounts, by mount target.
pub(crate) const RELATIVE: &str = "x-postroad-relative";

/// Normalizes a path the way the engine does before comparing it.
pub(crate) fn cleaned_path(path: &str) -> String {
    let mut parts = Vec::new();
    for part in Path::new(path).components() {
        match part {
            Component::Normal(name) => parts.push(name.to_string_lossy()),
            Component::ParentDir => _ = parts.pop(),
            Component::Prefix(_) | Component::RootDir | Component::CurDir => {}
        }
    }
    format!("/{}", parts.join("/"))
}

/// Returns whether the engine generated the volume's name.
pub(crate) fn is_generated(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Adds the mounts of one of a model's services.
pub(crate) fn add_service_mounts(found: &mut Description, model: &Value, name: &str) {
    let service = &model["services"][name];
    let mounted = &mut found.mounted;
    let memory = service["tmpfs"].as_str().into_iter().chain(items(&service["tmpfs"]).iter().map(text));
    let memory = memory.map(|line| line.split(':').next().unwrap_or_default());
    mounted.covered.extend(memory.map(|path| (name.to_owned(), cleaned_path(path))));
    for volume in items(&service["volumes"]) {
        if volume["type"] == "tmpfs" {
            mounted.covered.insert((name.to_owned(), cleaned_path(text(&volume["target"]))));
        } else {
            mounted.mounts.push(parse_mount(model, name, volume));
        }
    }
    for provider in items(&service["volumes_from"]).iter().map(text) {
        let (provider, mode) = provider.split_once(':').unwrap_or((provider, ""));
        mounted.inherited.push((name.to_owned(), provider.to_owned(), mode == "ro"));
    }
}

fn parse_mount(model: &Value, service: &str, volume: &Value) -> WantedMount {
    let source = text(&volume["source"]);
    let target = text(&volume["target"]);
    let mount = |origin, name: &str, source: &str| Mount {
        service: service.to_owned(),
        target: cleaned_path(target),
        origin,
        name: name.to_owned(),
        source: source.to_owned(),
        is_read_only: volume["read_only"] == true,
        is_uncopied: volume["volume"]["nocopy"] == true,
        subpath: text(&volume["volume"]["subpath"]).to_owned(),
        propagation: text(&volume["bind"]["propagation"]).to_owned(),
        ..Mount::default()
    };
    let state = |is_open| if is_open { SourceState::Open } else { SourceState::Fixed };
    if volume["type"] == "bind" {
        let path = cleaned_path(source);
        let relative = model[RELATIVE][service][target].as_str();
        let may_create = volume["bind"].is_object() && volume["bind"]["create_host_path"] != false;
        let selinux = text(&volume["bind"]["selinux"]).to_owned();
        let mount = Mount { selinux, ..mount(MountOrigin::Bind, relative.unwrap_or(&path), &path) };
        return WantedMount { mount, state: state(relative.is_some()), creation: may_create.then(|| json!({})) };
    }
    if source.is_empty() {
        let creation = Some(json!({ "Labels": volume["volume"]["labels"] }));
        return WantedMount { mount: mount(MountOrigin::Anonymous, service, ""), state: SourceState::Open, creation };
    }
    let declared = &model["volumes"][source];
    let name = text(&declared["name"]);
    let is_external = is_set(&declared["external"]);
    let creation = json!({
        "Driver": declared["driver"], "DriverOpts": declared["driver_opts"], "Labels": declared["labels"],
    });
    WantedMount {
        mount: mount(MountOrigin::Volume, source, name),
        state: state(!is_external && name == format!("{}_{source}", text(&model["name"]))),
        creation: (!is_external).then_some(creation),
    }
}

/// Returns the volumes and bind mounts of an inspected container, with their sources.
pub(crate) fn existing_mounts(container: &Value, service: &str) -> Vec<Mount> {
    let describe_mount = |about: &Value| {
        let target = cleaned_path(text(&about["Destination"]));
        let volume = text(&about["Name"]);
        let (origin, name, source) = match text(&about["Type"]) {
            "bind" => (MountOrigin::Bind, cleaned_path(text(&about["Source"])), cleaned_path(text(&about["Source"]))),
            "volume" if is_generated(volume) => (MountOrigin::Anonymous, service.to_owned(), volume.to_owned()),
            "volume" => (MountOrigin::Volume, volume.to_owned(), volume.to_owned()),
            _ => return None,
        };
        let mut requested = items(&container["HostConfig"]["Mounts"]).iter();
        let requested = requested.find(|requested| cleaned_path(text(&requested["Target"])) == target);
        let options = requested.map_or(&Value::Null, |requested| &requested["VolumeOptions"]);
        let is_own = |propagation: &&str| origin == MountOrigin::Bind && *propagation != "rprivate";
        // The `z` and `Z` options only matter for bind mounts, because the engine sets the SELinux label of every
        // volume automatically.
        let is_label = |mode: &&str| origin == MountOrigin::Bind && ["z", "Z"].contains(mode);
        Some(Mount {
            service: service.to_owned(),
            target,
            origin,
            name,
            source,
            is_read_only: about["RW"] == false,
            is_uncopied: options["NoCopy"] == true || text(&about["Mode"]).split(',').any(|mode| mode == "nocopy"),
            subpath: text(&options["Subpath"]).to_owned(),
            propagation: about["Propagation"].as_str().filter(is_own).unwrap_or_default().to_owned(),
            selinux: text(&about["Mode"]).split(',').find(is_label).unwrap_or_default().to_owned(),
            ..Mount::default()
        })
    };
    items(&container["Mounts"]).iter().filter_map(describe_mount).collect()
}

/// Adds the mounts of a single container, including those from `--volumes-from`.
pub(crate) fn add_container_mounts(found: &mut Description, container: &Value) {
    let requested = |mount| WantedMount { mount, state: SourceState::Present, creation: None };
    found.mounted.mounts.extend(existing_mounts(container, "").into_iter().map(requested));
    let memory = items(&container["Mounts"]).iter().filter(|mount| mount["Type"] == "tmpfs");
    let paths = memory.map(|mount| text(&mount["Destination"]));
    let paths = paths.chain(members(&container["HostConfig"]["Tmpfs"]).map(|(path, _)| path.as_str()));
    found.mounted.covered.extend(paths.map(|path| (String::new(), cleaned_path(path))));
}
