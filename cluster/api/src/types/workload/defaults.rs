//! Omits the newer fields of a specification from JSON while they have their default value.
//!
//! A command refuses to change a workload that has a field which it does not know, even an empty field, because it
//! would drop that field. Types that are also stored cannot use `skip_serializing_if`, because bincode needs every
//! field. Their newer fields are listed here instead.

use serde::{Serialize, Serializer};
use serde_json::{Value, json};

/// The paths of the fields that were added after their parent was released, relative to `containers` or `data`.
const ADDED_LATER: [&[&str]; 7] = [
    &["mounts", "selinux"],
    &["mounts", "image"],
    &["mounts"],
    &["mount_kinds"],
    &["host_uses"],
    &["port_access"],
    &["earlier_seconds"],
];

pub(super) fn omit<T: Serialize, S: Serializer>(part: &T, serializer: S) -> Result<S::Ok, S::Error> {
    let mut value = json!(part);
    for path in ADDED_LATER {
        remove_if_empty(&mut value, path);
    }
    value.serialize(serializer)
}

/// A path that leads through a list applies to each of its items.
fn remove_if_empty(value: &mut Value, path: &[&str]) {
    match (value, path) {
        (Value::Array(items), _) => {
            for item in items {
                remove_if_empty(item, path);
            }
        }
        (Value::Object(fields), [name]) => fields.retain(|key, field| key != name || !is_empty(field)),
        (Value::Object(fields), [name, rest @ ..]) => {
            if let Some(field) = fields.get_mut(*name) {
                remove_if_empty(field, rest);
            }
        }
        _ => {}
    }
}

fn is_empty(value: &Value) -> bool {
    [Value::Null, json!(""), json!([]), json!({})].contains(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ServerSpec, WorkloadSpec};

    /// A workload with every field of release 0.3.0, and with every nested object present. Never add a field here.
    fn released_workload() -> Value {
        let image = json!({ "reference": "a:1", "digest": "", "upstream": null, "platform": "", "size": 0 });
        let mount = json!({
            "service": "web", "target": "/data", "kind": "data", "origin": "volume", "name": "data", "source": "data",
            "is_read_only": false, "is_uncopied": false, "subpath": "", "propagation": "",
        });
        let containers = json!({
            "kind": "compose", "images": { "web": image }, "service": "web", "definition": null, "pinned_on": null,
            "is_untied": false, "uses_host_network": false, "mounts": [mount], "mount_kinds": { "data": "data" },
            "host_uses": ["ports"],
        });
        let limits = json!({ "memory_bytes": null, "cpu_percent": null, "tasks": null });
        json!({
            "program": { "command": [], "environment": {}, "limits": limits },
            "on": [], "unordered": true, "failover": "fast", "port": 80, "from": {}, "health": "/",
            "policy": {
                "failback_delay_seconds": 60, "replacement_grace_seconds": 20, "max_unavailable": 2, "max_surge": 3,
                "drain_seconds": 9, "available_mode": true, "copies": 1,
            },
            "process": {
                "user": "www", "group": null, "workdir": null, "env_file": null, "stop_signal": null,
                "reload_signal": null,
            },
            "secrets": [{ "name": "key", "target": { "file": "key" }, "version": null }],
            "check": {
                "tcp": true, "command": null, "interval_seconds": null, "timeout_seconds": null, "threshold": null,
                "start_period_seconds": null,
            },
            "restart": { "delay_seconds": 1, "delay_max_seconds": null },
            "data": {
                "directories": ["/srv"], "copy_every_seconds": null, "max_pause_ms": null,
                "promote_after_seconds": null, "max_loss_seconds": null,
            },
            "stop_timeout_seconds": 1, "prove_after_seconds": 1, "containers": containers, "links": { "db": 1 },
            "before_rollout": ["true"], "aliases": { "db": "sql" }, "protocol": "h2c", "request_buffer_bytes": 1,
            "reserved": true,
        })
    }

    // If this fails for a new field, give the field `skip_serializing_if` or list it in `ADDED_LATER`.
    #[test]
    fn workload_from_an_older_cli_round_trips_without_new_fields() {
        let spec: WorkloadSpec = serde_json::from_value(released_workload()).unwrap();
        assert_eq!(json!(spec), released_workload());
    }

    #[test]
    fn default_server_spec_serializes_only_released_fields() {
        let mut server = json!(ServerSpec::default());
        server["knock"]["protocol"].take();
        let released = json!({
            "address": null, "node": null, "local": null, "routes": [], "checker": false,
            "knock": { "protocol": null, "name": null, "alpn": null, "path": null, "status": null, "text": null },
            "domain": { "host": null, "power": null, "network": null, "zone": null },
        });
        assert_eq!(server, released);
    }

    #[test]
    fn a_newer_field_that_is_set_is_kept() {
        let mut labeled = released_workload();
        labeled["containers"]["mounts"][0]["selinux"] = json!("Z");
        let spec: WorkloadSpec = serde_json::from_value(labeled.clone()).unwrap();
        assert_eq!(json!(spec), labeled);
    }
}
