//! The settings that an image gives its containers, such as its volumes and its user.
//!
//! The containerd store does not fetch a layer that it has unpacked from a blob with another compression. It runs such
//! an incomplete image, but Docker 28 reports no settings for it. A container that never starts shows them.

use postroad_actors::ports::engine::{EngineError, EngineErrorKind};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::workload::docker::{
    client::{Client, escaped},
    inspect::text,
};

/// The name of that container. It is always the same, so that each probe removes what a killed node has left.
const PROBE: &str = "postroad-image-probe";

/// It is held while that container exists.
static PROBE_TURN: Mutex<()> = Mutex::const_new(());

/// What the engine says of an image, with its `Config` in any case. Nothing if the engine lacks the image.
pub(crate) async fn inspect_image(client: &Client, name: &str) -> Result<Option<Value>, EngineError> {
    let image = match client.get(&format!("/images/{}/json", escaped(name))).await {
        Err(error) if error.kind == EngineErrorKind::Missing => return Ok(None),
        answer => answer?,
    };
    if !text(&image["Os"]).is_empty() {
        return Ok(Some(image));
    }
    let _turn = PROBE_TURN.lock().await;
    remove_probe(client).await?;
    let config = Box::pin(probe(client, text(&image["Id"]))).await;
    remove_probe(client).await?;
    let config = config?;
    Ok(Some(json!({ "Id": image["Id"], "Config": config })))
}

async fn probe(client: &Client, id: &str) -> Result<Value, EngineError> {
    let path = format!("/containers/create?name={PROBE}");
    let mut request = json!({ "Image": id, "HostConfig": { "NetworkMode": "none" } });
    let mut not_from_image = vec!["Hostname", "Image"];
    if let Err(error) = client.post(&path, &request).await {
        if !error.message.to_lowercase().contains("no command specified") {
            return Err(error);
        }
        request["Cmd"] = json!(["true"]);
        not_from_image.push("Cmd");
        client.post(&path, &request).await?;
    }
    let container = client.get(&format!("/containers/{PROBE}/json")).await?;
    let mut config = container["Config"].as_object().cloned().unwrap_or_default();
    config.retain(|key, _| !not_from_image.contains(&key.as_str()));
    Ok(Value::Object(config))
}

/// The container's only volumes are those that the engine has just made for its image.
async fn remove_probe(client: &Client) -> Result<(), EngineError> {
    match client.delete(&format!("/containers/{PROBE}?v=1")).await {
        Err(error) if error.kind != EngineErrorKind::Missing => Err(error),
        _ => Ok(()),
    }
}
