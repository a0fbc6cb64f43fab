//! The JSON of the settings of the whole cluster.

use serde::{Deserialize, Serialize};

/// A setting of the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    pub name: String,
    pub value: u64,
    pub default: u64,
    pub min: u64,
    pub max: u64,
    /// What it means, and why within these bounds.
    pub description: String,
}

/// What `setting set` asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SettingSet {
    /// The value as it was written.
    pub value: String,
}

/// Every setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingList {
    pub settings: Vec<Setting>,
}

/// The answer to [`SettingSet`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChange {
    pub name: String,
    pub value: u64,
    pub before: u64,
}
