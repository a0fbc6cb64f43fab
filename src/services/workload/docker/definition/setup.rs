//! The settings that every container of a replica gets, regardless of its definition.

use std::{collections::BTreeMap, path::Path};

use data_encoding::HEXLOWER;
use postroad_actors::ports::{
    engine::{ContainerPlan, EngineError, EngineInfo, Gate},
    replica::{ReplicaSecret, SecretPlace},
};
use postroad_cluster::workload::{
    container::mount::{HostUse, MountKind},
    lease::Epoch,
    secret::DIRECTORY_VARIABLE,
};
use serde_json::Value;

use super::contents::{Cloned, Contents, Object, list_at};
use crate::workload::{
    docker::{
        inspect::{SHORT_ID, text},
        names::{GATE_MOUNT, ROOT_GATE_MOUNT},
        obstacles::stored,
    },
    message::EPOCH_VARIABLE,
};

/// The subdirectory of the gate directory that stores the workload's secret files.
pub(crate) const SECRETS: &str = "secrets";

/// Everything that is needed to create the containers of one epoch.
#[derive(Clone, Debug)]
pub struct Setup<'a> {
    /// The name of the container, or of the project.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub epoch: Epoch,
    /// The directory and cgroup through which the keeper fences the containers. Containers that are created without a
    /// gate are not fenced, and must never be started.
    pub gate: Option<&'a Gate>,
    pub plan: &'a ContainerPlan,
    /// The engine's name for each service's image.
    pub images: &'a BTreeMap<String, String>,
    /// The directory in which large `config` mounts are unpacked.
    pub unpacked: &'a Path,
    pub info: &'a EngineInfo,
}

/// Returns whether the definition's ports are published (AV-4). A deployment publishes none, because its two slots
/// cannot share a port. An adopted container publishes its ports on whichever host has its data. For a project, the
/// workload's record decides.
pub(super) fn publishes(plan: &ContainerPlan) -> bool {
    let kind = plan.program.workload_kind();
    let containers = plan.program.containers.as_ref();
    let is_recorded = containers.is_some_and(|containers| containers.host_uses.contains(&HostUse::Ports));
    let follows_data = plan.data.original.is_some() && !kind.has_services();
    (plan.has_original || is_recorded || follows_data) && !kind.updates_in_second_slot()
}

