//! What the containers of a workload are made from, and how the engine is asked to make them.
//!
//! - [`original`]: describes a running container or project, for its adoption
//! - `clone`: what a running container's successors keep of it
//! - `contents`: a definition, and the bytes in which the cluster stores it
//! - `setup`: what every container of a replica gets, whatever its definition
//! - `subnets`: the networks that have to exist before the engine chooses a subnet
//! - `provided`: the `host` mounts and external networks that a standby has lost
//! - `request`: the engine's request for a single container
//! - [`create`]: creates a replica's containers, and checks what the engine has made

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
use super::{
    inspect::{items, text},
    names::FILES,
    obstacles::stored,
};

/// What the containers of a definition may do on a host beyond what any container may, as sentences. A definition
/// comes from a host that may be compromised, so this reads the bytes and not what that host has said about them.
///
/// # Errors
/// Why no host would run the definition.
pub fn privileges(definition: &Definition) -> Result<Vec<String>, String> {
    stored::judge(&Contents::decode(definition)?)
}

/// The same without the settings that give a container's program no hold on its host.
#[doc(hidden)]
pub fn host_access(definition: &Definition) -> Result<Vec<String>, String> {
    let mut contents = Contents::decode(definition)?;
    let (all, keys): (Vec<&mut Object>, _) = match &mut contents {
        Contents::Container(cloned) => (vec![&mut cloned.host], ["LogConfig", "Sysctls", "SecurityOpt"]),
        Contents::Project(project) => (project.services.values_mut().collect(), ["logging", "sysctls", "security_opt"]),
    };
    // An engine sets only the kernel parameters of a container's own namespaces.
    let [log, parameters, options] = keys;
    for settings in all {
        let only_restricts =
            items(member(settings, options)).iter().all(|option| text(option).starts_with("no-new-privileges"));
        settings.retain(|key, _| key != log && key != parameters && !(key == options && only_restricts));
    }
    stored::judge(&contents)
}

/// The first service of a project that has this port of its container in `ports` or `expose`.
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

/// A project's `name` under Compose, and its `services` in Compose's canonical form. It may hold passwords.
#[doc(hidden)]
pub fn outline(definition: &Definition) -> Value {
    let Ok(Contents::Project(project)) = Contents::decode(definition) else { return Value::Null };
    json!({ "name": project.origin.project, "services": project.services })
}

/// The definition of a project whose `start-first` is ignored, with the services that have that key. Nothing if none
/// has it.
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

/// The fixed addresses of its host at which a definition publishes ports, each with whether it is for UDP.
#[doc(hidden)]
pub fn published(definition: &Definition) -> Vec<(SocketAddr, bool)> {
    Contents::decode(definition).map(|contents| ports::published(&contents)).unwrap_or_default()
}

/// The definition of a project without the TCP ports that clash with these addresses of a host, and the numbers of
/// those ports. Nothing if none clashes.
#[doc(hidden)]
pub fn without_ports(definition: &Definition, taken: &[SocketAddr]) -> Option<(Definition, BTreeSet<u16>)> {
    let Ok(Contents::Project(mut project)) = Contents::decode(definition) else { return None };
    let clashes = |wanted: SocketAddr| {
        taken.iter().any(|address| {
            let is_any = address.ip().is_unspecified() || wanted.ip().is_unspecified();
            address.port() == wanted.port() && (is_any || address.ip() == wanted.ip())
        })
    };
    let mut left_out = BTreeSet::new();
    for service in project.services.values_mut() {
        let Some(Value::Array(listed)) = service.get_mut("ports") else { continue };
        for port in std::mem::take(listed) {
            match ports::address(&port["host_ip"], &port["published"]) {
                Some(wanted) if port["protocol"] != "udp" && clashes(wanted) => _ = left_out.insert(wanted.port()),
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

/// The fingerprints of deployed files, by the sources into which they have gone.
#[doc(hidden)]
pub type Fingerprints = BTreeMap<String, String>;

/// Those of all services of a definition.
pub(super) fn fingerprints(definition: &Definition) -> Fingerprints {
    let mut all = Fingerprints::new();
    let Ok(Contents::Project(project)) = Contents::decode(definition) else { return all };
    for service in project.services.values() {
        let label = text(&member(service, "labels")[FILES]);
        all.extend(serde_json::from_str::<Fingerprints>(label).unwrap_or_default());
    }
    all
}

/// The definition of a project in which each of these services has a label with the fingerprints of its deployed files.
/// Other files give another label, so the service is replaced and reads them.
#[doc(hidden)]
pub fn with_fingerprints(definition: &Definition, fingerprints: &BTreeMap<String, Fingerprints>) -> Option<Definition> {
    let Ok(Contents::Project(mut project)) = Contents::decode(definition) else { return None };
    for (name, own) in fingerprints {
        let labels = object_at(project.services.get_mut(name)?, "labels");
        labels.insert(FILES.to_owned(), json!(json!(own).to_string()));
    }
    Contents::Project(project).encode()
}

/// What the containers of a definition take from their host, besides mounts. One that cannot be read takes nothing.
#[doc(hidden)]
pub fn host_uses(definition: &Definition) -> BTreeSet<HostUse> {
    Contents::decode(definition).map(|contents| stored::host_uses(&contents)).unwrap_or_default()
}

/// The definition with the archive of a `config` mount, and the digest that names it there. Nothing if it does not fit.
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
