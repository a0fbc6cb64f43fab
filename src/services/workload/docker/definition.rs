//! Definitions: the stored descriptions of a workload's containers, and the code that creates containers from them.
//!
//! - [`original`]: describes a running container or project for adoption
//! - `clone`: extracts the settings that clones of a running container keep
//! - `contents`: the content of a definition, and its encoding
//! - `setup`: the settings that every container of a replica gets
//! - `subnets`: the networks that must exist before the engine allocates a subnet
//! - `provided`: finds `host` mounts and external networks that are missing on a standby
//! - `request`: builds the engine request for a single container
//! - [`create`]: creates a replica's containers and verifies the result

mod clone;
pub(super) mod contents;
pub mod create;
pub mod original;
pub(super) mod ports;
pub(super) mod provided;
mod request;
pub(super) mod setup;
pub(super) mod subnets;
#[cfg(test)]
pub(super) mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use data_encoding::HEXLOWER;
use postroad_actors::ports::engine::Definition;
use postroad_cluster::workload::{container::mount::HostUse, secret::limits::VALUE_BYTES_MAX};
use serde_json::{Value, json};

use self::contents::{Contents, Object, member, object_at};
pub use self::ports::with_local_ports;
use super::{
    inspect::{items, text},
    names::FILES,
    obstacles::stored,
};

/// Describes, in sentences, the host privileges that a definition gives its containers beyond the default. This
/// analyzes the definition itself, because the host that produced and described it may be compromised.
///
/// # Errors
/// Fails with the reason if no host would run the definition.
pub fn privileges(definition: &Definition) -> Result<Vec<String>, String> {
    stored::validate(&Contents::decode(definition)?)
}

/// Like [`privileges`], but lists only the settings through which a container's program can access the host.
#[doc(hidden)]
pub fn host_access(definition: &Definition) -> Result<Vec<String>, String> {
    let mut contents = Contents::decode(definition)?;
    let (all, keys): (Vec<&mut Object>, _) = match &mut contents {
        Contents::Container(cloned) => (vec![&mut cloned.host], ["LogConfig", "Sysctls", "SecurityOpt"]),
        Contents::Project(project) => (project.services.values_mut().collect(), ["logging", "sysctls", "security_opt"]),
    };
    // Sysctls give no access to the host, because an engine only sets those that belong to the container's own
    // namespaces.
    let [log, parameters, options] = keys;
    for settings in all {
        let only_restricts =
            items(member(settings, options)).iter().all(|option| text(option).starts_with("no-new-privileges"));
        settings.retain(|key, _| key != log && key != parameters && !(key == options && only_restricts));
    }
    stored::validate(&contents)
}

/// Returns the first service of a project that lists this container port in `ports` or `expose`.
pub fn service_with_port(definition: &Definition, port: u16) -> Option<String> {
    let Ok(Contents::Project(project)) = Contents::decode(definition) else { return None };
    let has_port = |service: &Object| {
        items(member(service, "ports")).iter().any(|published| published["target"] == port)
            || items(member(service, "expose"))
                .iter()
                .any(|exposed| text(exposed).trim_end_matches("/tcp").parse() == Ok(port))
    };
    project.services.into_iter().find(|(_, service)| has_port(service)).map(|(name, _)| name)
}

/// Returns a project's Compose `name` and its `services` in canonical form. The result may contain passwords.
#[doc(hidden)]
pub fn outline(definition: &Definition) -> Value {
    let Ok(Contents::Project(project)) = Contents::decode(definition) else { return Value::Null };
    json!({ "name": project.origin.project, "services": project.services })
}

/// Returns whether any container of a definition sets this environment variable.
pub fn sets_variable(definition: &Definition, name: &str) -> bool {
    match Contents::decode(definition) {
        Ok(Contents::Container(cloned)) => cloned.environment.get(name).is_some_and(Option::is_some),
        Ok(Contents::Project(project)) => {
            project.services.values().any(|service| !member(service, "environment")[name].is_null())
        }
        Err(_) => false,
    }
}

/// A bridge network of a project.
#[doc(hidden)]
#[derive(Debug)]
pub struct DeclaredNetwork {
    /// Its key in the Compose files.
    pub key: String,
    /// Its name on the engine.
    pub name: String,
    /// Whether the definition stores it as a private network of the project, under its key instead of its name.
    pub is_private: bool,
    pub settings: Value,
}

