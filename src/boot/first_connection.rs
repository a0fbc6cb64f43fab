//! Makes `join --run` exit with an error if the new relay never connects (RP-6). All other nodes keep retrying.

use std::{env, future, time::Duration};

use postroad_actors::start::NodeHandle;
use postroad_cluster::printable::some;
use postroad_host::output::errors::Failure;

/// Tells the workers of `join --run` that a user is waiting for the first connection.
pub(crate) const VARIABLE: &str = "POSTROAD_JOINING";

/// Long enough for several connection attempts. A control node has just responded, so it should be reachable.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Completes only if the node has not connected by the timeout.
pub(super) async fn failure(node: &NodeHandle) -> Failure {
    if env::var_os(VARIABLE).is_none() {
        return future::pending().await;
    }
    tokio::time::sleep(TIMEOUT).await;
    let context = node.context();
    if context.snapshot().is_some() || !node.control().connections().is_empty() {
        return future::pending().await;
    }
    let reasons = some(node.control().dial_failures());
    let message = format!(
        "{} joined the cluster, but could not reach a control node within {} s: {reasons}",
        context.name,
        TIMEOUT.as_secs()
    );
    // After any other kind of failure, the supervisor would start another worker.
    Failure::refused("NOT_CONNECTED", message)
        .hint("Check these addresses and the firewall. You do not need a new token. Then start the node: postroad node")
}
