//! Makes the Compose tool's output valid as its input. Hosts create containers from the stored model, but the tool
//! prints a few settings in a form that its own schema rejects.

use std::ffi::OsString;

use postroad_actors::ports::original::Description;
use serde_json::{Value, json};

use super::tool::{Tool, ToolError};
use crate::workload::docker::{
    definition::contents::Project,
    inspect::text,
    obstacles::{COMPOSE_UNSUPPORTED, Findings as _},
};

/// Repairs the settings that are known not to survive the round trip.
pub(super) fn repair(model: &mut Value) {
    for service in values_at(model, "/services") {
        // The tool omits a limit of 0, but requires both limits.
        for pointer in ["/ulimits", "/build/ulimits"] {
            for limits in values_at(service, pointer).filter_map(Value::as_object_mut) {
                limits.entry("soft").or_insert_with(|| json!(0));
                limits.entry("hard").or_insert_with(|| json!(0));
            }
        }
        // The tool prints the keys of a device as `Path`, `Rate` and `Weight`, but only accepts them in lowercase.
        for devices in values_at(service, "/blkio_config").filter_map(Value::as_array_mut) {
            for device in devices.iter_mut().filter_map(Value::as_object_mut) {
                *device = std::mem::take(device).into_iter().map(|(key, value)| (key.to_lowercase(), value)).collect();
            }
        }
    }
}

/// Converts the sizes that Compose 2 prints as strings but may only accept as numbers, such as a swap limit of -1.
///
/// This applies to the tool's input instead of the definition, because a service's settings digest must stay the same.
pub(crate) fn with_numbers(model: &Value) -> Value {
    let mut model = model.clone();
    for service in values_at(&mut model, "/services") {
        for key in ["mem_swappiness", "memswap_limit"] {
            if let Ok(number) = text(&service[key]).parse::<i64>() {
                service[key] = json!(number);
            }
        }
    }
    model
}

fn values_at<'a>(value: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    value.pointer_mut(pointer).and_then(Value::as_object_mut).into_iter().flat_map(|object| object.values_mut())
}

/// Records an obstacle if the tool's schema rejects the stored settings, because no host could create the containers.
/// Other errors are ignored, because the images and shared networks are only added on the host.
pub(super) async fn check(tool: &Tool, found: &mut Description, project: &Project) {
    let mut services = project.services.clone();
    for service in services.values_mut() {
        service.insert("image".to_owned(), json!("a"));
    }
    let model = with_numbers(&json!({ "name": "a", "services": services, "networks": project.own_networks }));
    let arguments = ["--project-directory=/", "--env-file=/dev/null", "--file=-", "config", "--quiet"];
    let result = tool.read(&arguments.map(OsString::from), &model.to_string().replace('$', "$$"), false).await;
    if let Err(ToolError::Failed(reason)) = result
        && let Some(reason) = schema_error(&reason)
    {
        let message = format!("Compose rejects its own output for this project: {reason}");
        found.add_obstacle(COMPOSE_UNSUPPORTED, message, "Remove that setting, or upgrade Compose");
    }
}

fn schema_error(message: &str) -> Option<&str> {
    Some(message.strip_prefix("validating")?.split_once(": ")?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restores_zero_limits_and_device_keys() {
        let mut model = json!({ "services": { "web": {}, "db": {
            "ulimits": { "core": {}, "nofile": { "hard": 5 }, "memlock": -1 },
            "blkio_config": { "weight": 10, "device_read_bps": [{ "Path": "/dev/SDA", "Rate": "1" }] },
        } } });
        repair(&mut model);
        let expected = json!({ "services": { "web": {}, "db": {
            "ulimits": { "core": { "soft": 0, "hard": 0 }, "nofile": { "soft": 0, "hard": 5 }, "memlock": -1 },
            "blkio_config": { "weight": 10, "device_read_bps": [{ "path": "/dev/SDA", "rate": "1" }] },
        } } });
        assert_eq!(model, expected);
    }

    #[test]
    fn recognizes_only_schema_errors() {
        assert_eq!(schema_error("validating -: services.db.init is invalid"), Some("services.db.init is invalid"));
        assert_eq!(schema_error("service \"db\" refers to undefined network back: invalid compose project"), None);
    }
}
