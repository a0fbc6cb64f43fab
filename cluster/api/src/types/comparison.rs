//! What a control node says about the stored definition of a project. It names services and keys, and never a value.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::overlap::ServiceTraits;

/// What a project's definition was made from. It is kept with the definition, and changes no container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// The names of its files, without their directories. A definition of release 0.2.0 has none.
    pub files: Vec<String>,
    /// The name that Compose gave the project at first. It may give another in another directory.
    pub project: String,
    /// The profiles that are on.
    pub profiles: BTreeSet<String>,
    /// The services that are on although none of their profiles is, as after `docker compose up SERVICE`.
    pub services: BTreeSet<String>,
    /// The services that had ended well when the project was adopted, and that stay one-off.
    pub finished: BTreeSet<String>,
    /// The `container_name` of each service that has one. A definition of release 0.3.0 has them only as aliases.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_names: Option<BTreeMap<String, String>>,
    /// The hash by which Compose knows that a container of each service is up to date. Without it, `docker compose run`
    /// would recreate the services that it needs.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub hashes: BTreeMap<String, String>,
    /// Whether `start-first` in its files counts. Release 0.3.0 has ignored that key, so its workloads need a consent.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follows_start_first: bool,
}

/// How a definition differs from a workload's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    /// Whether both make the same containers.
    pub is_same: bool,
    pub differences: Vec<Difference>,
    /// That of the workload's definition.
    pub origin: Origin,
    /// The services of the other definition, or else of the workload's. Nothing below format level 4, where none
    /// overlaps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<BTreeMap<String, ServiceTraits>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Difference {
    /// Empty for what belongs to the whole project, such as a network.
    pub service: String,
    /// Such as `environment.TOKEN`. It is empty if the whole service comes or goes.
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
