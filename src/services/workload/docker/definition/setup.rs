//! What every container of a replica gets, whatever its definition says.

use std::collections::BTreeMap;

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
        names::GATE_MOUNT,
        obstacles::stored,
    },
    message::EPOCH_VARIABLE,
};

/// The directory of the gate that holds the workload's secret files.
pub(crate) const SECRETS: &str = "secrets";

/// The containers of one epoch.
#[derive(Clone, Debug)]
pub struct Setup<'a> {
    /// The name of the container, or of the project.
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub epoch: Epoch,
    /// Without one the containers are not fenced, and must never be started.
    pub gate: Option<&'a Gate>,
    pub plan: &'a ContainerPlan,
    /// The name under which the engine has the image of each service.
    pub images: &'a BTreeMap<String, String>,
    pub info: &'a EngineInfo,
}

/// Whether the definition's ports are published (AV-4). A deployment publishes none, since its two slots could not
/// share a port. An adopted container publishes them wherever its data is, and a project has recorded whether it does.
pub(super) fn publishes(plan: &ContainerPlan) -> bool {
    let kind = plan.program.workload_kind();
    let containers = plan.program.containers.as_ref();
    let is_recorded = containers.is_some_and(|containers| containers.host_uses.contains(&HostUse::Ports));
    let follows_data = plan.data.original.is_some() && !kind.has_services();
    (plan.has_original || is_recorded || follows_data) && !kind.updates_in_second_slot()
}

impl Setup<'_> {
    /// The definition, unless it asks for something that no replica may have. A plain image has an empty one.
    pub(crate) fn contents(&self) -> Result<Contents, EngineError> {
        let mut contents = match &self.plan.definition {
            Some(definition) => Contents::decode(definition).map_err(EngineError::refused)?,
            None => Contents::Container(Cloned::default()),
        };
        stored::judge(&contents).map_err(EngineError::refused)?;
        if stored::host_uses(&contents).into_iter().any(|used| used != HostUse::Ports && !self.may_use(used)) {
            return Err(EngineError::refused(
                "the definition has a device or a shared PID namespace, which the workload has not recorded",
            ));
        }
        if matches!(contents, Contents::Project(_)) != self.plan.program.workload_kind().has_services() {
            return Err(EngineError::refused("the definition of the containers is of another kind than the workload"));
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

    /// The host name of a service that has data and sets none. Docker keeps a container, and so its name, through crashes
    /// and reboots, and some message brokers find their data by that name. It is the original's if there is one, on
    /// every host.
    pub(crate) fn lasting_host_name(&self, service: &str, network_mode: &str, uts_mode: &str) -> Option<String> {
        let mut mounts = self.plan.program.containers.iter().flat_map(|containers| &containers.mounts);
        let has_data = mounts.any(|mount| mount.service == service && mount.kind == MountKind::Data);
        let is_shared = network_mode == "host" || network_mode.contains(':') || !uts_mode.is_empty();
        let mut originals =
            self.plan.original.iter().chain(&self.plan.data.original).flat_map(|original| &original.containers);
        let id = originals.find(|container| container.service == service).map(|container| container.id.clone());
        let made =
            || HEXLOWER.encode(&postroad_trust::sha256(&[format!("{}/{service}", self.plan.workload).as_bytes()]));
        (has_data && !is_shared).then(|| id.unwrap_or_else(made).chars().take(SHORT_ID).collect())
    }

    /// The secrets that a service gets: those of all services, and its own.
    pub(crate) fn secrets(&self, service: &str) -> Vec<&ReplicaSecret> {
        self.plan.secrets.iter().filter(|secret| secret.service.as_deref().is_none_or(|only| only == service)).collect()
    }

    /// The variables of a service that override those of the definition and of the image.
    pub(crate) fn environment(&self, service: &str) -> Result<BTreeMap<String, String>, EngineError> {
        let mut environment = self.plan.program.environment.clone();
        let secrets = self.secrets(service);
        for secret in &secrets {
            let SecretPlace::Variable(name) = &secret.place else { continue };
            let value = str::from_utf8(&secret.value).ok().filter(|value| !value.contains('\0')).ok_or_else(|| {
                EngineError::refused(format!("the secret for the variable {name} is not text. Use --secret-file"))
            })?;
            environment.insert(name.clone(), value.to_owned());
        }
        if secrets.iter().any(|secret| matches!(secret.place, SecretPlace::File(_))) {
            environment.insert(DIRECTORY_VARIABLE.to_owned(), format!("{GATE_MOUNT}/{SECRETS}"));
        }
        environment.insert(EPOCH_VARIABLE.to_owned(), self.epoch.0.to_string());
        Ok(environment)
    }

    /// Adds the names of the links to a list of extra hosts, in place of any entries for the same names. A container in
    /// the network of its host or of another container has that one's names.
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

    /// Whether something with these labels was created for this replica.
    pub(crate) fn owns(&self, labels: &Value) -> bool {
        self.labels.iter().all(|(key, value)| labels[key] == value.as_str())
    }
}
