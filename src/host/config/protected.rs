//! Rejects the keys that conflict with `relay.protected` because they let the cluster run programs on the host.

use super::{error::ConfigError, file::Values, keys::Value};

/// Returns an error for each conflicting key that is set.
pub(super) fn conflicts(values: &Values) -> Vec<ConfigError> {
    let is = |value: &Value, word: &str| matches!(value, Value::Text(text) if text == word);
    if !values.get(&("relay", "protected")).is_some_and(|(value, _)| is(value, "on")) {
        return Vec::new();
    }
    let conflict = |(section, name): (&'static str, &'static str)| {
        let (_, location) = values.get(&(section, name)).filter(|(value, _)| !is(value, "off"))?;
        let message =
            format!("{section}.{name} cannot be set on a protected relay; remove either this key or relay.protected");
        Some(ConfigError::new(location.clone(), message, "it lets the cluster run programs on this host".to_owned()))
    };
    [("workload", "run"), ("update", "keys")].into_iter().filter_map(conflict).collect()
}