impl Setup<'_> {
    /// Decodes the definition, and rejects it if it has a setting that is forbidden for replicas. A workload that was
    /// created from just an image gets an empty definition.
    pub(crate) fn contents(&self) -> Result<Contents, EngineError> {
        let mut contents = match &self.plan.definition {
            Some(definition) => Contents::decode(definition).map_err(EngineError::refused)?,
            None => Contents::Container(Cloned::default()),
        };
        stored::validate(&contents).map_err(EngineError::refused)?;
        if stored::host_uses(&contents).into_iter().any(|used| used != HostUse::Ports && !self.may_use(used)) {
            return Err(EngineError::refused(
                "the container definition uses a device or a shared PID namespace that is not recorded in the workload",
            ));
        }
        if matches!(contents, Contents::Project(_)) != self.plan.program.workload_kind().has_services() {
            return Err(EngineError::refused("the container definition does not match the workload's type"));
        }
        if let (Contents::Project(project), Some(original)) = (&mut contents, &self.plan.original) {
            project.join_networks_of(&original.name);
        }
        Ok(contents)
    }

    pub(crate) fn image(&self, service: &str) -> Result<&str, EngineError> {
        let image = self.images.get(service).map(String::as_str);
        image.ok_or_else(|| EngineError::refused(format!("the workload has no image for the service {service:?}")))
    }

    fn may_use(&self, used: HostUse) -> bool {
        self.plan.program.containers.as_ref().is_some_and(|containers| containers.host_uses.contains(&used))
    }

    pub(crate) fn publishes(&self) -> bool {
        publishes(self.plan)
    }

    /// Returns a stable hostname for a service that has data and does not set a hostname. Some message brokers locate
    /// their data by hostname. That works under plain Docker, which keeps a container and its hostname across crashes
    /// and reboots, so the hostname must not change here either. If the service was adopted, the adopted container's
    /// hostname is used on every host.
    pub(crate) fn stable_host_name(&self, service: &str, network_mode: &str, uts_mode: &str) -> Option<String> {
        let mut mounts = self.plan.program.containers.iter().flat_map(|containers| &containers.mounts);
        let has_data = mounts.any(|mount| mount.service == service && mount.kind == MountKind::Data);
        let is_shared = network_mode == "host" || network_mode.contains(':') || !uts_mode.is_empty();
        let mut originals =
            self.plan.original.iter().chain(&self.plan.data.original).flat_map(|original| &original.containers);
        let id = originals.find(|container| container.service == service).map(|container| container.id.clone());
        let generate_id =
            || HEXLOWER.encode(&postroad_trust::sha256(&[format!("{}/{service}", self.plan.workload).as_bytes()]));
        (has_data && !is_shared).then(|| id.unwrap_or_else(generate_id).chars().take(SHORT_ID).collect())
    }

    /// Returns the secrets for a service: those that all services share, and its own.
    pub(crate) fn secrets(&self, service: &str) -> Vec<&ReplicaSecret> {
        self.plan.secrets.iter().filter(|secret| secret.service.as_deref().is_none_or(|only| only == service)).collect()
    }

    fn has_secret_files(&self, service: &str) -> bool {
        self.secrets(service).iter().any(|secret| matches!(secret.place, SecretPlace::File(_)))
    }

    /// Returns the path at which a service mounts the gate directory. The engine cannot create a mount point inside a
    /// read-only mount, and most images link `/var/run` to `/run`.
    pub(crate) fn gate_mount(&self, service: &str) -> &'static str {
        let mut mounts = self.plan.program.containers.iter().flat_map(|containers| &containers.mounts);
        let is_run_read_only = mounts.any(|mount| {
            mount.service == service && mount.is_read_only && matches!(mount.target.as_str(), "/run" | "/var/run")
        });
        if self.has_secret_files(service) && !is_run_read_only { GATE_MOUNT } else { ROOT_GATE_MOUNT }
    }

    /// Returns the directory of the workload's secret files, as a service sees it.
    pub(crate) fn secrets_directory(&self, service: &str) -> String {
        format!("{}/{SECRETS}", self.gate_mount(service))
    }

    /// Returns the environment variables for a service. They override those of the definition and the image.
    pub(crate) fn environment(&self, service: &str) -> Result<BTreeMap<String, String>, EngineError> {
        let mut environment = self.plan.program.environment.clone();
        for secret in self.secrets(service) {
            let SecretPlace::Variable(name) = &secret.place else { continue };
            let value = str::from_utf8(&secret.value).ok().filter(|value| !value.contains('\0')).ok_or_else(|| {
                EngineError::refused(format!("the secret for the variable {name} is not text. Use --secret-file"))
            })?;
            environment.insert(name.clone(), value.to_owned());
        }
        if self.has_secret_files(service) {
            environment.insert(DIRECTORY_VARIABLE.to_owned(), self.secrets_directory(service));
        }
        environment.insert(EPOCH_VARIABLE.to_owned(), self.epoch.0.to_string());
        Ok(environment)
    }

    /// Adds the link names to a list of extra hosts, replacing existing entries with the same names. A container that
    /// shares the network of the host or of another container is skipped, because it shares their hosts file.
    pub(crate) fn add_hosts(&self, settings: &mut Object, key: &str, network_mode: &str) {
        let links = self.plan.hosts.iter().map(|(name, address)| (name.as_str(), address));
        let aliases = self.plan.aliases.iter().map(|(name, address)| (name.as_str(), address));
        let names: Vec<_> = links.chain(aliases).collect();
        if names.is_empty() || network_mode == "host" || network_mode.starts_with("service:") {
            return;
        }
        let hosts = list_at(settings, key);
        for (name, address) in names {
            hosts.retain(|entry| text(entry).split([':', '=']).next() != Some(name));
            hosts.push(format!("{name}:{address}").into());
        }
    }

    pub(crate) fn add_labels(&self, labels: &mut Object) {
        labels.extend(self.labels.iter().map(|(key, value)| (key.clone(), value.as_str().into())));
    }

    /// Returns whether an object with these labels was created for this replica.
    pub(crate) fn owns(&self, labels: &Value) -> bool {
        self.labels.iter().all(|(key, value)| labels[key] == value.as_str())
    }
}
