//! Creates containers by copying a *template*, which is a container that is never started. Only the Compose tool knows
//! exactly how to turn a service into a container, but it chooses the name and some labels and aliases itself. The tool
//! therefore creates the template, and the node sets those values when it copies the template through the API.

use postroad_actors::ports::engine::EngineError;
use serde_json::{Value, json};

use super::{
    client::{Client, escaped},
    definition::contents::{Object, member, members},
    inspect::{items, text},
};

/// Returns the `Config` and `HostConfig` for a copy of an inspected template.
pub(super) fn settings(template: &Value) -> (Object, Object) {
    let object = |key: &str| template[key].as_object().cloned().unwrap_or_default();
    let mut config = object("Config");
    if items(member(&config, "Entrypoint")).is_empty() {
        // Otherwise the copy would inherit the image's entrypoint.
        config.insert("Entrypoint".to_owned(), json!([""]));
    }
    let mut host = object("HostConfig");
    normalize_ulimits(&mut host);
    (config, host)
}

/// Renames the ulimits of an inspected `HostConfig` to the names that a request needs. Podman reports `RLIMIT_NOFILE`,
/// but Docker and older releases of Podman accept only `nofile`.
pub(super) fn normalize_ulimits(host: &mut Object) {
    for limit in host.get_mut("Ulimits").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(Value::String(name)) = limit.get_mut("Name") {
            *name = name.trim_start_matches("RLIMIT_").to_lowercase();
        }
    }
}

/// Returns the networks of an inspected container, starting with its `NetworkMode`.
pub(super) fn networks(template: &Value) -> Vec<String> {
    let mode = match text(&template["HostConfig"]["NetworkMode"]) {
        "default" => "bridge",
        mode => mode,
    };
    let others = members(&template["NetworkSettings"]["Networks"]).map(|(name, _)| name).filter(|name| *name != mode);
    [mode.to_owned()].into_iter().chain(others.cloned()).collect()
}

/// Creates a container, connects it to the `further` networks, and returns its ID. API 1.41 accepts only one network in
/// the create request.
pub(super) async fn create(
    client: &Client,
    name: &str,
    body: &Value,
    further: &[(String, Value)],
) -> Result<String, EngineError> {
    let created = client.post(&format!("/containers/create?name={}", escaped(name)), body).await?;
    let id = text(&created["Id"]).to_owned();
    for (network, endpoint) in further {
        let body = json!({ "Container": id, "EndpointConfig": endpoint });
        client.post(&format!("/networks/{}/connect", escaped(network)), &body).await?;
    }
    Ok(id)
}
