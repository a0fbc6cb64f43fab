//! Replaces a node's worker when the node's role changes.

use std::{sync::Arc, time::Duration};

use postroad_actors::{control::role, start::NodeHandle};
use postroad_admin::api::ROLE_RELOAD;
use postroad_host::system::handover::{message::Request, worker};

/// The backoff range after a deferred or rejected reload. Each attempt briefly delays new connections.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_mins(1);

/// Asks for a new worker when the node's role has changed, and retries until that succeeds. Success ends this process.
pub(super) async fn replace_worker(node: Arc<NodeHandle>) {
    let mut pause = RETRY_MIN;
    loop {
        role::outdated(node.control(), node.role()).await;
        if let Err(failure) = worker::replace(Request { force: false, tag: ROLE_RELOAD.to_owned() }) {
            return tracing::warn!(%failure, "the new role takes effect when this node next starts");
        }
        let reason = worker::outcome(ROLE_RELOAD).await.and_then(|reload| reload.reason);
        tracing::warn!(reason, "this node keeps its previous role, because the worker was not replaced");
        tokio::time::sleep(pause).await;
        pause = pause.saturating_mul(2).min(RETRY_MAX);
    }
}