/// Lists the networks that a host creates for a definition, whose Compose project has this name on the host.
#[doc(hidden)]
pub fn networks(definition: &Definition, project_name: &str) -> Vec<DeclaredNetwork> {
    let Ok(Contents::Project(mut project)) = Contents::decode(definition) else { return Vec::new() };
    let private = project.own_networks.clone();
    project.join_networks_of(project_name);
    let mut all = Vec::new();
    for (key, name) in project.network_names {
        if let Some(Some(bridge)) = project.networks.get(&name) {
            all.push(DeclaredNetwork { is_private: private.contains_key(&key), settings: json!(bridge), key, name });
        }
    }
    all
}

/// Removes `start-first` from a project's definition. Returns the new definition and the services that had the setting,
/// or `None` if no service had it.
#[doc(hidden)]
pub fn without_start_first(definition: &Definition) -> Option<(Definition, Vec<String>)> {
    let Ok(Contents::Project(mut project)) = Contents::decode(definition) else { return None };
    let mut services = Vec::new();
    for (name, service) in &mut project.services {
        if let Some(Value::Object(deploy)) = service.get_mut("deploy")
            && deploy.remove("update_config").is_some()
        {
            services.push(name.clone());
        }
    }
    if services.is_empty() {
        return None;
    }
    project.origin.follows_start_first = false;
    Some((Contents::Project(project).encode()?, services))
}

/// Returns the fixed host addresses on which a definition publishes ports. The flag is `true` for UDP.
#[doc(hidden)]
pub fn published(definition: &Definition) -> Vec<(SocketAddr, bool)> {
    Contents::decode(definition).map_or_default(|contents| ports::published(&contents))
}

/// Removes the TCP ports that conflict with the `taken` addresses from a project's definition. Returns the new
/// definition and the removed port numbers, or `None` if there is no conflict.
#[doc(hidden)]
pub fn without_ports(definition: &Definition, taken: &[SocketAddr]) -> Option<(Definition, BTreeSet<u16>)> {
    let Ok(Contents::Project(mut project)) = Contents::decode(definition) else { return None };
    let clashes = |requested: SocketAddr| {
        taken.iter().any(|address| {
            let is_any = address.ip().is_unspecified() || requested.ip().is_unspecified();
            address.port() == requested.port() && (is_any || address.ip() == requested.ip())
        })
    };
    let mut left_out = BTreeSet::new();
    for service in project.services.values_mut() {
        let Some(Value::Array(listed)) = service.get_mut("ports") else { continue };
        for port in std::mem::take(listed) {
            match ports::address(&port["host_ip"], &port["published"]) {
                Some(requested) if port["protocol"] != "udp" && clashes(requested) => {
                    _ = left_out.insert(requested.port());
                }
                _ => listed.push(port),
            }
        }
        if listed.is_empty() {
            service.remove("ports");
        }
    }
    if left_out.is_empty() {
        return None;
    }
    Some((Contents::Project(project).encode()?, left_out))
}

/// The fingerprints of the files that release 0.4.0 or 0.5.0 wrote into `data` mounts, keyed by mount source.
pub type Fingerprints = BTreeMap<String, String>;

/// Labels each of these services with its fingerprints, as those releases did. Dropping the label would recreate the
/// service, and a host that runs one of those releases would revert the files.
pub fn with_fingerprints(definition: &Definition, fingerprints: &BTreeMap<String, Fingerprints>) -> Option<Definition> {
    let Ok(Contents::Project(mut project)) = Contents::decode(definition) else { return None };
    for (name, own) in fingerprints {
        let labels = object_at(project.services.get_mut(name)?, "labels");
        labels.insert(FILES.to_owned(), json!(json!(own).to_string()));
    }
    Contents::Project(project).encode()
}

/// Returns the host resources that a definition uses, other than mounts. The set is empty if the definition cannot be
/// decoded.
#[doc(hidden)]
pub fn host_uses(definition: &Definition) -> BTreeSet<HostUse> {
    Contents::decode(definition).map_or_default(|contents| stored::host_uses(&contents))
}

/// Adds the archive of a `config` mount to a definition. Returns the new definition and the archive's digest, or `None`
/// if the result is too large.
#[doc(hidden)]
pub fn with_files(definition: &Definition, archive: &str) -> Option<(Definition, String)> {
    let mut contents = Contents::decode(definition).ok()?;
    let digest = HEXLOWER.encode(&postroad_trust::sha256(&[archive.as_bytes()])[..16]);
    let files = match &mut contents {
        Contents::Container(cloned) => &mut cloned.mounted_files,
        Contents::Project(project) => &mut project.mounted_files,
    };
    files.insert(digest.clone(), archive.to_owned());
    Some((contents.encode().filter(|larger| larger.0.len() <= VALUE_BYTES_MAX)?, digest))
}
