//! Copies of a *template*, which is a container that never starts. The Compose tool knows best how a service becomes a
//! container, but it chooses the name, some labels and some aliases itself. A copy through the API has ours.

use postroad_actors::ports::engine::EngineError;
use serde_json::{Value, json};

use super::{
    client::{Client, escaped},
    definition::contents::{Object, member, members},
    inspect::{items, text},
};

/// The `Config` and the `HostConfig` of a copy of an inspected template.
pub(super) fn settings(template: &Value) -> (Object, Object) {
    let object = |key: &str| template[key].as_object().cloned().unwrap_or_default();
    let mut config = object("Config");
    if items(member(&config, "Entrypoint")).is_empty() {
        // Otherwise the image's entry point would return.
        config.insert("Entrypoint".to_owned(), json!([""]));
    }
    (config, object("HostConfig"))
}

/// The networks of an inspected container, that of its mode first.
pub(super) fn networks(template: &Value) -> Vec<String> {
    let mode = match text(&template["HostConfig"]["NetworkMode"]) {
        "default" => "bridge",
        mode => mode,
    };
    let others = members(&template["NetworkSettings"]["Networks"]).map(|(name, _)| name).filter(|name| *name != mode);
    [mode.to_owned()].into_iter().chain(others.cloned()).collect()
}

/// Creates a container, has it join further networks with these settings, and returns its id. API 1.41 takes only the
/// first network in the body.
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
