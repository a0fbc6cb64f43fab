//! Cluster-wide settings, with their names, bounds, defaults and rationale.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use crate::deprecated::in_setting::*;

/// One setting with its value, always within bounds: [`Setting::parse`] is the only conversion from text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Setting {
    /// How many hours a relay keeps admitting connections on its last policy without the control plane (RP-25).
    PolicyLeaseHours(u64),
    /// The minimum lifetime of a grant in hours (RP-26).
    GrantHours(u64),
    /// Seconds that a flow waits for a path before both its sockets are reset (RP-1).
    FlowWaitSeconds(u64),
    /// Seconds between two probes from a node to a server (MH-2).
    #[serde(rename = "HealthKnockSeconds")]
    HealthProbeSeconds(u64),
    /// The number of consecutive failed probes after which a prober votes that a server is unreachable (MH-16).
    HealthRunLength(u64),
    /// How long such a run of failures must last and how long a vote counts, as a percentage of the probe interval
    /// (MH-16).
    HealthFreshPercent(u64),
    /// The number of independent probers in one zone that a verdict requires (MH-16).
    HealthZoneQuorum(u64),
    /// The number of independent probers across all zones that a verdict requires (MH-16).
    HealthQuorum(u64),
}

/// The description of a setting.
#[derive(Clone, Copy, Debug)]
pub struct SettingInfo {
    /// The name in the stored state and in JSON. Users see [`shown_name`].
    pub name: &'static str,
    pub min: u64,
    pub max: u64,
    pub default: u64,
    /// What the setting means and why it has these bounds.
    pub why: &'static str,
    make: fn(u64) -> Setting,
}

/// [`Setting::PolicyLeaseHours`].
pub const POLICY_LEASE_HOURS: SettingInfo = SettingInfo {
    name: "policy_lease_hours",
    min: 1,
    max: 168,
    default: 72,
    why: "how long relays keep accepting new connections while the control plane is down",
    make: Setting::PolicyLeaseHours,
};

/// [`Setting::GrantHours`].
pub const GRANT_HOURS: SettingInfo = SettingInfo {
    name: "grant_hours",
    min: 1,
    max: 224,
    default: 4,
    why: "how long a node's permission to use a link stays valid; the effective value is at least 4/3 of the policy \
        lease",
    make: Setting::GrantHours,
};

/// [`Setting::FlowWaitSeconds`].
pub const FLOW_WAIT_SECONDS: SettingInfo = SettingInfo {
    name: "flow_wait_seconds",
    min: 1,
    max: 3_600,
    default: 60,
    why: "how long open connections are kept while no relay is reachable, before they are reset",
    make: Setting::FlowWaitSeconds,
};

/// [`Setting::HealthProbeSeconds`].
pub const HEALTH_PROBE_SECONDS: SettingInfo = SettingInfo {
    name: "health_knock_seconds",
    min: 10,
    max: 300,
    default: 30,
    why: "how often each node probes a server; detecting a failure takes about three intervals, and a shorter interval \
        adds load",
    make: Setting::HealthProbeSeconds,
};

/// [`Setting::HealthRunLength`].
pub const HEALTH_RUN_LENGTH: SettingInfo = SettingInfo {
    name: "health_run_length",
    min: 2,
    max: 8,
    default: 3,
    why: "how many consecutive probes must fail before a node reports a server as unreachable",
    make: Setting::HealthRunLength,
};

/// [`Setting::HealthFreshPercent`].
pub const HEALTH_FRESH_PERCENT: SettingInfo = SettingInfo {
    name: "health_fresh_percent",
    min: 150,
    max: 400,
    default: 150,
    why: "how long probes must keep failing, and how long a probe result stays valid, as a percentage of \
        health_probe_seconds; consecutive probes can be up to 120 % apart",
    make: Setting::HealthFreshPercent,
};

/// [`Setting::HealthZoneQuorum`].
pub const HEALTH_ZONE_QUORUM: SettingInfo = SettingInfo {
    name: "health_zone_quorum",
    min: 2,
    max: 10,
    default: 2,
    why: "how many independent nodes in one zone must fail to reach a server before it is removed from its routes",
    make: Setting::HealthZoneQuorum,
};

