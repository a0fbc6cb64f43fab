//! Builds the Compose model for one epoch of a replica, and writes the files that its containers mount.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown},
    path::Path,
};

use data_encoding::{BASE64, HEXLOWER};
use postroad_actors::ports::{
    engine::{EngineError, Gate},
    replica::SecretPlace,
};
use serde_json::{Value, json};

use super::project::scale;
use crate::workload::docker::{
    definition::{
        contents::{Object, Project, ProjectFile, list_at, member, object_at},
        setup::{SECRETS, Setup},
    },
    inspect::{items, text},
    mounts::request::add_to_service,
    names::TRIAL,
};

/// The subdirectory of the gate directory that stores the project's own secrets and configs. A service may see only its
/// own files, so a project's containers mount individual entries instead of the entire gate directory. Closing the gate
/// makes those mount sources disappear too, so it still keeps the containers from starting.
const FILES: &str = "files";

/// Builds the model from which the Compose tool creates a replica.
pub(crate) fn model(project: &Project, setup: &Setup<'_>) -> Result<Value, EngineError> {
    let program = &setup.plan.program;
    let all_files = files(project, setup);
    let main = program.containers.as_ref().map_or("", |containers| containers.service.as_str());
    let mut services = Object::new();
    let mut volumes = Object::new();
    for (name, stored) in &project.services {
        let mut service = stored.clone();
        service.insert("image".to_owned(), json!(setup.image(name)?));
        service.insert("restart".to_owned(), json!("no"));
        let variables = setup.environment(name)?.into_iter().map(|(name, value)| (name, json!(value)));
        object_at(&mut service, "environment").extend(variables);
        setup.add_labels(object_at(&mut service, "labels"));
        if let Some(Value::Object(hosts)) = service.get("extra_hosts") {
            // Older Compose versions output a map instead of a list.
            let lines: Value = hosts.iter().map(|(name, address)| format!("{name}:{}", text(address))).collect();
            service.insert("extra_hosts".to_owned(), lines);
        }
        setup.add_hosts(&mut service, "extra_hosts", text(member(stored, "network_mode")));
        if !setup.publishes() {
            service.remove("ports");
        }
        if let Some(signal) = program.settings.stop_signal
            && (main.is_empty() || main == name)
        {
            service.insert("stop_signal".to_owned(), json!(signal));
        }
        let network = text(member(stored, "network_mode"));
        let uts = text(member(stored, "uts"));
        let is_single = scale(&stored.clone().into()) == 1;
        if let Some(host_name) = setup.stable_host_name(name, network, uts)
            && is_single
        {
            service.entry("hostname").or_insert_with(|| json!(host_name));
        }
        add_to_service(setup, name, &mut service, &mut volumes);
        if let Some(gate) = setup.gate {
            service.insert("cgroup_parent".to_owned(), json!(gate.cgroup_parent));
            let mount = |source: &str, target: &str| {
                let source = format!("{}/{source}", gate.directory);
                let bind = json!({ "create_host_path": false });
                json!({ "type": "bind", "source": source, "target": target, "read_only": true, "bind": bind })
            };
            let files = all_files.iter().filter(|file| file.service == *name);
            let volumes = list_at(&mut service, "volumes");
            // Every service must mount something from the gate directory. Otherwise closing the gate would not block
            // the service, and it could start after its replica has stopped.
            if setup.epoch == TRIAL || secret_files(setup, name).is_empty() {
                volumes.push(mount(SECRETS, &setup.secrets_directory(name)));
            }
            volumes.extend(files.map(|file| mount(&format!("{FILES}/{}", file_name(file)), &file.target)));
        }
        services.insert(name.clone(), service.into());
    }
    let mut networks = Object::new();
    for (key, network) in &project.own_networks {
        let mut network = network.clone();
        setup.add_labels(object_at(&mut network, "labels"));
        networks.insert(key.clone(), network.into());
    }
    let shared = project.network_names.iter();
    networks.extend(shared.map(|(key, name)| (key.clone(), json!({ "name": name, "external": true }))));
    let mut model = json!({ "services": services, "networks": networks, "volumes": volumes });
    escape(&mut model);
    Ok(model)
}

