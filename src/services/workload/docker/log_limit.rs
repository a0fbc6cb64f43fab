//! Limits the size of the engine's log for every container that the node creates. Neither Docker nor Podman limits a
//! log file by default.

use serde_json::{Value, json};

use super::{definition::contents::object_at, inspect::text};

/// The logging drivers that write to a file without a default limit. The second is Podman's name for the first.
const UNLIMITED_DRIVERS: [&str; 2] = ["json-file", "k8s-file"];

/// Three files of 10 MB are enough, because the node copies each line to the workload's own log. Podman keeps one file.
const FILE_SIZE: &str = "10m";
const FILES: &str = "3";

/// Returns these logging options with a size limit added, or `None` if the log is already limited.
fn limited_options(driver: &str, options: &Value) -> Option<Value> {
    if !UNLIMITED_DRIVERS.contains(&driver) || options.get("max-size").is_some() {
        return None;
    }
    let mut options = options.as_object().cloned().unwrap_or_default();
    options.insert("max-size".to_owned(), json!(FILE_SIZE));
    options.entry("max-file").or_insert_with(|| json!(FILES));
    Some(options.into())
}

/// Returns a container's `LogConfig` with a size limit added, or `None` if the log is already limited. `inspected` must
/// come from a created container, because the engine does not report its own default options anywhere else.
pub(super) fn limited(inspected: &Value) -> Option<Value> {
    let options = limited_options(text(&inspected["Type"]), &inspected["Config"])?;
    Some(json!({ "Type": inspected["Type"], "Config": options }))
}

/// Adds a size limit to each service of a Compose model that would otherwise have none.
pub(super) fn limit_services(model: &mut Value, default_driver: &str) {
    let Some(services) = model["services"].as_object_mut() else { return };
    for service in services.values_mut() {
        let driver = service["logging"]["driver"].as_str().unwrap_or(default_driver).to_owned();
        if let Some(options) = limited_options(&driver, &service["logging"]["options"])
            && let Some(service) = service.as_object_mut()
        {
            let logging = object_at(service, "logging");
            logging.insert("driver".to_owned(), json!(driver));
            logging.insert("options".to_owned(), options);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_file_without_a_size_limit_gets_one() {
        let default = json!({ "max-size": "10m", "max-file": "3" });
        for (driver, options, expected) in [
            ("json-file", json!({}), Some(default.clone())),
            ("k8s-file", Value::Null, Some(default)),
            ("json-file", json!({ "max-file": "5" }), Some(json!({ "max-size": "10m", "max-file": "5" }))),
            ("json-file", json!({ "tag": "a" }), Some(json!({ "max-size": "10m", "max-file": "3", "tag": "a" }))),
            ("json-file", json!({ "max-size": "1g" }), None),
            ("local", json!({}), None),
            ("journald", json!({}), None),
        ] {
            let found = limited(&json!({ "Type": driver, "Config": options }));
            assert_eq!(found, expected.clone().map(|options| json!({ "Type": driver, "Config": options })));

            let mut model = json!({ "services": { "web": { "logging": { "options": options } } } });
            limit_services(&mut model, driver);
            assert_eq!(model["services"]["web"]["logging"]["options"], expected.unwrap_or(options), "{driver}");
        }
    }
}
