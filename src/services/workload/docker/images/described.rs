//! Reads the container settings of an image, such as its volumes and its user.
//!
//! When the containerd store pulls an image, it skips a layer that it has already unpacked from a differently
//! compressed blob. The image is then incomplete. It can still run, but Docker 28 reports no settings for it. In that
//! case the settings are read from a temporary probe container, which is created from the image and never started.

use postroad_actors::ports::engine::{EngineError, EngineErrorKind};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::workload::docker::{
    client::{Client, escaped},
    inspect::text,
};

/// The probe container's name. It is fixed, so that each probe removes any container that a killed node left behind.
const PROBE: &str = "postroad-image-probe";

/// Locked while the probe container exists.
static PROBE_LOCK: Mutex<()> = Mutex::const_new(());

/// Inspects an image, or returns `None` if the engine does not have it. The result always includes `Config`.
pub(crate) async fn inspect_image(client: &Client, name: &str) -> Result<Option<Value>, EngineError> {
    let image = match client.get(&format!("/images/{}/json", escaped(name))).await {
        Err(error) if error.kind == EngineErrorKind::Missing => return Ok(None),
        response => response?,
    };
    if !text(&image["Os"]).is_empty() {
        return Ok(Some(image));
    }
    let _guard = PROBE_LOCK.lock().await;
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

/// Removes the probe container and its volumes. This cannot delete data, because its only volumes are the anonymous
/// ones that the engine just created for it.
async fn remove_probe(client: &Client) -> Result<(), EngineError> {
    match client.delete(&format!("/containers/{PROBE}?v=1")).await {
        Err(error) if error.kind != EngineErrorKind::Missing => Err(error),
        _ => Ok(()),
    }
}
