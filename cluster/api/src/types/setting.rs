//! JSON types for cluster-wide settings.

use serde::{Deserialize, Serialize};

/// A cluster-wide setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    pub name: String,
    pub value: u64,
    pub default: u64,
    pub min: u64,
    pub max: u64,
    /// What the setting means, and the reason for its bounds.
    pub description: String,
}

/// The request for `setting set`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SettingSet {
    /// The value as the user entered it.
    pub value: String,
}

/// Every setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingList {
    pub settings: Vec<Setting>,
}

/// The response to [`SettingSet`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingChange {
    pub name: String,
    pub value: u64,
    pub before: u64,
}
