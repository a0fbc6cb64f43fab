//! Removes the prune protection from a host's volumes when its node is permanently gone.

use postroad_host::config::Config;
use postroad_services::workload::docker::engine::SystemEngine;

/// Removes the container that keeps the volumes from being pruned. Returns a warning if that fails.
pub(crate) async fn release(config: &Config) -> Option<String> {
    let socket = config.workload.engine.as_deref()?;
    let error = SystemEngine::release_volumes(&config.node.data, socket).await.err()?;
    Some(format!(
        "a container named postroad-volumes-… may still be running (remove it with docker rm --force): {error}"
    ))
}