/// Returns the per-service files to write to a replica's gate directory. They may contain secrets, so a dry run gets
/// none: its gate directory is on disk instead of in memory.
pub(crate) fn files(project: &Project, setup: &Setup<'_>) -> Vec<ProjectFile> {
    if setup.epoch == TRIAL {
        return Vec::new();
    }
    project.services.keys().flat_map(|service| service_files(project, setup, service)).collect()
}

/// Returns a service's Compose secrets and configs, followed by the workload's secret files.
pub(super) fn service_files(project: &Project, setup: &Setup<'_>, service: &str) -> Vec<ProjectFile> {
    let own = project.files.iter().filter(|file| file.service == service).cloned();
    own.chain(secret_files(setup, service)).collect()
}

/// If a service has a secret file that is exclusive to it, returns all of its secret files, and otherwise none. Such a
/// service mounts each file individually, because its own file cannot be mounted on top of the shared secrets
/// directory, which is read-only.
fn secret_files(setup: &Setup<'_>, service: &str) -> Vec<ProjectFile> {
    let mut files = Vec::new();
    let mut has_own = false;
    for secret in setup.secrets(service) {
        let SecretPlace::File(name) = &secret.place else { continue };
        has_own |= secret.service.is_some();
        files.push(ProjectFile {
            service: service.to_owned(),
            target: format!("{}/{name}", setup.secrets_directory(service)),
            content: BASE64.encode(&secret.value),
            user: 0,
            group: 0,
            mode: 0o444,
        });
    }
    if has_own { files } else { Vec::new() }
}

/// Names a file after a digest of its content and settings. An update that changes the file therefore creates a new
/// file, and does not affect running services.
pub(crate) fn file_name(file: &ProjectFile) -> String {
    HEXLOWER.encode(&postroad_trust::sha256(&[json!(file).to_string().as_bytes()])[..16])
}

/// Removes the files of earlier revisions from the gate directory. The directory is in memory, which they would
/// otherwise fill. Files that a `listed` container mounts are kept, because a stopped container may have to start
/// again.
pub(crate) fn clear_gate(files: &[ProjectFile], gate: &Gate, listed: &[Value]) {
    let mut kept: Vec<String> = files.iter().map(file_name).collect();
    for mount in listed.iter().flat_map(|container| items(&container["Mounts"])) {
        kept.extend(text(&mount["Source"]).rsplit('/').next().map(str::to_owned));
    }
    for entry in fs::read_dir(Path::new(&gate.directory).join(FILES)).into_iter().flatten().flatten() {
        if !kept.iter().any(|name| entry.file_name() == **name) {
            // If this fails, the file is removed later, along with the gate directory.
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Escapes each `$` in a value as `$$`, so that Compose does not interpolate it. Keys are never interpolated.
fn escape(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(items) => {
            for item in items {
                escape(item);
            }
        }
        Value::Object(members) => {
            for member in members.values_mut() {
                escape(member);
            }
        }
        _ => {}
    }
}

/// Creates the files and directories that the containers mount from the gate directory. It never creates that directory
/// itself, because doing so would reopen a gate that the keeper has closed.
pub(crate) fn fill_gate(files: &[ProjectFile], gate: &Gate) -> io::Result<()> {
    let gate = Path::new(&gate.directory);
    for (directory, mode) in [(SECRETS, 0o755), (FILES, 0o700)] {
        match DirBuilder::new().mode(mode).create(gate.join(directory)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    for file in files {
        let path = gate.join(FILES).join(file_name(file));
        if !path.exists() {
            let draft = path.with_extension("new");
            let content = BASE64.decode(file.content.as_bytes()).map_err(|_| io::Error::other("a file is corrupt"))?;
            fs::write(&draft, content)?;
            fs::set_permissions(&draft, Permissions::from_mode(file.mode & 0o777))?;
            chown(&draft, Some(file.user), Some(file.group))?;
            fs::rename(draft, path)?;
        }
    }
    Ok(())
}
