//! JSON types in which a control node describes the stored definition of a project. They contain the names of services
//! and keys, but no values except for paths inside a service's data.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{overlap::ServiceTraits, path_settings::ServicePaths};

/// The variable that makes gunicorn and uvicorn trust a proxy's headers.
pub const FORWARDED_VARIABLE: &str = "FORWARDED_ALLOW_IPS";

/// The source of a project's definition. It is stored with the definition and does not affect any container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// The names of the Compose files, without their directories. Empty in definitions from release 0.2.0.
    pub files: Vec<String>,
    /// The name that Compose originally gave the project. Compose may choose a different name in another directory.
    pub project: String,
    /// The enabled profiles.
    pub profiles: BTreeSet<String>,
    /// The services that are enabled even though none of their profiles is, as after `docker compose up SERVICE`.
    pub services: BTreeSet<String>,
    /// The services that had exited successfully when the project was adopted. They remain one-off services.
    pub finished: BTreeSet<String>,
    /// The `container_name` of each service that has one. Definitions from release 0.3.0 only store them as aliases.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_names: Option<BTreeMap<String, String>>,
    /// The hash for each service that Compose uses to tell whether a container is up to date. Without it,
    /// `docker compose run` would recreate the services that it depends on.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub hashes: BTreeMap<String, String>,
    /// Whether `start-first` in the Compose files is honoured. Release 0.3.0 ignored that key, so workloads that it
    /// created need the operator's confirmation first.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follows_start_first: bool,
    /// The services whose `pull_policy` always pulls. `None` in definitions from release 0.4.0 and earlier.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub always_pulled: Option<BTreeSet<String>>,
    /// Where the project's values came from. `None` in definitions that were stored below format level 6.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub variables: Option<VariableSources>,
    /// Whether `variables` comes from another revision, because this definition has no record. It is never stored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub inherits_variables: bool,
}

/// The variables and files that supplied a project's values. A file name is relative to the project's directory, unless
/// the file was given by an absolute path outside of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VariableSources {
    /// The files that Compose reads instead of `.env`, in order.
    pub files: Vec<String>,
    /// The variables that the project refers to and that had a value, from those files or from the shell.
    pub names: BTreeSet<String>,
    /// The services' `env_file` entries that existed and were not empty.
    pub env_files: BTreeSet<String>,
}

/// The differences between a definition and the workload's current definition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    /// Whether both definitions produce the same containers.
    pub is_same: bool,
    pub differences: Vec<Difference>,
    /// The origin of the workload's definition.
    pub origin: Origin,
    /// The services of the submitted definition, or otherwise those of the workload's definition. `None` below format
    /// level 4, where no service overlaps during an update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<BTreeMap<String, ServiceTraits>>,
    /// The file names in the `config` mounts of both definitions, by mount source. Empty if those mounts are unchanged.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub mounted_files: BTreeMap<String, BTreeSet<String>>,
    /// The submitted ports without an address that the workload's definition has on all addresses. `None` if no project
    /// with such ports was submitted, or if the node runs release 0.5.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_ports: Option<BTreeSet<String>>,
    /// Whether a service of the workload's definition sets [`FORWARDED_VARIABLE`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub trusts_proxy: bool,
    /// The path settings of the workload's definition, if the request has `paths=1`. A path outside of the service's
    /// current data is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored_paths: Option<ServicePaths>,
    /// The same for the submitted definition, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub submitted_paths: Option<ServicePaths>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Difference {
    /// Empty for project-wide items, such as a network.
    pub service: String,
    /// The key, such as `environment.TOKEN`. Empty if the whole service is added or removed.
    pub key: String,
    pub change: KeyChange,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyChange {
    Added,
    Changed,
    Removed,
}