/// [`Setting::HealthQuorum`].
pub const HEALTH_QUORUM: SettingInfo = SettingInfo {
    name: "health_quorum",
    min: 2,
    max: 10,
    default: 3,
    why: "how many independent nodes must fail to reach a server before it is removed from its routes; if only two \
        nodes report, those two are enough, unless either quorum setting was raised",
    make: Setting::HealthQuorum,
};

/// Every setting.
pub const ALL: [SettingInfo; 8] = [
    POLICY_LEASE_HOURS,
    GRANT_HOURS,
    FLOW_WAIT_SECONDS,
    HEALTH_PROBE_SECONDS,
    HEALTH_RUN_LENGTH,
    HEALTH_FRESH_PERCENT,
    HEALTH_ZONE_QUORUM,
    HEALTH_QUORUM,
];

/// Settings whose display name differs from the stored name, as (stored, displayed).
const RENAMED: [(&str, &str); 1] = [(HEALTH_PROBE_SECONDS.name, "health_probe_seconds")];

/// The display name of a setting.
#[must_use]
pub fn shown_name(name: &str) -> &str {
    RENAMED.iter().find(|(stored, _)| *stored == name).map_or(name, |(_, shown)| shown)
}

/// The name of a setting in the stored state and in JSON, which every release knows.
#[must_use]
pub fn stored_name(name: &str) -> &str {
    RENAMED.iter().find(|(_, shown)| *shown == name).map_or(name, |(stored, _)| stored)
}

/// Looks up a setting's value. `set` holds the non-default settings by name.
#[must_use]
pub fn value(set: &BTreeMap<String, Setting>, known: &SettingInfo) -> u64 {
    set.get(known.name).map_or(known.default, |setting| setting.describe().1)
}

impl Setting {
    /// The setting `name` with the value in `text`.
    ///
    /// # Errors
    /// A sentence that names the known settings or the bounds.
    pub fn parse(name: &str, text: &str) -> Result<Self, String> {
        let Some(known) = ALL.iter().find(|known| known.name == stored_name(name)) else {
            let names: Vec<_> = ALL.iter().map(|known| shown_name(known.name)).collect();
            return Err(format!("unknown setting {name:?}; valid settings are {}", names.join(", ")));
        };
        let name = shown_name(name);
        match text.parse::<u64>() {
            Ok(value) if (known.min..=known.max).contains(&value) => Ok((known.make)(value)),
            _ => Err(format!("{name} is {text}, but must be from {} to {}: {}", known.min, known.max, known.why)),
        }
    }

    /// Returns the setting's description and value.
    #[must_use]
    pub const fn describe(self) -> (&'static SettingInfo, u64) {
        match self {
            Self::PolicyLeaseHours(value) => (&POLICY_LEASE_HOURS, value),
            Self::GrantHours(value) => (&GRANT_HOURS, value),
            Self::FlowWaitSeconds(value) => (&FLOW_WAIT_SECONDS, value),
            Self::HealthProbeSeconds(value) => (&HEALTH_PROBE_SECONDS, value),
            Self::HealthRunLength(value) => (&HEALTH_RUN_LENGTH, value),
            Self::HealthFreshPercent(value) => (&HEALTH_FRESH_PERCENT, value),
            Self::HealthZoneQuorum(value) => (&HEALTH_ZONE_QUORUM, value),
            Self::HealthQuorum(value) => (&HEALTH_QUORUM, value),
        }
    }

    /// Whether the value is within bounds. A command received over the network may contain any value.
    #[must_use]
    pub const fn is_valid(self) -> bool {
        let (known, value) = self.describe();
        known.min <= value && value <= known.max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_setting_parses_under_both_names() {
        for name in ["health_knock_seconds", "health_probe_seconds"] {
            assert_eq!(Setting::parse(name, "10"), Ok(Setting::HealthProbeSeconds(10)));
            assert_eq!((stored_name(name), shown_name(name)), ("health_knock_seconds", "health_probe_seconds"));
        }
    }

    #[test]
    fn every_setting_matches_its_description_and_bounds() {
        for known in &ALL {
            let setting = Setting::parse(known.name, &known.default.to_string()).unwrap();
            assert_eq!(setting.describe().0.name, known.name);
            assert!(Setting::parse(known.name, &(known.max + 1).to_string()).is_err());
            assert!(Setting::parse(known.name, "0").is_err());
        }
        assert!(!Setting::PolicyLeaseHours(0).is_valid());
        assert!(Setting::parse("policy", "1").unwrap_err().contains("policy_lease_hours"));
    }
}
